"""Compares random windows and aggregates with PostgreSQL's, over enough rows to be computed on whole arrays."""

import math
import random
from decimal import Decimal

import pytest

from cratepy.execution.engine.rewrite.held_rows import HELD_ROWS_MIN
from tests import effort

#: The type of each column, and the values that it has besides NULL.
COLUMNS = {
    "g": ("int", range(150)),
    "n": ("int", range(-9, 10)),
    "big": ("bigint", [0, 1, -1, 2**40, 2**40 + 1, -(2**45)]),
    "f": ("float8", ["NaN", "Infinity", "-Infinity", "-0", *(n / 4 for n in range(-40, 40))]),
    "price": ("numeric(12, 2)", [n / 100 for n in range(-999, 999, 37)]),
    "amount": ("numeric", [0, "0.001", "-7.5", "12345678901234567890.123", 3]),
    "word": ("text", ["", "a", "B", "é", *(f"a text that is longer than a view {n}" for n in range(9))]),
    "flag": ("boolean", ["true", "false"]),
    "day": ("date", [f"2024-02-{n:02}" for n in range(1, 30)]),
    "moment": ("timestamp", [f"1969-12-{n} {n % 3:02}:00" for n in range(10, 32)]),
    "span": ("interval", ["1 second", "-3 hours", "90 minutes", "2 days"]),
}
NUMBERS = ["n", "big", "f", "price", "amount"]
ORDERED = [name for name in COLUMNS if name != "flag"]
DIRECTIONS = ["", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
FILTERS = ["", "", "", " FILTER (WHERE flag)", " FILTER (WHERE n > 7)", " FILTER (WHERE n > 99)"]


def load(session, rows):
    pick = random.Random(1).choice
    session.execute(f"CREATE TABLE many (id int, {', '.join(f'{name} {kind}' for name, (kind, _) in COLUMNS.items())})")
    with session.cursor().copy("COPY many FROM STDIN") as copy:
        for row in range(rows):
            copy.write_row([row, *(pick(values) if pick(range(20)) else None for _, values in COLUMNS.values())])


def make_aggregate(pick, distinct=""):
    calls = [
        f"count({distinct}{pick([*COLUMNS])})",
        f"{pick(['sum', 'avg'])}({distinct}{pick(NUMBERS)})",
        f"{pick(['min', 'max'])}({distinct}{pick(ORDERED)})",
        f"{pick(['var_pop', 'stddev_samp'])}({pick(['n', 'f', 'price'])})",
        pick(["count(*)", "sum(1)", "sum(span)", "bool_and(flag)", "bool_or(flag)", "covar_pop(n, g)"]),
    ]
    return pick(calls) + pick(FILTERS)


def make_windows(pick):
    unit = pick(["ROWS", "RANGE", "GROUPS"])
    key = pick(["n", "big", "day", "moment", "price"] if unit == "RANGE" else [*COLUMNS])
    near, far = ("INTERVAL '1 day'", "INTERVAL '3 days'") if unit == "RANGE" and key in ("day", "moment") else (1, 3)
    bounds = [f"{distance} PRECEDING" for distance in ("UNBOUNDED", far, near)]
    bounds += ["CURRENT ROW", *(f"{distance} FOLLOWING" for distance in (near, far, "UNBOUNDED"))]
    start = pick([0, *range(6)])
    frame = f"{unit} BETWEEN {bounds[start]} AND {pick(bounds[max(start, 1) :])}"
    frame += pick(["", "", "", " EXCLUDE CURRENT ROW", " EXCLUDE GROUP", " EXCLUDE TIES"])
    order = key + pick(DIRECTIONS)
    calls = [make_aggregate(pick) for _ in range(4)]
    calls.append(pick(["rank()", "dense_rank()", "percent_rank()", "cume_dist()"]))
    if unit == "ROWS":  # These depend on the order of ties, so there must be none.
        order, value = f"{order}, id", pick([*COLUMNS])
        calls.append(pick([f"lag({value})", f"lead({value}, 2, {value})", f"lag({value}, n)"]))
        calls.append(pick([f"first_value({value})", f"last_value({value})", f"nth_value({value}, 2)"]))
        calls.append(pick(["row_number()", "ntile(4)", "string_agg(left(word, 1), ',')", "array_agg(n)"]))
    window = f"PARTITION BY {pick(['g', 'f', 'word, span', 'price, flag', 'id / 2'])} ORDER BY {order} {frame}"
    return f"SELECT id, {', '.join(f'{call} OVER w' for call in calls)} FROM many WINDOW w AS ({window}) ORDER BY id"


def make_groups(pick):
    value = pick([*COLUMNS])
    calls = [make_aggregate(pick, "DISTINCT ") for _ in range(4)]
    calls += [
        f"array_agg(DISTINCT {value} ORDER BY {value}{pick(DIRECTIONS)}){pick(FILTERS)}",
        f"array_agg({value} ORDER BY {pick(ORDERED)}{pick(DIRECTIONS)}, id){pick(FILTERS)}",
        f"string_agg(DISTINCT word, ',' ORDER BY word{pick(DIRECTIONS)}){pick(FILTERS)}",
    ]
    keys = pick(["g", "id / 3", "f, flag", "ROLLUP (flag, g)"])
    return f"SELECT min(id), count(*), {', '.join(calls)} FROM many GROUP BY {keys} ORDER BY 1, 2"


def is_same(ours, theirs):
    if ours == theirs:
        return True
    if isinstance(ours, list | tuple) and isinstance(theirs, list | tuple):
        return len(ours) == len(theirs) and all(map(is_same, ours, theirs))
    if isinstance(ours, float | Decimal) and isinstance(theirs, float | Decimal):
        return math.isclose(ours, theirs, abs_tol=1e-9) or (math.isnan(ours) and math.isnan(theirs))
    return False


@pytest.mark.parametrize("make_query", [make_windows, make_groups])
def test_random_queries_agree_with_postgresql(connect, postgres_database, make_query):
    sessions = connect(options="-c compatibility=postgres"), postgres_database
    try:
        for session in sessions:
            load(session, effort.choose(short=2, long=4) * HELD_ROWS_MIN)  # Each of three nodes needs enough rows.
        for seed in range(effort.choose(short=15, long=60)):
            query = make_query(random.Random(seed).choice)
            for ours, theirs in zip(*(session.execute(query).fetchall() for session in sessions), strict=True):
                assert is_same(ours, theirs), query
    finally:
        sessions[0].execute("DROP TABLE IF EXISTS many")
