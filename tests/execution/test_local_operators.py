"""Tests the choice between Python, a single engine call and an engine stream, and work on compute threads."""

from __future__ import annotations

import math
import threading
import time
from functools import partial

import pyarrow as pa
import pytest
import trio

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.local_operators import (
    OperatorResult,
    finish_in_engine,
    row_count_upper_bound,
    touches_few_rows,
)
from cratepy.execution.rows.executor import try_run_in_python
from cratepy.model.plan.expressions import Call, Literal, Parameter
from cratepy.model.plan.relations import (
    ExchangeInput,
    Item,
    Join,
    MaterializedScan,
    Project,
    Relation,
    ScanColumn,
    SetOperation,
    TableFunction,
    Values,
    output_columns,
)
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, INTEGER, REAL, TEXT, DataType, array_of
from tests.execution.fakes import COLUMN, scan, statement
from tests.named_limits import limits

SERIES = TableFunction(function="generate_series", arguments=(), columns=(COLUMN,))
SLEEP = Call("pg_sleep", (Literal(100, BIGINT),), BOOLEAN)


@pytest.mark.parametrize(
    ("relation", "inputs", "rows"),
    [
        (scan(), [5], 5),
        (Join("inner", scan(), scan(), None), [5, 7], 35),
        (SetOperation(kind="union_all", children=(scan(), scan()), columns=(COLUMN,)), [5, 7], 12),
        (SERIES, [], math.inf),
        (Join("cross", SERIES, scan(), None), [3], math.inf),
        (Values(rows=((),), columns=()), [], 1),
    ],
)
def test_each_operator_has_an_upper_bound_on_its_rows(relation: Relation, inputs: list[int], rows: float) -> None:
    assert row_count_upper_bound(relation, iter(inputs)) == rows


def test_many_rows_or_a_large_join_do_not_fit_a_single_engine_call() -> None:
    assert touches_few_rows(scan(), [limits.SMALL_FRAGMENT_ROWS_MAX])
    assert not touches_few_rows(scan(), [limits.SMALL_FRAGMENT_ROWS_MAX + 1])
    assert not touches_few_rows(Join("inner", scan(), scan(), None), [1_000, 1_000])


@pytest.fixture
def engine(tmp_path):
    return Engine(memory_bytes=limits.GIB, spill_path=tmp_path, partitions=2)


@pytest.mark.parametrize("is_spilled", [False, True])
def test_a_few_rows_that_have_been_spilled_are_left_to_a_stream(engine, is_spilled) -> None:
    given = FragmentInput((COLUMN,), [[pa.record_batch({f"c{COLUMN.id}": [1, 2]})]], is_streamed=is_spilled)
    relation, result = ExchangeInput(0, (COLUMN,)), OperatorResult(inputs=[given])
    finish = partial(finish_in_engine, relation, result, statement("n1"), engine=engine)
    assert trio.run(finish).count_rows() == (None if is_spilled else 2)


def test_a_few_wide_rows_from_outside_the_shards_are_left_to_a_stream(engine) -> None:
    batch = pa.record_batch({"c1": pa.array(["x" * limits.MIB], pa.string_view())})
    relation = MaterializedScan(table="w", number=0, columns=(ScanColumn(1, "body", TEXT, "body"),))
    given = FragmentInput(output_columns(relation), [[batch] * 100])
    finish = partial(finish_in_engine, relation, OperatorResult(inputs=[given]), statement("n1"), engine=engine)
    assert not trio.run(finish).is_complete


def test_a_row_of_constants_needs_no_engine() -> None:
    one = Values(rows=((),), columns=())
    context = statement("n1", parameters=("x",))
    items = (Item(3, "a", Literal(1, BIGINT)), Item(4, "b", Parameter(0, TEXT)))
    assert try_run_in_python(Project(one, items), (), context) == [(1, "x")]
    length = Call("length", (Parameter(0, TEXT),), INTEGER)
    assert try_run_in_python(Project(one, (Item(3, "n", length),)), (), context) == [(1,)]
    assert try_run_in_python(Project(one, (Item(3, "s", SLEEP),)), (), context) is None
    assert try_run_in_python(Project(Values(rows=((), ()), columns=()), items), (), context) is None
    assert try_run_in_python(Project(SERIES, items), (), context) is None


def test_a_large_parameter_that_is_selected_many_times_is_left_to_the_engine() -> None:
    repeated = Project(Values(rows=((),), columns=()), tuple(Item(i, "x", Parameter(0, TEXT)) for i in range(50)))
    assert try_run_in_python(repeated, (), statement("n1", parameters=("x",))) == [("x",) * 50]
    assert try_run_in_python(repeated, (), statement("n1", parameters=("x" * 100_000,))) is None


def test_constants_have_the_values_that_a_column_of_their_type_would_return() -> None:
    one = Values(rows=((),), columns=())
    given: list[tuple[object, DataType]] = [
        (0.1, REAL), (7, DOUBLE), (None, BIGINT), (True, BOOLEAN), ([1, None], array_of(INTEGER)), (2**31 - 1, INTEGER),
    ]  # fmt: skip
    items = tuple(Item(i, "x", Literal(value, data_type)) for i, (value, data_type) in enumerate(given))
    (row,) = try_run_in_python(Project(one, items), (), statement("n1")) or ()
    assert row == (0.10000000149011612, 7.0, None, True, [1, None], 2**31 - 1)
    assert [type(value) for value in row[:2]] == [float, float]


def test_compute_each_yields_its_thread_between_items_and_stops_when_cancelled():
    trio.run(work_on_many_items)


async def work_on_many_items():
    workers, done = Workers(compute_threads=1), []
    has_begun = threading.Event()

    def slowly(item):
        has_begun.set()
        time.sleep(0.005)
        done.append(item)
        return -item

    assert await workers.compute_each(slowly, range(3)) == [0, -1, -2]
    has_begun.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(workers.compute_each, slowly, range(100_000))
        await trio.to_thread.run_sync(has_begun.wait)
        await workers.compute(done.append, "other")
        nursery.cancel_scope.cancel()
    before = await workers.compute(len, done)
    await trio.sleep(0.05)
    assert len(done) == before < 100_000
