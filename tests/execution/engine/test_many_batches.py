"""Offsets and merge joins over inputs of many batches, where the engine works in partitions."""

from __future__ import annotations

import math
import random

import msgspec
import pytest
import trio

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.partitioning import Partitioning
from cratepy.model.plan.expressions import Expression, SortKey
from cratepy.model.plan.relations import Aggregation, Join, Limit, Sort
from cratepy.model.settings.access_paths import CLOSED_PATHS, AccessPath
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, INTEGER, array_of
from tests.execution.engine.tables import CONTEXT, Table, aggregate, call, item, lit

ROWS = 50_000
SHUFFLED = Table(1, 1, (INTEGER,), [(number,) for number in random.Random(0).sample(range(ROWS), ROWS)])
ALL_BUT_THE_LARGEST = Limit(Sort(SHUFFLED.leaf, (SortKey(SHUFFLED[0], True),)), None, lit(20_000, BIGINT))


def test_offset_without_limit_skips_the_first_rows_of_its_order(engine: Engine) -> None:
    items = (item(10, aggregate("count")), item(11, aggregate("max", SHUFFLED[0], result=INTEGER)))
    (batch,) = trio.run(engine.run_small, Aggregation(ALL_BUT_THE_LARGEST, (), items), [SHUFFLED.given], CONTEXT)
    assert batch.to_pylist() == [{"c10": 30_000, "c11": 29_999}]


def test_offset_without_limit_keeps_its_order_when_the_rows_are_hashed_for_other_nodes(engine: Engine) -> None:
    async def receive_all() -> list[int]:
        found: list[int] = []
        partitioning = Partitioning((1,), 3, by_engine=True)
        async with engine.open(ALL_BUT_THE_LARGEST, [SHUFFLED.given], CONTEXT, partitioning=partitioning) as stream:
            while (received := await stream.receive()) is not None:
                found += received[1].column(0).to_pylist()
        return found

    assert sorted(trio.run(receive_all)) == list(range(30_000))


def test_aggregate_whose_sort_keys_repeat_merges_its_partitions(engine: Engine) -> None:
    keys = (SortKey(SHUFFLED[0], False), SortKey(SHUFFLED[0], True))
    gathered = item(10, aggregate("array_agg", SHUFFLED[0], result=array_of(INTEGER), order_by=keys))
    (batch,) = trio.run(engine.run_small, Aggregation(SHUFFLED.leaf, (), (gathered,)), [SHUFFLED.given], CONTEXT)
    assert batch.to_pylist() == [{"c10": list(range(ROWS))}]


LEFT = Table(1, 1, (DOUBLE,), [(math.nan,)] * 10_000 + [(0.0,), (1.0,), (1.0,), (None,)])
RIGHT = Table(2, 2, (DOUBLE,), [(math.nan,), (1.0,), (None,)])


@pytest.mark.parametrize(
    ("kind", "condition", "wanted"),
    [
        ("semi", call("op_=", LEFT[0], RIGHT[0]), 10_002),
        ("anti", call("op_=", LEFT[0], RIGHT[0]), 2),
        ("semi", call("op_is_not_distinct_from", LEFT[0], RIGHT[0]), 10_003),
        ("anti", call("op_not", call("op_is_distinct_from", LEFT[0], RIGHT[0])), 1),
    ],
)
def test_merge_join_matches_nan_across_batches(engine: Engine, kind: str, condition: Expression, wanted: int) -> None:
    context = msgspec.structs.replace(CONTEXT, settings={CLOSED_PATHS: str(AccessPath.IN_MEMORY)})
    join = Join(kind, LEFT.leaf, RIGHT.leaf, condition)
    batches = trio.run(engine.run_small, join, [LEFT.given, RIGHT.given], context)
    assert sum(batch.num_rows for batch in batches) == wanted


@pytest.mark.parametrize(
    ("further", "matches"),
    [
        (lit(None, BOOLEAN), False),
        (lit(False, BOOLEAN), False),
        (lit(True, BOOLEAN), True),
        (call("op_<", lit(None, DOUBLE), RIGHT[0]), False),
        (call("op_<", call("random", result=DOUBLE), lit(0.0, DOUBLE)), False),
    ],
)
@pytest.mark.parametrize(
    ("kind", "rows_with_matches", "rows_without"),
    [
        ("inner", 10_002, 0),
        ("left", 10_004, 10_004),
        ("full", 10_005, 10_007),
        ("semi", 10_002, 0),
        ("anti", 2, 10_004),
    ],
)
def test_merge_join_tests_a_condition_without_columns(engine, further, matches, kind, rows_with_matches, rows_without):
    context = msgspec.structs.replace(CONTEXT, settings={CLOSED_PATHS: str(AccessPath.IN_MEMORY)})
    condition = call("op_and", call("op_=", LEFT[0], RIGHT[0]), further)
    # A join that follows a key has no check for cancellation, which would name columns.
    join = Join(kind, LEFT.leaf, RIGHT.leaf, condition, follows_key=True)
    batches = trio.run(engine.run_small, join, [LEFT.given, RIGHT.given], context)
    assert sum(batch.num_rows for batch in batches) == (rows_with_matches if matches else rows_without)


@pytest.mark.parametrize(
    ("kind", "wanted"), [("inner", 2), ("left", 4), ("right", 3), ("full", 5), ("semi", 2), ("anti", 2)]
)
def test_merge_join_on_an_equality_that_only_the_engine_recognizes(engine, kind, wanted):
    context = msgspec.structs.replace(CONTEXT, settings={CLOSED_PATHS: str(AccessPath.IN_MEMORY)})
    left, right = Table(1, 1, (INTEGER,), [(1,), (2,), (3,), (4,)]), Table(2, 2, (INTEGER,), [(3,), (4,), (5,)])
    join = Join(kind, left.leaf, right.leaf, call("op_not", call("op_<>", left[0], right[0])))
    batches = trio.run(engine.run_small, join, [left.given, right.given], context)
    assert sum(batch.num_rows for batch in batches) == wanted
