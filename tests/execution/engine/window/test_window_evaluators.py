"""Moving aggregates, IGNORE NULLS and varying offsets agree with a computation of each row's frame from scratch."""

from __future__ import annotations

import functools
import math
import operator
import random
import statistics
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
import trio

from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.window import window_evaluators
from cratepy.functions.aggregate import frame_aggregates
from cratepy.model.plan.expressions import FrameBound, SortKey, Window, WindowFrame
from cratepy.model.plan.relations import Sort, WindowCalculation, output_columns
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER
from tests.execution.engine.tables import CONTEXT, Table, call, item, lit

ID, PARTITION, TIME, X, Y, COUNT = range(6)
#: Frames as their unit and the distances to their first and last row; an infinite distance is UNBOUNDED.
FRAMES = [
    ("rows", -1, 0),
    ("rows", -20, 3),
    ("rows", -3, -2),
    ("rows", 1, math.inf),
    ("rows", -math.inf, -1),
    ("range", -2, 1),
    ("range", 0, math.inf),
]


def spread(compute: Callable[[list[float]], float], rows_min: int) -> Callable[[list[float]], float | None]:
    return lambda xs: None if len(xs) < rows_min else compute(xs) if all(map(math.isfinite, xs)) else math.nan


AGGREGATES: dict[str, Callable[[list[float]], Any]] = {
    "sum": lambda xs: sum(xs) if xs else None,
    "avg": lambda xs: sum(xs) / len(xs) if xs else None,
    "variance": spread(statistics.pvariance, 1),
    "stddev_samp": spread(statistics.stdev, 2),
}


def random_table(rows: int, partitions: int) -> Table:
    chance = random.Random(rows)

    def value() -> float | None:
        if chance.random() < 0.06:
            return chance.choice([1e18, 1e100, math.nan, math.inf, -math.inf])
        return chance.choice([None, 0.0, 0.1, 0.2, 7.5, chance.random()])

    values = [
        (i, chance.randrange(partitions), i // 3, value(), chance.random(), chance.choice([None, -2, 0, 1, 3]))
        for i in range(rows)
    ]
    return Table(1, 1, (INTEGER, INTEGER, INTEGER, DOUBLE, DOUBLE, INTEGER), chance.sample(values, rows))


TABLE = random_table(150, 3)


def over(function: str, *arguments: Any, frame: Any = None, table: Table = TABLE, **more: Any) -> Window:
    def bound(distance: float) -> FrameBound:
        side = "preceding" if distance < 0 else "following"
        if math.isinf(distance):
            return FrameBound(f"unbounded_{side}")
        return FrameBound(side, lit(abs(distance))) if distance else FrameBound("current_row")

    order = SortKey(table[TIME if frame and frame[0] == "range" else ID])
    written = frame and WindowFrame(frame[0], bound(frame[1]), bound(frame[2]))
    return Window(function, arguments, more.pop("result", DOUBLE), (table[PARTITION],), (order,), written, **more)


def compute(engine: Engine, windows: Sequence[Window], table: Table = TABLE) -> list[list[Any]]:
    """Return the values of each window function in the order of the rows' ids."""
    items = tuple(item(100 + number, window) for number, window in enumerate(windows))
    relation = Sort(WindowCalculation(table.leaf, items), (SortKey(table[ID]),))
    found = pa.Table.from_batches(trio.run(engine.run_small, relation, [table.given], CONTEXT))
    return [from_arrow(found[f"c{one.id}"], one.type) for one in output_columns(relation)[-len(items) :]]


def frames_of(frame: Any, table: Table = TABLE) -> list[list[tuple[Any, ...]]]:
    """Return the rows of each row's frame, in the order of the rows' ids."""
    unit, low, high = frame
    rows = sorted(table.rows)
    found = []
    for row in rows:
        own = [other for other in rows if other[PARTITION] == row[PARTITION]]
        here = own.index(row)
        distances = [i - here if unit == "rows" else other[TIME] - row[TIME] for i, other in enumerate(own)]
        found.append([other for other, distance in zip(own, distances, strict=True) if low <= distance <= high])
    return found


def known(rows: Sequence[tuple[Any, ...]], column: int = X) -> list[Any]:
    return [row[column] for row in rows if row[column] is not None]


def close_to(values: list[Any]) -> Any:
    return [None if value is None else pytest.approx(value, rel=1e-9, abs=0, nan_ok=True) for value in values]


@pytest.mark.parametrize("frame", [frame for frame in FRAMES if frame[1] > -math.inf], ids=str)
def test_a_moving_aggregate_depends_on_its_frame_alone(engine: Engine, frame: Any) -> None:
    positive = call("op_>", TABLE[COUNT], lit(0))
    windows = [over(name, TABLE[X], frame=frame) for name in AGGREGATES]
    windows.append(over("sum", TABLE[X], frame=frame, filter=positive))
    windows.append(over("covar_pop", TABLE[X], TABLE[Y], frame=frame))
    windows.append(over("bit_or", TABLE[COUNT], frame=frame, result=INTEGER))
    *plain, filtered, covariances, bits = compute(engine, windows)
    frames = frames_of(frame)
    for found, reference in zip(plain, AGGREGATES.values(), strict=True):
        assert found == close_to([reference(known(rows)) for rows in frames])
    assert filtered == close_to([AGGREGATES["sum"](known([r for r in rows if (r[COUNT] or 0) > 0])) for rows in frames])
    assert bits == [functools.reduce(operator.or_, xs) if (xs := known(rows, COUNT)) else None for rows in frames]
    for found, rows in zip(covariances, frames, strict=True):
        xs, ys = known(rows), [row[Y] for row in rows if row[X] is not None]
        if len(xs) > 1 and all(map(math.isfinite, xs)):
            assert found == pytest.approx(statistics.covariance(xs, ys) * (len(xs) - 1) / len(xs))


@pytest.mark.parametrize("frame", [frame for frame in FRAMES if frame[0] == "rows"], ids=str)
def test_value_functions_skip_nulls(engine: Engine, frame: Any) -> None:
    calls = [("first_value",), ("last_value",), ("nth_value", lit(2)), ("nth_value", TABLE[COUNT])]
    found = compute(engine, [over(name, TABLE[X], *more, frame=frame, ignores_nulls=True) for name, *more in calls])
    values = [known(rows) for rows in frames_of(frame)]
    counts = [row[COUNT] or 0 for row in sorted(TABLE.rows)]
    assert found[0] == close_to([xs[0] if xs else None for xs in values])
    assert found[1] == close_to([xs[-1] if xs else None for xs in values])
    assert found[2] == close_to([xs[1] if len(xs) > 1 else None for xs in values])
    assert found[3] == close_to([xs[n - 1] if 0 < n <= len(xs) else None for xs, n in zip(values, counts, strict=True)])


@pytest.mark.parametrize("offset", [-3, -2, -1, 0, 1, 2, 3, "varying"])
def test_lead_and_lag_skip_nulls(engine: Engine, offset: Any) -> None:
    given = TABLE[COUNT] if offset == "varying" else lit(offset)
    windows = [over(name, TABLE[X], given, lit(-1.0, DOUBLE), ignores_nulls=True) for name in ("lead", "lag")]
    before, after = frames_of(("rows", -math.inf, -1)), frames_of(("rows", 1, math.inf))

    def shifted(row: tuple[Any, ...], direction: int) -> Any:
        count = row[COUNT] if offset == "varying" else offset
        if not count:
            return None if count is None else row[X]
        values = known(after[row[ID]]) if count * direction > 0 else known(before[row[ID]])[::-1]
        return values[abs(count) - 1] if abs(count) <= len(values) else -1.0

    for found, direction in zip(compute(engine, windows), (1, -1), strict=True):
        assert found == close_to([shifted(row, direction) for row in sorted(TABLE.rows)])


@pytest.fixture
def evaluations(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the number of rows in each call of an aggregate's evaluator."""
    rows: list[int] = []

    def counted(function: str, arguments: Any, *more: Any) -> Any:
        rows.append(len(arguments[0]))
        return frame_aggregates.aggregate_frames(function, arguments, *more)

    monkeypatch.setattr(window_evaluators, "aggregate_frames", counted)
    return rows


def test_many_partitions_need_only_one_python_call(engine: Engine, evaluations: list[int]) -> None:
    table = random_table(600, 300)
    compute(engine, [over("sum", table[X], frame=FRAMES[0], table=table)], table)
    assert evaluations == [600]


def test_rows_that_exceed_the_memory_are_streamed_unless_the_frames_are_huge(
    tmp_path: Path, evaluations: list[int]
) -> None:
    values = [(i, 0, 0, 1e18 if i % 1000 == 0 else 1.0) for i in range(26_000)]
    table = Table(1, 1, (BIGINT, INTEGER, INTEGER, DOUBLE), values)
    small = Engine(memory_bytes=2 * 1024 * 1024, spill_path=tmp_path, partitions=1)
    try:
        (found,) = compute(small, [over("sum", table[X], frame=FRAMES[0], table=table)], table)
        with pytest.raises(CircuitBreaking):
            compute(small, [over("sum", table[X], frame=("range", 0, 0), table=table)], table)
    finally:
        small.close()
    assert found == [1e18 if i % 1000 < 2 else 2.0 for i in range(len(values))]
    assert not evaluations


@pytest.mark.parametrize("width", [100, 100_000])
def test_the_work_for_a_frame_grows_with_the_logarithm_of_its_width(
    monkeypatch: pytest.MonkeyPatch, width: int
) -> None:
    rows, merged = 200_000, []

    def merge(left: np.ndarray, right: np.ndarray) -> np.ndarray:
        merged.append(left.size)
        return left | right

    monkeypatch.setitem(frame_aggregates.BITWISE_AGGREGATES, "bit_or", (merge, 0))
    ends = np.arange(1, rows + 1)
    values = pa.array((ends == 40_000).astype(np.int64))
    found = frame_aggregates.aggregate_frames("bit_or", [values], (ends - width).clip(0), ends, lambda: None)
    assert np.flatnonzero(found).tolist() == list(range(39_999, 39_999 + width))
    assert sum(merged) < 3 * rows * math.log2(width)
