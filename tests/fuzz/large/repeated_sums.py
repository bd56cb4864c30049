"""Generates queries that read a view or a subquery with sums of floats twice, and compare the sums of both uses.

The last digits of such a sum depend on the order of its terms, so rows are lost unless both uses get the same sums. The
queries return only keys. PostgreSQL adds numerics instead, because its sums depend on its plans too.
"""

from __future__ import annotations

import random
from typing import Final

from tests.fuzz.databases import Database
from tests.fuzz.marks import differing, optional

_AMOUNT: Final = differing("amount", "CAST(amount AS NUMERIC)")
#: The queries of the views, which all have the columns shop, region, total and mean.
_VIEWS: Final = {
    "totals": f"SELECT shop, region, sum({_AMOUNT}) AS total, avg({_AMOUNT}) AS mean FROM large GROUP BY 1, 2",
    "some_totals": (
        f"SELECT shop, min(region) AS region, sum({_AMOUNT} * num) AS total, stddev({_AMOUNT}) AS mean "
        "FROM large WHERE num <> 0 GROUP BY shop"
    ),
    "joined_totals": (
        f"SELECT m.shop, m.region, sum(l.part) AS total, avg(l.part) AS mean FROM medium AS m "
        f"JOIN (SELECT id, {_AMOUNT} AS part FROM large) AS l ON l.id % 600 = m.id GROUP BY 1, 2"
    ),
    "scaled_totals": "SELECT shop, region, total / 3 AS total, mean + 1 AS mean FROM totals WHERE shop <> 7",
    "totals_of_totals": (
        "SELECT shop % 10 AS shop, region, sum(total) AS total, avg(mean) AS mean FROM totals GROUP BY 1, 2"
    ),
}
_FILTERS: Final = ("{}.region = 'r1'", "{}.region IN ('r0', 'r3')", "{}.shop < 8", "{}.shop % 2 = 0", "{}.total > 0")


def create_views(database: Database) -> None:
    """Create the views. PostgreSQL stores their rows, because it would compute them again for each outer row."""
    for name, query in _VIEWS.items():
        database.do(f"CREATE {'OR REPLACE' if database.is_ours else 'MATERIALIZED'} VIEW {name} AS {query}")


def generate_query(chance: random.Random) -> str:
    name, value = chance.choice([*_VIEWS]), chance.choice(("total", "total", "mean"))
    first, second = (chance.choice((name, name, differing(f"({_VIEWS[name]})", name))) for _ in range(2))
    a, b, best = f"{first} AS a", f"{second} AS b", f"{chance.choice(('max', 'min'))}(b.{value})"
    kept, also_kept = (optional(f" AND {chance.choice(_FILTERS).format(alias)}") for alias in "ab")
    kept, also_kept = chance.choice((kept, "")), chance.choice((also_kept, "", ""))
    total = f"{chance.choice(('sum', 'avg'))}({_AMOUNT})"
    rows = f"large{chance.choice(('', ' WHERE num > 0'))}"
    forms = (
        f"SELECT shop FROM {a} WHERE {value} = (SELECT {best} FROM {b} WHERE b.region = a.region{also_kept}){kept}",
        f"SELECT shop FROM {a} WHERE (region, {value}) IN (SELECT region, {best} FROM {b} GROUP BY region){kept}",
        f"SELECT shop FROM {a} WHERE {value} = (SELECT {best} FROM {b} WHERE TRUE{also_kept})",
        f"SELECT a.shop, b.shop FROM {a} JOIN {b} ON a.{value} = b.{value}{kept}{also_kept}",
        f"SELECT shop FROM {a} WHERE NOT EXISTS (SELECT 1 FROM {b} WHERE b.{value} > a.{value}{also_kept}){kept}",
        f"SELECT shop FROM (SELECT shop, {value} FROM {a} WHERE TRUE{kept} "
        f"{chance.choice(('INTERSECT', 'EXCEPT', 'UNION'))} SELECT shop, {value} FROM {b} WHERE TRUE{also_kept}) AS q",
        f"SELECT shop FROM {rows} GROUP BY shop HAVING {total} = "
        f"(SELECT max(v) FROM (SELECT {total} AS v{chance.choice(('', ', count(*)'))} FROM {rows} GROUP BY shop) AS q)",
    )
    return chance.choice(forms)
