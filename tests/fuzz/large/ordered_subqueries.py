"""Generates correlated subqueries whose answer depends on the order of rows that no ORDER BY of their own sorts.

The rows come from an array, another function, VALUES, a recursion or a sorted subquery, and pass through operators that
keep their order in PostgreSQL. Joins with tables are left out, because there the order depends on PostgreSQL's plan.
"""

from __future__ import annotations

import random
from typing import Final

from tests.fuzz.marks import differing, optional

#: Queries with one integer column, whose rows have an order. ``o`` is the outer row.
_SOURCES: Final = (
    *["SELECT h FROM unnest(o.hops) AS u (h)"] * 3,
    "SELECT unnest(o.hops)",
    "SELECT unnest(o.hops[2:4] || o.num)",
    "SELECT coalesce(a, 0) + coalesce(b, 0) FROM unnest(o.hops, o.hops[3:4]) AS u (a, b)",
    "SELECT h + CAST(n AS INTEGER) FROM unnest(o.hops) WITH ORDINALITY AS u (h, n)",
    "SELECT o.hops[i] FROM generate_subscripts(o.hops, 1, TRUE) AS u (i)",
    "SELECT generate_series(o.shop % 6, 0, -1)",
    "SELECT g FROM generate_series(0, 4 * o.num, o.num * 2 - 1) AS u (g)",
    "SELECT CAST(p AS INTEGER) FROM regexp_split_to_table(array_to_string(o.hops, ','), ',') AS u (p)",
    "SELECT CAST(value AS INTEGER) FROM jsonb_array_elements_text(to_jsonb(o.hops))",
    "SELECT h FROM (VALUES (o.shop), (7), (o.num), (o.id)) AS u (h)",
    "SELECT h + o.num FROM (VALUES (9), (2), (40), (5)) AS u (h)",
    "SELECT id + o.shop FROM (SELECT id FROM medium WHERE id < 9 ORDER BY amount DESC, id) AS u",
    "SELECT id FROM (SELECT id, shop FROM medium WHERE id < 300 ORDER BY -id) AS u WHERE u.shop = o.shop",
    "SELECT m.id FROM medium AS m WHERE m.shop = o.shop ORDER BY m.num, m.id DESC LIMIT 5",
    "SELECT h FROM medium AS m, unnest(m.hops) AS u (h) WHERE m.id = o.shop",
    "WITH RECURSIVE r (h) AS (SELECT o.id UNION ALL SELECT h / 9 FROM r WHERE h > 0) SELECT h FROM r",
)
_CONDITIONS: Final = ("v > 5", "v % 3 <> 0", "v <> o.num", "v < o.shop * 2")
_LIMITS: Final = ("LIMIT 1", "LIMIT 2", "OFFSET 1", "LIMIT 2 OFFSET 1", "LIMIT o.id % 3", "OFFSET o.shop % 2")
_WINDOWS: Final = (
    "CAST(row_number() OVER () AS INTEGER)",
    "coalesce(lag(v) OVER (), 0)",
    "first_value(v) OVER ()",
    "last_value(v) OVER ()",
    "CAST(sum(v) OVER (ROWS 1 PRECEDING) AS INTEGER)",
)
_OUTER_ROWS: Final = ("medium AS o", "medium AS o", "(SELECT * FROM large WHERE id % 37 = 5) AS o")


def generate_query(chance: random.Random) -> str:
    rows = chance.choice(_SOURCES)
    for _ in range(chance.choice((0, 0, 1, 1, 2))):
        rows = _add_operator(chance, rows)
    # PostgreSQL numbers the rows, or it may turn a LATERAL subquery into a hash join, or sort its rows to group them.
    lateral = f"LATERAL ({differing(rows, f'SELECT *, row_number() OVER () AS n FROM ({rows}) AS l')}) AS s (v)"
    rows, outer = f"({rows}) AS s (v)", chance.choice(_OUTER_ROWS)
    first = f"(SELECT v FROM {rows} LIMIT 1{chance.choice(('', optional(' OFFSET 1')))})"
    forms = (
        f"SELECT o.id, {first} FROM {outer}",
        f"SELECT sum(CAST({first} AS BIGINT) * (o.id % 11)) FROM large AS o",
        f"SELECT o.id, ARRAY(SELECT v FROM {rows}) FROM {outer}",
        f"SELECT o.id, (SELECT string_agg(CAST(v AS TEXT), ',') FROM {rows}) FROM {outer}",
        f"SELECT o.id FROM {outer} WHERE o.hops[2] IN (SELECT v FROM {rows} LIMIT 2)",
        f"SELECT o.id, x.v FROM {outer}, LATERAL (SELECT v FROM {rows} {chance.choice(_LIMITS)}) AS x",
        f"SELECT o.id, x.v FROM {outer} LEFT JOIN LATERAL (SELECT v FROM {rows} LIMIT 1) AS x ON TRUE",
        f"SELECT o.id, array_agg(v{differing('', ' ORDER BY n')}) FROM {outer}, {lateral} GROUP BY o.id",
        f"SELECT o.id, v FROM (SELECT * FROM medium ORDER BY amount, id) AS o, {lateral} LIMIT 9 OFFSET 50",
    )
    return chance.choice(forms)


def _add_operator(chance: random.Random, query: str) -> str:
    rows = f"({query}) AS s (v)"
    forms = (
        f"SELECT v FROM {rows} WHERE {chance.choice(_CONDITIONS)}",
        f"SELECT v FROM {rows} {chance.choice(_LIMITS)}",
        f"SELECT v * 3 + {chance.choice(_WINDOWS)} FROM {rows}",
        f"SELECT v * 10 + g FROM {rows}, generate_series(1, v % 3) AS e (g)",
        f"SELECT unnest(ARRAY[v, -v]) FROM {rows}",
        f"SELECT v + (SELECT m.shop FROM medium AS m WHERE m.id = s.v) FROM {rows}",
        f"SELECT v FROM {rows} UNION ALL ({chance.choice(_SOURCES)})",
    )
    return chance.choice(forms)
