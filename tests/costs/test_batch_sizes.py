"""The engine stays within the node's memory, whether a kernel, its own SQL or an operator enlarges a batch.

The engine's memory cannot be traced from Python. These tests check the sizes of the batches that it returns, and that
it refuses fragments which would succeed without the checks.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
import trio

from cratepy.errors import CircuitBreaking, CrateError
from cratepy.execution.distributed.subqueries import _subquery_value
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput, rows_input
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.partitioning import take
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import RowInput, try_run_in_python
from cratepy.execution.writes.rows.row_expressions import evaluate
from cratepy.functions.registry import SCALARS
from cratepy.model.plan.expressions import Call, Column, Expression, SortKey, Window
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Join,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    Relation,
    TableFunction,
    Values,
    WindowCalculation,
)
from cratepy.resources import machine
from cratepy.server.net.slices import rows_per_slice
from cratepy.statements.client_memory import ClientMemory, KeptMemory
from cratepy.statements.session.cursors import Cursor
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    INTERVAL,
    TEXT,
    TIMESTAMP,
    TypeKind,
    array_of,
    row_of,
)
from cratepy.types.memory_checks import batch_bytes_max
from cratepy.types.value_sizes import has_variable_size
from tests.costs.allocations import small_node
from tests.costs.calls import calls_of
from tests.execution.engine.tables import CONTEXT, aggregate, call, cast, item, lit
from tests.named_limits import limits

ROWS = 200
TEXT_BYTES = 10_000
COLUMNS = (OutputColumn(1, "s", TEXT), OutputColumn(2, "n", INTEGER))
S, N = Column(1, "s", TEXT), Column(2, "n", INTEGER)
LEAF = ExchangeInput(0, COLUMNS)
ONE_ROW = Values(rows=((),), columns=())
ENDLESS = (lit(1, BIGINT), lit(9_000_000_000_000, BIGINT))


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    made = Engine(memory_bytes=64 * limits.MIB, spill_path=tmp_path_factory.mktemp("spill"), partitions=1)
    yield made
    made.close()


@pytest.fixture(autouse=True)
def _small_node() -> Iterator[None]:
    with small_node(8 * limits.MIB):  # A batch may have 1 MiB.
        yield


def shared_texts(rows: int = ROWS) -> FragmentInput:
    """Return an input whose rows all refer to the same string, as they do after a join."""
    texts = take(pa.array(["a" * TEXT_BYTES], pa.string_view()), np.zeros(rows, np.int64))
    return FragmentInput(COLUMNS, [[pa.record_batch([texts, pa.array(range(rows), pa.int32())], ["c1", "c2"])]])


def numbers(rows: int) -> FragmentInput:
    return rows_input(COLUMNS, [("ab", number) for number in range(rows)])


def run(engine: Engine, relation: Relation, *inputs: FragmentInput) -> list[pa.RecordBatch]:
    return trio.run(engine.run_small, relation, inputs, CONTEXT)


def rows_of(engine: Engine, relation: Relation, *inputs: FragmentInput) -> list[tuple[Any, ...]]:
    return [tuple(row.values()) for batch in run(engine, relation, *inputs) for row in batch.to_pylist()]


def assert_small_batches(batches: list[pa.RecordBatch], rows: int = ROWS) -> None:
    assert sum(batch.num_rows for batch in batches) == rows
    assert max(batch.get_total_buffer_size() for batch in batches) <= 1.5 * batch_bytes_max()


#: The arguments after the string, for the functions that do not take just any.
VALID_ARGUMENTS = {
    **{name: [lit("b", TEXT)] for name in ("_map", "_whole_row")},
    **{name: [lit("hex", TEXT)] for name in ("encode", "decode")},
    "convert_to": [lit("utf8", TEXT)],
    "repeat": [lit(2)],
}


def vectorized_calls() -> Iterator[Call]:
    """Yield a call of each function with engine SQL or a kernel that turns a string into a string or an array."""
    for declaration in SCALARS:
        for types, result in calls_of(declaration) if declaration.sql or declaration.arrow else ():
            if types[0] == TEXT and set(types) <= {TEXT, INTEGER} and has_variable_size(result):
                rest = [lit("b", TEXT) if data_type == TEXT else lit(TEXT_BYTES) for data_type in types[1:3]]
                rest[-1:] = [lit(1)] if declaration.name in ("substring", "split_part") else rest[-1:]
                if declaration.name == "_row":  # Its type comes from the analyzer, and not from its signature.
                    yield Call("_row", (S, S), row_of([TEXT, TEXT]))
                elif result.kind != TypeKind.NUMERIC:  # The strings spell no numbers.
                    yield Call(declaration.name, (S, *VALID_ARGUMENTS.get(declaration.name, rest)), result)
                break


@pytest.mark.parametrize(
    "expression",
    [*vectorized_calls(), call("split_part", S, lit("b", TEXT), lit(1), result=TEXT)],
    ids=lambda expression: expression.function,
)
def test_a_function_copies_shared_strings_in_short_batches(engine: Engine, expression: Call) -> None:
    assert_small_batches(run(engine, Project(LEAF, (item(3, expression),)), shared_texts()))


def test_a_large_constant_makes_the_batches_short(engine: Engine) -> None:
    joined = call("op_||", S, lit("x" * TEXT_BYTES, TEXT), result=TEXT)
    chosen = call("if", call("op_>", N, lit(0)), lit([1] * 5_000, array_of(INTEGER)), result=array_of(INTEGER))
    for expression in (joined, chosen):
        assert_small_batches(run(engine, Project(LEAF, (item(3, expression),)), numbers(ROWS)))


def test_many_short_batches_of_wide_rows_stop_at_a_full_node(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 8 * limits.MIB)
    joined = call("op_||", lit("x" * TEXT_BYTES, TEXT), cast(N, TEXT), result=TEXT)
    with pytest.raises(CircuitBreaking, match=r"memory\.limit"):
        run(engine, Project(LEAF, (item(3, joined),)), numbers(ROWS))


def test_doubling_a_string_in_the_engine_stops_at_the_limit(engine: Engine) -> None:
    relation: Relation = LEAF
    text = S
    for number in range(10, 32):
        relation = Project(relation, (item(number, call("op_||", text, text, result=TEXT)),))
        text = Column(number, "s", TEXT)
    with pytest.raises(CircuitBreaking, match=r"The result of op_\|\| would take"):
        run(engine, relation, numbers(1))


@pytest.mark.parametrize(
    "expression",
    [
        aggregate("string_agg", S, lit("x" * TEXT_BYTES, TEXT), result=TEXT),
        aggregate("string_agg", lit("x" * 600_000, TEXT), lit("x" * TEXT_BYTES, TEXT), result=TEXT),
    ],
)
def test_the_separators_of_string_agg_are_counted(engine: Engine, expression: Expression) -> None:
    with pytest.raises(CircuitBreaking):
        run(engine, Aggregation(LEAF, (), (item(3, expression),)), numbers(ROWS))


@pytest.mark.parametrize(("function", "result"), [("array_agg", array_of(INTEGER)), ("collect_set", array_of(INTEGER))])
def test_a_window_function_may_not_collect_all_rows_for_each_row(engine: Engine, function: str, result: Any) -> None:
    relation = WindowCalculation(LEAF, (item(3, Window(function, (N,), result)),))
    assert len(rows_of(engine, relation, numbers(100))) == 100
    with pytest.raises(CircuitBreaking):
        run(engine, relation, numbers(2_500))


def test_a_growing_window_is_collected_in_short_batches(engine: Engine) -> None:
    growing = Window("array_agg", (N,), array_of(INTEGER), order_by=(SortKey(N),))
    assert_small_batches(run(engine, WindowCalculation(LEAF, (item(3, growing),)), numbers(1_000)), 1_000)


def test_unnest_may_not_repeat_a_long_array_for_each_of_its_elements(engine: Engine) -> None:
    columns, array = (OutputColumn(1, "a", array_of(BIGINT)),), Column(1, "a", array_of(BIGINT))
    given = rows_input(columns, [(list(range(2_000)),)])
    unnested = ProjectSet(ExchangeInput(0, columns), (item(2, call("unnest", array, result=BIGINT)),))
    assert len(rows_of(engine, Project(unnested, (item(3, Column(2, "x", BIGINT)),)), given)) == 2_000
    with pytest.raises(CircuitBreaking):
        run(engine, unnested, given)


def test_sets_that_are_cut_into_pieces_stay_side_by_side(engine: Engine) -> None:
    lengths = [None, 0, 1, limits.SET_PIECE_ROWS, limits.SET_PIECE_ROWS + 1, 2 * limits.SET_PIECE_ROWS + 5]
    columns = tuple(OutputColumn(10 + place, "n", BIGINT) for place in range(4))
    rows = [(one, other, 0, 0) for one in lengths for other in lengths]
    sets = tuple(
        item(place, call("generate_series", lit(1, BIGINT), Column(10 + place, "n", BIGINT), result=BIGINT))
        for place in range(2)
    )
    expected = [
        (*row, *pair) for row in rows for pair in itertools.zip_longest(*(range(1, (n or 0) + 1) for n in row[:2]))
    ]
    with small_node(256 * limits.MIB):
        assert rows_of(engine, ProjectSet(ExchangeInput(0, columns), sets), rows_input(columns, rows)) == expected


def test_a_long_select_list_makes_the_batches_short(engine: Engine) -> None:
    items = tuple(item(10 + place, cast(N, BIGINT)) for place in range(100))
    series = TableFunction(function="generate_series", arguments=(lit(1), lit(5_000)), columns=COLUMNS[1:])
    assert_small_batches(run(engine, Project(series, items)), 5_000)


def test_a_join_repeats_a_long_array_in_short_batches(engine: Engine) -> None:
    columns = (OutputColumn(5, "a", array_of(BIGINT)),)
    joined = Join(kind="cross", left=ExchangeInput(1, columns), right=LEAF, condition=None)
    assert_small_batches(run(engine, joined, rows_input(columns, [(list(range(2_000)),)]), numbers(ROWS)))


def test_a_join_repeats_an_aggregated_array_in_short_batches(engine: Engine) -> None:
    other = (OutputColumn(5, "s", TEXT), OutputColumn(6, "n", INTEGER))
    array = item(7, aggregate("array_agg", Column(6, "n", INTEGER), result=array_of(INTEGER)))
    joined = Join(kind="cross", left=Aggregation(ExchangeInput(1, other), (), (array,)), right=LEAF, condition=None)
    given = rows_input(other, [("a", number) for number in range(5_000)])
    assert_small_batches(run(engine, joined, given, numbers(ROWS)))


def test_a_write_counts_a_shared_string_once_for_each_row(engine: Engine) -> None:
    constant = item(3, lit("x" * 100_000, TEXT))
    assert len(evaluate(engine, (constant,), {}, 5, CONTEXT, {})[0]) == 5
    with pytest.raises(CircuitBreaking, match="the values of a write"):
        evaluate(engine, (item(3, S),), {1: shared_texts(1_000).partitions[0][0].column(0)}, 1_000, CONTEXT, {})


def test_a_write_does_not_skip_rows_for_lack_of_memory(engine: Engine) -> None:
    repeated = item(3, call("repeat", lit("x", TEXT), N, result=TEXT))
    with pytest.raises(CircuitBreaking):
        evaluate(engine, (repeated,), {2: pa.array([1, 1_000_000], pa.int32())}, 2, CONTEXT, {})


def test_a_row_that_repeats_a_long_string_is_refused() -> None:
    (batch,) = shared_texts(1).partitions[0]
    with pytest.raises(CircuitBreaking, match="a row of the result"):
        rows_per_slice(pa.record_batch([batch.column(0)] * 200, [str(place) for place in range(200)]), limits.MIB)
    repeated = Project(LEAF, tuple(item(10 + place, S) for place in range(50)))
    assert try_run_in_python(repeated, [RowInput(COLUMNS, [("a", 1)])], CONTEXT) == [("a",) * 50]
    assert try_run_in_python(repeated, [RowInput(COLUMNS, [("a" * 100_000, 1)])], CONTEXT) is None


def test_a_cursor_and_a_subquery_keep_only_rows_that_fit() -> None:
    def result() -> Result:
        return Result(columns=COLUMNS, batches=shared_texts(1_000).partitions[0])

    cursor = Cursor(
        result(), job_id="job", memory=KeptMemory(ClientMemory(), "crate"), is_scrollable=True, is_holdable=False
    )
    with pytest.raises(CircuitBreaking, match="the rows of a cursor"):
        trio.run(cursor._read, 1)
    with pytest.raises(CircuitBreaking, match="the result of a subquery"):
        trio.run(_subquery_value, SimpleNamespace(kind="array"), result())


def test_a_series_in_the_select_list_ends_with_its_limit(engine: Engine) -> None:
    series = item(3, call("generate_series", *ENDLESS, result=BIGINT))
    assert rows_of(engine, Limit(child=ProjectSet(ONE_ROW, (series,)), count=lit(2), offset=lit(1))) == [(2,), (3,)]
    beside_rows = Project(ProjectSet(LEAF, (series,)), (item(4, Column(3, "x", BIGINT)),))
    assert rows_of(engine, Limit(child=beside_rows, count=lit(2)), numbers(3)) == [(1,), (2,)]


def test_a_series_in_the_select_list_is_streamed_if_it_is_too_long_for_an_array(engine: Engine) -> None:
    series = item(3, call("generate_series", lit(1, BIGINT), lit(5_000_001, BIGINT), result=BIGINT))
    counted = Aggregation(ProjectSet(ONE_ROW, (series,)), (), (item(4, aggregate("count")),))
    assert rows_of(engine, counted) == [(5_000_001,)]


def test_a_series_of_timestamps_ends_with_its_limit(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cratepy.execution.engine.inputs.TABLE_FUNCTION_ROWS_MAX", 10_000)
    arguments = (lit(0, TIMESTAMP), lit(10**12, TIMESTAMP), lit([0, 0, 1], INTERVAL))
    series = TableFunction(function="generate_series", arguments=arguments, columns=(OutputColumn(1, "t", TIMESTAMP),))
    assert len(rows_of(engine, Limit(child=series, count=lit(3)))) == 3


def test_the_engine_does_not_repeat_a_sleep_that_the_statement_has_already_done(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    waits: list[float] = []
    monkeypatch.setattr(FragmentStatus, "wait", lambda _notes, seconds: waits.append(seconds))
    assert rows_of(engine, Project(ONE_ROW, (item(3, call("pg_sleep", lit(3.0, DOUBLE))),))) == [(None,)]
    assert not waits
    with pytest.raises(CrateError, match="negative"):
        run(engine, Project(ONE_ROW, (item(3, call("pg_sleep", lit(-1.0, DOUBLE))),)))


def test_a_long_like_pattern_is_not_passed_to_the_engine(engine: Engine) -> None:
    tested = call("op_like", S, lit("_" * 12_000, TEXT), result=BOOLEAN)
    assert rows_of(engine, Project(LEAF, (item(3, tested),)), numbers(1)) == [(False,)]
