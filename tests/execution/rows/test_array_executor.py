"""Whatever the array executor computes equals the engine's result, and it computes all of it for ordinary values."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterator
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.engine.constants import fold
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.array_executor import can_run_on_arrays, compile_arrays, try_run_on_arrays
from cratepy.execution.rows.arrays.operators import combine_batches
from cratepy.execution.rows.arrays.vectors import from_array, to_array
from cratepy.execution.rows.executor import rows_of_batch
from cratepy.execution.scan.programs import leaves
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.relations import OutputColumn, Relation, output_columns
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.sql.plan.optimizer import optimize
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import TEXT, DataType, TypeKind, array_of
from cratepy.types.registry import DEFINITIONS
from harness.prometheus import STALE
from tests import effort
from tests.named_limits import limits
from tests.sql.analyze.helpers import analysis, with_tables

STATE = with_tables(
    "CREATE TABLE t (n int, i int, s smallint, b bigint, x double, r real, w text, v text, f boolean, ts timestamptz, "
    "us timestamptz(6), d date, m numeric(6, 2), l text[][])"
)
Row = dict[str, Any]
#: Ordinary values, whose sums are exact in any order, and values at the edges of their types.
PLAIN: dict[str, list[Any]] = {
    "i": [-7, -1, 0, 2, 3, 1000],
    "s": [-32767, 0, 5, 32767],
    "b": [-7, 0, 3, 2**40],
    "x": [-1.5, 0.0, 0.25, 2.5, 1e9],
    "r": [-0.5, 0.0, 3.0],
    "w": ["", "a", "B", "ä", "a\nb", "a string that is not inlined"],
    "v": ["a", "12", "a string that is not inlined"],
    "f": [False, True],
    "l": [[], [["a", None], None, []], [["a string that is not inlined"]]],
    "ts": [-1, 0, 59_999, 60_000, 200_000, 1_772_402_410_525],
    "us": [-1, 0, 999, 3_600_000_001, 86_400_000_000],
    "d": [-86_400_000, 0, 86_400_000 * 20_000],
    "m": ["-1.50", "0.00", "2.25"],
}
EDGES = PLAIN | {
    "i": [-(2**31), -1, 0, 1, 2**31 - 1],
    "s": [-32768, 32767],
    "b": [-(2**63), -1, 0, 2**53 + 1, 2**63 - 1],
    "x": [-0.0, 0.0, math.inf, -math.inf, math.nan, -math.nan, 1.5, 1e308],
    "r": [-0.0, 1.0, math.nan, 3e38],
    "ts": [-(2**50), -1, 0, 2**50],
}
#: Prometheus' stale marker is a signalling NaN, which some functions of the C library treat differently.
NOT_FINITE = PLAIN | {
    "x": [math.inf, -math.inf, math.nan, -math.nan, STALE, 1.5, 0.0],
    "r": [math.nan, 1.0, -math.inf],
}

EXPRESSIONS = [
    "i + i, i - 1, i * s, -i, abs(i), b + i, b * 2, -b, abs(s)",
    "i / 2, i % 3, b / -2, mod(b, 5), 10 / nullif(i, 0), b % nullif(i, 0)",
    "x + r, x - 1, x * x, x / r, x % 2, -x, abs(x), r + r, r / r, r * 2::real",
    "x = r, x <> x, x < r, x <= 0, x > 1, r >= r, i = b, ts < us, d = d, f > false, m > 0.5",
    "w = v, w <> 'a', w < v, 'a' >= w, w = NULL, w IS DISTINCT FROM v, x IS NOT DISTINCT FROM r",
    "f AND i > 0, f OR x > 0, NOT f, f IS TRUE, f IS NOT FALSE, w IS NULL, l IS NOT NULL, f AND NULL",
    "i <> 0 AND 10 / i > 2, i = 0 OR 10 / i > 2, (f OR i > 0) AND (w = 'a' OR NOT f)",
    "CASE WHEN i <> 0 THEN b / i WHEN f THEN 1 END, CASE WHEN x > 0 THEN w WHEN f THEN 'none' ELSE v END",
    "CASE i + 1 WHEN 0 THEN 'a' WHEN 3 THEN w END, CASE WHEN f THEN l END, if(f, ts, NULL), CASE WHEN f THEN m END",
    "coalesce(x, r, 0), coalesce(w, v, 'z'), coalesce(f, i > 0), nullif(w, v), nullif(x, r), coalesce(d, d)",
    "greatest(i, b, 1), least(w, v), greatest(ts, ts), least(i, NULL), greatest(x, r), least(x, r)",
    "i IN (2, 3), i NOT IN (2, NULL), x IN (0, 2.5, 'NaN', 4, 5), w IN ('a', 'B'), i IN (s, 2), i + 1 BETWEEN 0 AND s",
    "w = ANY(['a', NULL]), i <> ALL([2, 3]), i = ANY([]::int[])",
    "w LIKE 'a%', w LIKE '_', w NOT LIKE '%b', w LIKE 'a_b', w ILIKE 'b', w LIKE v, w ~ 'a.*', w LIKE 'a\\%'",
    "i::bigint, b::double, b::real, r::double, s::int, i::text, ts::bigint, b::timestamptz, f::text, ts::timestamp",
    "try_cast(v AS int), (i / 100)::smallint, m::double, d::timestamptz, ts::date, us::timestamptz, ts::double",
    "floor(x), ceil(r), round(x), trunc(x), round(x::numeric, 1), round(i), sqrt(abs(x)), power(x, 2), sign(x)",
    "extract(hour FROM ts), extract(minute FROM us), extract(second FROM ts), extract(day FROM us)",
    "extract(epoch FROM ts), extract(dow FROM ts), extract(week FROM us), extract(year FROM ts), ts - ts",
    "ts + interval '90 minutes', ts - interval '1 day', us + interval '1 microsecond', ts + interval '1 month'",
    "date_trunc('hour', ts), date_trunc('month', ts), time_bucket('5 minutes', us), ts / 1000 * 1000",
    "lower(w), upper(w) || '-' || v, length(w), substr(w, 2), concat(w, i), split_part(w, ' ', 2), replace(w, 'a', v)",
    "m + 1, m * m, l[1], 'constant', 1.5, NULL, [i, 1]",
]
AGGREGATES = [
    "count(*), count(w), count(l), sum(s), sum(b), sum(x), sum(r), avg(s), avg(x), avg(r), avg(i + 1)",
    "min(x), max(x), min(r), max(r), min(ts), max(b), min(w), max(w), max(d), min(m), bool_and(f), bool_or(f)",
    "count(*) FILTER (WHERE f), sum(10 / i) FILTER (WHERE i <> 0), max(w) FILTER (WHERE f), avg(x) FILTER (WHERE f)",
    "count(DISTINCT w), count(DISTINCT x), sum(DISTINCT i), avg(DISTINCT s) FILTER (WHERE f), any_value(i)",
    "count(DISTINCT x)",
    "min_by(w, n), max_by(x, n), last(l, n), first(f, -n) FILTER (WHERE i > 0), max_by(x, x), min_by(w, w)",
    "percentile(x, 0.9), percentile(i, [0.1, 0.5]), median(b), percentile(r, 0.5) FILTER (WHERE f)",
    "percentile_cont(0.3) WITHIN GROUP (ORDER BY x), percentile_disc(0.5) WITHIN GROUP (ORDER BY w DESC), "
    "mode() WITHIN GROUP (ORDER BY i)",
    "array_agg(w ORDER BY n DESC), string_agg(w, ',' ORDER BY x, n), array_agg(DISTINCT i ORDER BY i), "
    "array_agg(f ORDER BY n) FILTER (WHERE i > 2)",
    "stddev(i), stddev_pop(x), variance(r), var_samp(s)",
]
KEYS = ["w, f", "date_trunc('minute', ts), v", "date_bin('1 day'::interval, us, 0), s, d", "x", "b, i % 2, m, r"]
WINDOWS = [
    ("row_number()", "lag(x)", "lead(w, 2)", "lag(i, 1, -1)", "lead(v, i, w)", "ntile(3)", "lag(x) IGNORE NULLS"),
    ("count(*)", "count(w)", "sum(i)", "sum(b)", "avg(s)", "sum(x)", "avg(x)", "sum(r)", "sum(i) FILTER (WHERE f)"),
    ("min(x)", "max(x)", "max(w)", "min(ts)", "bool_or(f)", "max(i) FILTER (WHERE f)"),
    ("first_value(w)", "last_value(x)", "nth_value(i, 2)", "last_value(x) IGNORE NULLS", "first_value(w) IGNORE NULLS"),
]
RANKS = ("rank()", "dense_rank()", "percent_rank()", "cume_dist()")
TOTAL_ORDERS = [
    "ORDER BY n",
    "PARTITION BY w ORDER BY x DESC, n ROWS 2 PRECEDING",
    "PARTITION BY f, r ORDER BY n DESC ROWS BETWEEN 1 FOLLOWING AND 3 FOLLOWING",
    "ORDER BY n ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING",
    "PARTITION BY f ORDER BY n DESC RANGE BETWEEN 3 PRECEDING AND 1 FOLLOWING",
    "ORDER BY n ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
]
ORDERS_WITH_PEERS = [
    "PARTITION BY v",
    "PARTITION BY f ORDER BY w DESC NULLS LAST",
    "ORDER BY x GROUPS BETWEEN 1 PRECEDING AND 1 FOLLOWING",
    "PARTITION BY f ORDER BY coalesce(ts, 0::timestamptz) RANGE interval '1 minute' PRECEDING",
]
CONDITIONS = ["a.w = c.v", "a.x = c.r AND a.f = c.f", "a.i = c.b AND a.n < c.n", "a.i > c.s"]
GAPS = "FROM t WHERE ts >= 0 AND ts < 400000 GROUP BY 1"


def _over(functions: tuple[str, ...], window: str) -> str:
    return f"SELECT n, {', '.join(f'{one} OVER ({window})' for one in functions)} FROM t ORDER BY n"


QUERIES = [
    *(f"SELECT {one} FROM t ORDER BY n" for one in EXPRESSIONS),
    *(f"SELECT {one} FROM t" for one in AGGREGATES),
    *(
        f"SELECT {keys}, {one} FROM t GROUP BY {keys}"
        for one, keys in zip(AGGREGATES * 2, KEYS * 2 + KEYS[::-1] * 2, strict=True)
    ),
    *(_over(functions, window) for functions in WINDOWS for window in TOTAL_ORDERS),
    *(_over(functions, window) for functions in (RANKS, *WINDOWS[1:3]) for window in ORDERS_WITH_PEERS),
    "SELECT n, stddev(i) OVER (ORDER BY n ROWS 3 PRECEDING), median(x) OVER (PARTITION BY f) FROM t ORDER BY n",
    *(
        f"SELECT a.n, a.w, c.n, c.l, c.x FROM t AS a {kind} JOIN (SELECT * FROM t WHERE n % 3 = 1) AS c ON {condition}"
        for kind in ("INNER", "LEFT", "RIGHT", "FULL")
        for condition in CONDITIONS
    ),
    *(
        f"SELECT n FROM t AS a WHERE {test} (SELECT FROM t AS c WHERE {condition} AND c.n > 4)"
        for test in ("EXISTS", "NOT EXISTS")
        for condition in CONDITIONS[::2]
    ),
    "SELECT count(*) FROM t AS a, t AS c",
    "SELECT g, count(n) FROM generate_series(-1, 3) AS s (g) LEFT JOIN t ON i = g GROUP BY g",
    "SELECT n, k FROM t JOIN (VALUES ('a', 1), ('B', NULL)) AS u (j, k) ON w = j",
    "SELECT n, unnest(l[1]), w FROM t",
    f"SELECT time_bucket_gapfill('1 minute', ts), locf(max(i)), interpolate(min(r)), count(*) {GAPS} ORDER BY 1",
    f"SELECT time_bucket_gapfill('1 minute', ts), w, locf(max(v), treat_null_as_missing => true) {GAPS}, 2",
    "SELECT date_trunc('minute', ts), max(x) FROM t GROUP BY 1 ORDER BY 1 DESC NULLS LAST LIMIT 3 OFFSET 1",
    "SELECT s, count(*) * 2 FROM t GROUP BY 1 HAVING count(*) > 1 AND avg(x) > 0 ORDER BY 1",
    "SELECT DISTINCT b, w FROM t ORDER BY b DESC, w NULLS FIRST",
    "SELECT DISTINCT ON (w) w, n, x FROM t ORDER BY w, ts DESC, n",
    "SELECT * FROM t ORDER BY x DESC, r NULLS FIRST, w, n LIMIT 20",
    "SELECT n FROM t ORDER BY f, m DESC, d, n LIMIT 2 OFFSET 1",
    "SELECT n FROM t ORDER BY b DESC, ts, n LIMIT 3",
    "SELECT w, n, w FROM t LIMIT 5",
    "SELECT n FROM t WHERE (ts >= 60000 AND NOT f) OR w IS NULL OR (f AND b < 1::bigint AND x IS NOT NULL) ORDER BY n",
    "SELECT n FROM t WHERE i <> 0 AND s / i > 1",
    "SELECT w, i FROM t UNION SELECT v, 2 FROM t",
    "SELECT w, sum(k) FROM (SELECT w, b AS k FROM t UNION ALL SELECT w, count(*) FROM t WHERE f GROUP BY w) AS u "
    "GROUP BY 1 ORDER BY 1",
]


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    made = Engine(memory_bytes=64 * limits.MIB, spill_path=tmp_path_factory.mktemp("spill"), partitions=1)
    yield made
    made.close()


def _draw_rows(chance: random.Random, values: dict[str, list[Any]], count: int) -> list[Row]:
    """Return rows in which some columns have NULLs, and some have runs of equal values."""
    columns = {}
    for name, own in values.items():
        choices, run = [*own, *[None] * chance.randrange(3)], chance.choice((1, 1, 1, 7, 100))
        drawn = chance.choices(choices, k=count)
        columns[name] = [drawn[row // run] for row in range(count)]
    return [{name: column[row] for name, column in columns.items()} for row in range(count)]


def _plan(sql: str) -> Relation:
    return optimize(analysis(sql, STATE).statement.relation, fold).relation  # type: ignore[union-attr]


def _to_inputs(relation: Relation, rows: list[Row]) -> list[FragmentInput]:
    return [_to_input(output_columns(leaf), rows) for leaf in leaves(relation)]


def _to_input(columns: tuple[OutputColumn, ...], rows: list[Row]) -> FragmentInput:
    """Return the rows as a slice of a longer batch, or as two batches."""
    values = [[(row | {"n": number})[column.name] for column in columns] for number, row in enumerate(rows)]
    if len(rows) % 2:
        return FragmentInput(columns, [[batch_of_rows(values[:1] + values, columns)[1:]]])
    return FragmentInput(columns, [[batch_of_rows(values[:3], columns)], [batch_of_rows(values[3:], columns)]])


def _show(batches: list[pa.RecordBatch], relation: Relation, sql: str) -> list[str]:
    """Return a text for each row. Variances are rounded, because their last digits depend on the formula."""
    rows = [row for batch in batches for row in rows_of_batch(batch, output_columns(relation))]
    if "stddev" in sql:
        rows = [tuple(f"{one:.9g}" if isinstance(one, float) else one for one in row) for row in rows]
    shown = list(map(repr, rows))
    return shown if "ORDER BY" in sql.rpartition(")")[2] else sorted(shown)


@pytest.mark.parametrize("sql", QUERIES)
def test_a_result_equals_the_engines(engine: Engine, sql: str) -> None:
    relation = _plan(sql)
    for seed in effort.seeds(short=1, long=5):
        chance = random.Random(f"{seed} {sql}")
        samples = [(PLAIN, 40), (chance.choice((EDGES, NOT_FINITE)), chance.choice((2, 9, 33)))]
        for values, count in samples + effort.choose(short=[], long=[(PLAIN, seed % 3), (NOT_FINITE, 21)]):
            rows = _draw_rows(chance, values, count)
            given = _to_inputs(relation, rows)
            assert can_run_on_arrays(relation, given, NO_STATEMENT)
            if (found := try_run_on_arrays(relation, given, NO_STATEMENT)) is None:
                assert values is not PLAIN, rows
                continue
            wanted = trio.run(engine.run_small, relation, given, NO_STATEMENT)
            assert _show(found, relation, sql) == _show(wanted, relation, sql), rows
            for batch in found:
                batch.validate(full=True)


def _run(sql: str, rows: list[Row], context: StatementContext = NO_STATEMENT) -> list[Any] | None:
    relation = _plan(sql)
    found = try_run_on_arrays(relation, _to_inputs(relation, rows), context)
    return None if found is None else [row for batch in found for row in rows_of_batch(batch, output_columns(relation))]


def test_many_numerics_give_the_results_of_few_without_the_engine() -> None:
    sql, rows = "SELECT round(m * m / 7, 3)::text FROM t", [{"m": value} for value in (*PLAIN["m"], None)]
    assert _run(sql, rows * 500) == _run(sql, rows) * 500


@pytest.mark.parametrize("digits", [0, 2, 7, 14])
def test_doubles_are_rounded_as_their_decimals_are(digits: int) -> None:
    chance = random.Random(digits)
    halves = [(chance.randrange(-(10**size), 10**size) + 0.5) / 10**digits for size in range(14) for _ in range(12)]
    values = [math.nextafter(half, towards) for half in halves for towards in (-math.inf, half, math.inf)]
    values += [0.0, -0.0, 1e-30, *(round(half, digits) for half in halves)]
    found = _run(f"SELECT round(x::numeric, {digits}) FROM t", [{"x": value} for value in values])
    step = Decimal(1).scaleb(-digits)
    assert [Decimal(text) for (text,) in found or ()] == [
        Decimal(repr(x)).quantize(step, ROUND_HALF_UP) for x in values
    ]


@pytest.mark.parametrize(("distinct", "run"), [(1, 1), (40, 1), (40, 50), (3_000, 1)])
def test_many_strings_are_grouped_by_their_bytes(distinct: int, run: int) -> None:
    chance = random.Random(distinct)
    texts = [f"{'a long prefix ' * (number % 2)}{chance.random():.6f}" for number in range(distinct)]
    column = to_arrow(texts, TEXT)
    rows = np.array(chance.choices(range(distinct), k=6_000 // run)).repeat(run)
    # The halves have different views of the same strings.
    halves = [pa.record_batch([take_rows(column, half)], ["w"]) for half in np.split(rows, 2)]
    program = compile_arrays(_plan("SELECT w, count(*) FROM t GROUP BY 1"))
    assert program is not None
    found = program.run([pa.concat_batches(halves)], NO_STATEMENT).to_pydict().values()
    assert list(zip(*found, strict=True)) == sorted(Counter(texts[row] for row in rows).items())


def test_one_program_serves_equal_plans_and_all_values_of_their_parameters() -> None:
    sql = "SELECT count(*) FILTER (WHERE n >= $1::int) FROM t"
    assert compile_arrays(_plan(sql)) is compile_arrays(_plan(sql)) is not None
    for least, count in ((1, 4), (4, 1), (None, 0)):
        assert _run(sql, [{}] * 5, msgspec.structs.replace(NO_STATEMENT, parameters=(least,))) == [(count,)]


def test_plans_that_differ_in_a_literal_do_not_share_a_program() -> None:
    found = [_run(f"SELECT x * '{zero}'::double FROM t", [{"x": 1.0}]) for zero in ("0.0", "-0.0")]
    assert repr(found) == "[[(0.0,)], [(-0.0,)]]"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT random(), n FROM t",
        "SELECT corr(x, x) FROM t",
        "SELECT l FROM t GROUP BY l",
        "SELECT n FROM t INTERSECT SELECT i FROM t",
        "SELECT regexp_match(w, v) FROM t",
        f"SELECT {'abs(' * limits.ARRAY_EXECUTOR_DEPTH_MAX}x{')' * limits.ARRAY_EXECUTOR_DEPTH_MAX} FROM t",
        f"SELECT n IN ({', '.join(map(str, range(limits.ARRAY_EXECUTOR_NODES_MAX)))}) FROM t",
    ],
    ids=lambda sql: sql[:40],
)
def test_other_plans_are_left_to_the_engine(sql: str) -> None:
    assert compile_arrays(_plan(sql)) is None


@pytest.mark.parametrize(
    ("sql", "count"),
    [
        ("SELECT 1 / n FROM t", 2),
        ("SELECT n + 2147483647 FROM t", 2),
        ("SELECT sum(n + 9223372036854775800) FROM t", 2),
        ("SELECT percentile(n, 2) FROM t", 2),
        ("SELECT ntile(n) OVER (ORDER BY n) FROM t", 2),
        ("SELECT sum(n) OVER (ORDER BY n RANGE BETWEEN 1 PRECEDING AND 2 PRECEDING) FROM t", 0),
    ],
)
def test_errors_are_left_to_the_engine(engine: Engine, sql: str, count: int) -> None:
    relation = _plan(sql)
    assert _run(sql, [{}] * count) is None
    with pytest.raises(CrateError):
        trio.run(engine.run_small, relation, _to_inputs(relation, [{}] * count), NO_STATEMENT)


@pytest.mark.parametrize(
    ("sql", "count"),
    [
        ("SELECT a.n, c.n FROM t AS a, t AS c", math.isqrt(limits.ARRAY_EXECUTOR_ROWS_MAX) + 1),
        ("SELECT chr(n % 9 + 65) || md5(n::text) FROM t", limits.ARRAY_EXECUTOR_PYTHON_VALUES_MAX + 1),
        ("SELECT repeat('ab', 1000000 + n) FROM t", 5),
        ("SELECT n, repeat('ab', 1000000) FROM t", 5),
        (f"SELECT {', '.join(f'n + {step}' for step in range(300))} FROM t", limits.ARRAY_EXECUTOR_VALUES_MAX // 899),
    ],
    ids=lambda value: str(value)[:40],
)
def test_much_work_and_large_results_are_left_to_the_engine(sql: str, count: int) -> None:
    assert _run(sql, [{}] * 2) is not None
    assert _run(sql, [{}] * count) is None


@pytest.mark.parametrize("sql", ["SELECT a.n, c.n FROM t AS a, t AS c", "SELECT md5(n::text), md5((-n)::text) FROM t"])
def test_longer_work_is_refused_on_the_event_loop(sql: str) -> None:
    relation = _plan(sql)
    program = compile_arrays(relation)
    assert program is not None
    few, more = ([combine_batches(one) for one in _to_inputs(relation, [{}] * count)] for count in (5, 200))
    assert WorkBudget().run(program.run, few, NO_STATEMENT).num_rows
    assert program.run(more, NO_STATEMENT).num_rows
    with pytest.raises(NeedsWorkerThread):
        WorkBudget().run(program.run, more, NO_STATEMENT)


@pytest.mark.parametrize("kind", [kind for kind, definition in DEFINITIONS.items() if definition.arrow is not None])
def test_rows_of_every_type_can_be_taken(kind: TypeKind) -> None:
    for data_type in (DataType(kind), array_of(DataType(kind))):
        for rows in (0, 3):
            column = pa.concat_arrays([to_arrow([None] * rows, data_type)] * 2)
            assert to_array(from_array(column).take(np.arange(rows)), column.type).equals(column[:rows])
            padded = from_array(column).take_or_null(np.full(2, -1), np.zeros(2, bool))
            assert to_array(padded, column.type).equals(to_arrow([None] * 2, data_type))
