"""Generates queries whose keys are intervals, of which equal ones are written differently, and comparisons of rows.

A group may show any of its equal intervals, so the queries return counts and ids, and never an interval.
"""

from __future__ import annotations

import random
from typing import Final

from tests.fuzz.marks import optional

_LENGTHS: Final = ("1 day", "24 hours", "1 month", "30 days", "720 hours", "90 minutes", "0 seconds", "29 days 24:00")
_NUMBERS: Final = ("num", "num", "shop % 4", "nullif(shop % 3, 1)", "id % 5")
_OPERATORS: Final = ("=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM")


def generate_interval_query(chance: random.Random) -> str:
    """Return a query that groups, joins, intersects or partitions rows by intervals."""
    table = chance.choice(("large", "medium"))
    key, other = _draw_key(chance), _draw_key(chance)
    if chance.random() < 0.25:
        key, other = (f"ARRAY[{key}]", f"ARRAY[{other}]")
    rows = f"{table} WHERE TRUE{optional(f' AND id % 6 <> {chance.randrange(6)}')}"
    few = f"medium WHERE id % 6 IN ({chance.randrange(6)}, {chance.randrange(6)}) AND id < 40"
    operation = chance.choice(("UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL"))
    join = f"{chance.choice(('JOIN', 'LEFT JOIN'))} (SELECT {other} AS k FROM {few}) AS b"
    forms = (
        f"SELECT count(*), min(id) FROM {rows} GROUP BY {key}{optional(', region')}",
        f"SELECT region, count(DISTINCT {key}){optional(', count(DISTINCT num)')} FROM {rows} GROUP BY region",
        f"SELECT count(*) FROM (SELECT DISTINCT {key}{optional(', num')} FROM {rows}) AS q",
        f"SELECT count(*) FROM (SELECT {key} FROM {rows} {operation} SELECT {other} FROM {few}) AS q",
        f"SELECT count(*) FROM {rows} AND {key} {chance.choice(('IN', 'NOT IN'))} (SELECT {other} FROM {few})",
        f"SELECT count(*), count(b.k) FROM (SELECT {key} AS k FROM medium) AS a {join} "
        f"ON a.k {chance.choice(('=', '=', 'IS NOT DISTINCT FROM'))} b.k",
        f"SELECT DISTINCT count(*) OVER (PARTITION BY {key}) FROM {rows}",
        "SELECT id, (SELECT count(*) FROM medium AS m WHERE m.waited = o.waited) FROM medium AS o WHERE id < 12",
    )
    return chance.choice(forms)


def _draw_key(chance: random.Random) -> str:
    length = f"'{chance.choice(_LENGTHS)}'"
    return chance.choice(
        (
            *("waited",) * 3,
            f"{chance.choice(('coalesce', 'nullif', 'greatest', 'least'))}(waited, {length})",
            f"CASE WHEN shop % 4 = 0 THEN {length} ELSE waited END",
            f"CASE WHEN num > 2 THEN waited ELSE INTERVAL {length} END",
        )
    )


def generate_row_query(chance: random.Random) -> str:
    """Return a query that counts the rows for which a comparison of rows with NULLs is true, false and unknown."""
    width, is_nested = chance.choice((2, 2, 3)), chance.random() < 0.25

    def draw_row(*, is_constant: bool) -> str:
        constants = (*map(str, range(-1, 4)), "CAST(NULL AS INTEGER)")
        values = [chance.choice(constants if is_constant else _NUMBERS) for _ in range(width)]
        if is_nested:
            values[0] = f"({values[0]}, {chance.choice(constants if is_constant else _NUMBERS)})"
        return f"({', '.join(values)})"

    row = draw_row(is_constant=False)
    first, second = (draw_row(is_constant=chance.random() < 0.7) for _ in range(2))
    negation = chance.choice(("", "NOT "))
    tests = [
        f"{row} {chance.choice(_OPERATORS)} {first}",
        f"{row} {negation}BETWEEN {chance.choice(('', 'SYMMETRIC '))}{first} AND {second}",
        f"{row} {negation}IN ({first}, {second})",
    ]
    if not is_nested:
        others = f"(SELECT {draw_row(is_constant=False)[1:-1]} FROM medium WHERE id < {chance.randrange(12)})"
        tests.append(f"{row} {chance.choice((f'{negation}IN', '< ALL', '>= ANY'))} {others}")
    return f"SELECT verdict, count(*) FROM (SELECT {chance.choice(tests)} AS verdict FROM medium) AS q GROUP BY 1"
