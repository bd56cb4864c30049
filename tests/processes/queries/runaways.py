"""Generates statements that would run for minutes or for ever.

A statement has a source of far too much work, up to three operators above it, and a query or a write at the top. Each
of these reads and returns the same columns, so that they combine freely: a number ``n``, a skewed key ``k`` and a text
``t``. The top uses only some of them, which leaves the sides of joins with any columns, or with none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random

#: The smallest table is for the row executor, the next for the array executor, and the others for the engine.
TABLE_ROWS = {"few": 40, "hundreds": 900, "people": 30_000, "visits": 300_000}
ENDLESS = 9_000_000_000_000


def list_setup_statements() -> Iterator[str]:
    for name, rows in TABLE_ROWS.items():
        yield f"CREATE TABLE {name} (n BIGINT PRIMARY KEY, k INTEGER, t TEXT) WITH (number_of_replicas = 0)"
        yield (
            f"INSERT INTO {name} SELECT n, CASE WHEN n % 10 = 0 THEN n % 1000 ELSE 1 END, 'e' || n * 3 "
            f"FROM generate_series(1, {rows}) g (n)"
        )
        yield f"OPTIMIZE TABLE {name}"
    yield "CREATE TABLE target (n BIGINT, k INTEGER, t TEXT) WITH (number_of_replicas = 0)"
    yield "INSERT INTO target SELECT * FROM few"
    yield "REFRESH TABLE target"
    yield "ANALYZE"


#: Conditions that no pair passes, which neither the planner nor the engine can know.
NO_PAIRS = ("a.k + b.k < 0", "a.n + b.n = -1", "a.t || b.t LIKE '%z%'", "(a.k < -b.k OR a.n < -b.n)", "a.k < -b.k")
MANY_PAIRS = ("true", "a.n <> b.n", "a.n < b.n", "a.t < b.t", "a.k + b.k >= 0", "random() < 0.5")
SKEWED_KEYS = ("a.k = b.k", "left(a.t, 1) = left(b.t, 1)", "a.k IS NOT DISTINCT FROM b.k")
SIDES = (
    "{}",
    "{}",
    "(SELECT * FROM {} WHERE k < 900)",
    "(SELECT * FROM {} ORDER BY t LIMIT 200000)",
    "(SELECT n, max(k) AS k, min(t) AS t FROM {} GROUP BY n)",
    "(SELECT * FROM {} UNION ALL SELECT * FROM few)",
)


def _choose_sides(random: Random) -> list[str]:
    tables = random.choice([("people", "visits"), ("visits", "people"), ("visits", "visits")])
    return [random.choice(SIDES).format(table) for table in tables]


def _choose_condition(random: Random, conditions: tuple[str, ...] = NO_PAIRS + MANY_PAIRS) -> str:
    condition = random.choice(conditions)
    return f"{random.choice(SKEWED_KEYS)} AND {condition}" if random.random() < 0.4 else condition


def _choose_columns(random: Random) -> str:
    return ", ".join(f"{random.choice('ab')}.{name}" for name in "nkt")


def cross_join(random: Random) -> str:
    left, right = _choose_sides(random)
    return f"SELECT {random.choice('ab')}.* FROM {left} a, {right} b"


def join(random: Random) -> str:
    left, right = _choose_sides(random)
    kind = random.choice(["INNER", "LEFT", "RIGHT", "FULL"])
    return f"SELECT {_choose_columns(random)} FROM {left} a {kind} JOIN {right} b ON {_choose_condition(random)}"


def small_joins(random: Random) -> str:
    """Join tables that are small enough for the executors in Python to try the query first."""
    table, count = random.choice([("few", 7), ("hundreds", 4)])
    others = "".join(f" JOIN {table} c{i} ON {random.choice(['true', f'c{i}.k = a.k'])}" for i in range(count - 2))
    return f"SELECT {_choose_columns(random)} FROM {table} a JOIN {table} b ON {random.choice(MANY_PAIRS)}{others}"


def subquery(random: Random) -> str:
    left, right = _choose_sides(random)
    rows = f"FROM {right} b WHERE {_choose_condition(random, NO_PAIRS)}"
    return random.choice(
        [
            f"SELECT * FROM {left} a WHERE EXISTS (SELECT 1 {rows})",
            f"SELECT * FROM {left} a WHERE NOT EXISTS (SELECT 1 {rows})",
            f"SELECT * FROM {left} a WHERE a.n NOT IN (SELECT b.n {rows})",
            f"SELECT * FROM {left} a WHERE a.n > ALL (SELECT b.n {rows} AND b.n <> a.n)",
            f"SELECT * FROM {left} a WHERE a.k > (SELECT count(*) {rows} AND b.n <> a.n)",
            f"SELECT c.* FROM {left} a, LATERAL (SELECT b.* {rows} AND b.n <> a.n ORDER BY b.t LIMIT 2) c",
        ]
    )


def window(random: Random) -> str:
    call = random.choice(
        [
            "array_length(array_agg(k) OVER w, 1)",
            "length(string_agg(t, '') OVER w)",
            "hyperloglog_distinct(t) OVER w",
            "percentile(n, 0.5) OVER w",
            "stddev(n) OVER w",
            "length(max_by(t, k) OVER w)",
        ]
    )
    frame = random.choice(
        [
            "ROWS UNBOUNDED PRECEDING",
            "ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
            "RANGE BETWEEN 900 PRECEDING AND 900 FOLLOWING",
            "ROWS BETWEEN 900 PRECEDING AND 900 FOLLOWING EXCLUDE CURRENT ROW",
        ]
    )
    return f"SELECT n, k, t FROM (SELECT *, {call} AS v FROM visits WINDOW w AS (ORDER BY n {frame})) a WHERE v > 0"


def recursion(random: Random) -> str:
    step = random.choice(
        [
            "UNION ALL SELECT n, k, t FROM r",
            "UNION SELECT n + 1, k, t FROM r",
            "UNION ALL SELECT b.* FROM r a JOIN hundreds b ON a.n = b.n",
            "UNION SELECT b.* FROM r a JOIN visits b ON a.k = b.k",
        ]
    )
    return f"WITH RECURSIVE r AS (SELECT * FROM {random.choice(['few', 'people'])} {step}) SELECT * FROM r"


def set_function(random: Random) -> str:
    numbers = "(SELECT array_agg(n) FROM hundreds)"
    return random.choice(
        [
            f"SELECT n, 1 AS k, 'e' AS t FROM generate_series(1, {ENDLESS}) g (n)",
            "SELECT generate_series(n, n + 50000) AS n, k, t FROM visits",
            "SELECT g.n, k, t FROM people a, LATERAL generate_series(a.n, 90000) g (n)",
            f"SELECT unnest({numbers}) AS n, k, t FROM (SELECT unnest({numbers}) AS n, k, t FROM visits) a",
            f"SELECT g.n, k, t FROM few, generate_series(1, {ENDLESS}) g (n)",
        ]
    )


def slow_expression(random: Random) -> str:
    """Spend milliseconds or more on each row of a table of any size, and so in any executor."""
    rows = random.choice([*TABLE_ROWS, "(SELECT * FROM visits WHERE n IN (1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12))"])
    length = 300 if rows in ("people", "visits") else 100_000
    text = f"repeat(t || ' ', {length})"
    value = random.choice(
        [
            f"length(regexp_replace({text}, '(e)(?=\\d)', '\\1\\1'))",
            f"array_length(array_unique(string_to_array({text}, ' ')), 1)",
            f"length(initcap(translate(reverse({text}), 'e1', 'äö')))",
            f"ascii(md5(upper({text})))",
        ]
    )
    return f"SELECT * FROM {rows} a WHERE {value} > 0"


SOURCES: tuple[Callable[[Random], str], ...] = (
    cross_join,
    join,
    subquery,
    small_joins,
    window,
    recursion,
    set_function,
    slow_expression,
)
OPERATORS = (
    "SELECT * FROM ({}) a WHERE n + k < 0",
    "SELECT n % 7 AS n, k, upper(t) AS t FROM ({}) a",
    "SELECT DISTINCT * FROM ({}) a",
    "SELECT DISTINCT ON (k) * FROM ({}) a ORDER BY k, t",
    "SELECT count(*) AS n, k, max(t) AS t FROM ({}) a GROUP BY k",
    "SELECT count(DISTINCT n) AS n, k, t FROM ({}) a GROUP BY ROLLUP (k, t)",
    "SELECT * FROM ({}) a ORDER BY t LIMIT 100",
    f"SELECT * FROM ({{}}) a OFFSET {ENDLESS}",
    "SELECT row_number() OVER (PARTITION BY k ORDER BY t) AS n, k, t FROM ({}) a",
    "SELECT unnest([n, n]) AS n, k, t FROM ({}) a",
    "SELECT * FROM ({0}) a UNION ALL SELECT * FROM ({0}) b",
    "SELECT * FROM ({}) a UNION SELECT * FROM few",
    "SELECT * FROM ({}) a INTERSECT SELECT * FROM people",
    "SELECT * FROM people EXCEPT SELECT * FROM ({}) a",
    "SELECT b.* FROM ({}) a JOIN people b ON a.n = b.n",
    "SELECT b.* FROM hundreds a LEFT JOIN ({}) b ON a.k = b.k",
    "SELECT a.* FROM few a, ({}) b",
    "SELECT a.n, a.k, b.t FROM ({}) a ASOF JOIN hundreds b ON a.k = b.k AND a.n >= b.n",
    "SELECT * FROM few WHERE n IN (SELECT n FROM ({}) a)",
    "SELECT * FROM few WHERE t < (SELECT max(t) FROM ({}) a)",
    "WITH m AS MATERIALIZED ({}) SELECT a.* FROM m a JOIN m b ON a.n = b.n",
)
QUERIES = (
    "SELECT t FROM ({}) a ORDER BY t LIMIT 100",
    "SELECT count(*) FROM ({}) a",
    "SELECT max(k) FROM ({}) a",
    "SELECT k, avg(n), min(t) FROM ({}) a GROUP BY k",
    "SELECT * FROM ({}) a ORDER BY t, n",
    "EXPLAIN ANALYZE SELECT * FROM ({}) a",
)
WRITES = (
    "INSERT INTO target SELECT * FROM ({}) a WHERE random() < 0.00001",
    "UPDATE target SET k = (SELECT max(k) FROM ({}) a)",
    "DELETE FROM target WHERE -n IN (SELECT DISTINCT k + 1 FROM ({}) a)",
    "MERGE INTO few USING (SELECT max(n) AS n FROM ({}) a) b ON few.n = b.n WHEN MATCHED THEN UPDATE SET k = 1",
    "CREATE TEMPORARY TABLE made AS SELECT DISTINCT k FROM ({}) a",
)


def generate_runaway(seed: int) -> str:
    """Return a statement. Consecutive seeds take the sources in turn."""
    random = Random(seed)
    sql = SOURCES[seed % len(SOURCES)](random)
    for operator in random.choices(OPERATORS, k=random.choice([0, 0, 1, 1, 2, 3])):
        sql = operator.format(sql)
    return random.choice(WRITES if random.random() < 0.25 else QUERIES).format(sql)
