"""Compares batched windows with the engine's own, which work partition by partition."""

from __future__ import annotations

import math
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cratepy.errors import RowOverflow
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rendering import aggregates
from cratepy.execution.engine.rewrite import held_rows
from cratepy.execution.engine.window.window_evaluators import evaluate_batched
from cratepy.functions.aggregate.collectors import make_collector
from cratepy.model.plan.expressions import FrameBound, SortKey, Window, WindowFrame
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, INTERVAL, NUMERIC, TEXT, array_of
from cratepy.types.numeric_bounds import bounded_result
from tests.execution.engine.mixed_rows import (
    ADDRESS,
    DAYS,
    FLAG,
    FLOAT,
    GROUP,
    HUGE,
    ID,
    MIXED,
    NUMBER,
    PRICE,
    SMALL,
    SPAN,
    TIME,
    WORD,
    WORDS,
)
from tests.execution.engine.tables import Table, lit
from tests.execution.engine.window.test_window_evaluators import compute

COLLECTED = [
    *((name, (SPAN,), INTERVAL) for name in ("sum", "avg", "_postgres_sum")),
    *((name, (value,), value.type) for name in ("min", "max") for value in (FLOAT, WORD, PRICE, SPAN, ADDRESS, FLAG)),
    *((name, (WORD, SMALL), TEXT) for name in ("min_by", "max_by")),
    *(("median", (value,), DOUBLE) for value in (SMALL, HUGE, PRICE)),
    ("array_agg", (WORD,), array_of(TEXT)),
    ("array_agg", (WORDS,), array_of(WORDS.type)),
    ("string_agg", (WORD, WORD), TEXT),
    ("sum", (NUMBER,), NUMERIC),
    ("stddev_samp", (PRICE,), NUMERIC),
    ("count", (WORD,), BIGINT),
]
AGGREGATES = [
    *COLLECTED,
    *((name, (PRICE,), bounded_result(name, (PRICE.type,), NUMERIC)) for name in ("sum", "avg")),
    *((name, (SMALL,), DOUBLE) for name in ("avg", "var_samp")),
    ("sum", (SMALL,), BIGINT),
    ("sum", (FLOAT,), DOUBLE),
    ("count", (), BIGINT),
    ("bool_and", (FLAG,), FLAG.type),
    ("percentile", (SMALL, lit(0.3, DOUBLE)), DOUBLE),
    ("string_agg", (WORD, lit(",", TEXT)), TEXT),
]
RANKS = [("rank", (), INTEGER), ("dense_rank", (), INTEGER), ("percent_rank", (), DOUBLE), ("cume_dist", (), DOUBLE)]
Compare = Callable[[list[Window]], None]


def frame(unit: str, *distances: float, in_days: bool = False, **more: Any) -> WindowFrame:
    def bound(distance: float) -> FrameBound:
        side = "preceding" if distance < 0 else "following"
        if math.isinf(distance) or not distance:
            return FrameBound(f"unbounded_{side}" if distance else "current_row")
        return FrameBound(side, lit([0, abs(distance), 0], INTERVAL) if in_days else lit(abs(distance), BIGINT))

    return WindowFrame(unit, *map(bound, distances), **more)


def nearly(values: list[Any]) -> list[Any]:
    return [pytest.approx(value, nan_ok=True) if isinstance(value, float) else value for value in values]


@pytest.fixture
def batches(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the number of rows in each call of the evaluator."""
    rows: list[int] = []
    counted = lambda *given: rows.append(len(given[-1][0])) or evaluate_batched(*given)  # noqa: E731
    monkeypatch.setattr(aggregates, "evaluate_batched", counted)
    return rows


@pytest.fixture
def compare(engine: Engine, batches: list[int], monkeypatch: pytest.MonkeyPatch) -> Compare:
    monkeypatch.setattr(held_rows, "HELD_ROWS_MIN", 0)

    def check(windows: list[Window]) -> None:
        found = compute(engine, windows, MIXED)
        monkeypatch.setattr("cratepy.execution.engine.engine.batch_windows", lambda relation, *_: relation)
        for window, values in zip(windows, found, strict=True):
            assert values == nearly(compute(engine, [window], MIXED)[0]), window
        assert batches == [len(MIXED.rows)] * len(windows)

    return check


@pytest.mark.parametrize(
    ("distances", "condition"),
    [((-math.inf, 0), None), ((-math.inf, math.inf), FLAG), ((-30, 9), None), ((1, 2), FLAG)],
)
def test_aggregates(compare: Compare, distances: tuple[float, float], condition: Any) -> None:
    compare([Window(*call, (GROUP,), (SortKey(ID),), frame("rows", *distances), condition) for call in AGGREGATES])


@pytest.mark.parametrize("ignores_nulls", [False, True])
def test_positions(compare: Compare, ignores_nulls: bool) -> None:
    picks = [("lag", WORD), ("lead", WORDS, lit(2)), ("lag", SMALL, SMALL, ID), ("lead", SPAN)]
    picks += [("first_value", WORDS), ("last_value", PRICE), ("nth_value", WORD, lit(2))]
    over = (GROUP,), (SortKey(ID, True),), frame("rows", -2, 1)
    windows = [Window(name, tuple(given), given[0].type, *over, None, ignores_nulls) for name, *given in picks]
    compare([*windows, Window("ntile", (lit(3),), INTEGER, *over), Window("row_number", (), INTEGER, *over)])


@pytest.mark.parametrize("keys", [(FLOAT, WORD), (WORD, FLOAT), (SPAN, PRICE), (FLAG, ADDRESS), (WORDS, SPAN)])
def test_ranks(compare: Compare, keys: Any) -> None:
    compare([Window(*call, keys[:1], (SortKey(keys[1], True),)) for call in RANKS])


@pytest.mark.parametrize(
    "key", [SortKey(SMALL), SortKey(SMALL, True, True), SortKey(TIME, True), SortKey(DAYS, False, True)]
)
def test_frames(compare: Compare, key: SortKey) -> None:
    spans = [(-1, 0), (-2, -1), (1, math.inf), (-math.inf, 1), (0, 0), (-1, 2)]
    frames = [frame("range", *span, in_days=key.expression != SMALL) for span in spans]
    frames += [None, *(frame("groups", *span) for span in spans)]
    compare([Window("sum", (ID,), BIGINT, (GROUP,), (key,), written) for written in frames])


@pytest.mark.parametrize("distance", [1, 2**59])
@pytest.mark.usefixtures("compare")
def test_a_range_of_extreme_keys_without_the_current_row(engine: Engine, batches: list[int], distance: int) -> None:
    over = (GROUP,), (SortKey(HUGE),), frame("range", -distance, distance, exclusion="current row")
    calls = [call for call in COLLECTED if not call[0].endswith(("_agg", "_by"))]
    rows = sorted(MIXED.rows)
    frames = [
        [
            b
            for b in rows
            if a is not b
            and a[1] == b[1]
            and (a[3] == b[3] or (None not in (a[3], b[3]) and abs(a[3] - b[3]) <= distance))
        ]
        for a in rows
    ]
    found = compute(engine, [Window(*call, *over) for call in calls], MIXED)
    for (name, (value,), result), values in zip(calls, found, strict=True):
        collect = make_collector(name, (value.type,), result)
        assert values == nearly([collect([row[value.id - 1] for row in chosen]) for chosen in frames]), name
    assert len(batches) == len(calls)


def test_a_sum_overflows(engine: Engine, batches: list[int]) -> None:
    table = Table(1, 1, (BIGINT,), [(2**62,)] * held_rows.HELD_ROWS_MIN)
    with pytest.raises(RowOverflow, match="long overflow"):
        compute(engine, [Window("sum", (table[0],), BIGINT, (table[0],))], table)
    assert batches


def test_medians_of_wide_frames_need_no_copies_of_them(engine: Engine) -> None:
    table = Table(1, 1, (BIGINT,), [(number,) for number in range(20_001)])
    windows = [Window("median", (table[0],), DOUBLE, (), order) for order in ((), (SortKey(table[0]),))]
    assert compute(engine, windows, table) == [[10_000] * 20_001, [number / 2 for number in range(20_001)]]


@pytest.mark.parametrize(("memory_bytes", "expected"), [(2**26, [9_000]), (2**21, [])])
def test_rows_are_batched_if_they_fit(
    tmp_path: Path, batches: list[int], memory_bytes: int, expected: list[int]
) -> None:
    table = Table(1, 1, (BIGINT,), [(number,) for number in range(9_000)])
    engine = Engine(memory_bytes=memory_bytes, spill_path=tmp_path, partitions=1)
    assert compute(engine, [Window("row_number", (), INTEGER, (table[0],))], table) == [[1] * 9_000]
    assert batches == expected


@pytest.mark.parametrize(("keys", "expected"), [([0, 1] * 10_000, []), ([0] * 10_000 + [*range(10_000)], [20_000])])
def test_a_few_large_partitions_are_left_to_the_engine(
    engine: Engine, batches: list[int], keys: list[int], expected: list[int]
) -> None:
    table = Table(1, 1, (BIGINT,), [(key,) for key in keys])
    (found,) = compute(engine, [Window("max", (table[0],), BIGINT, (table[0],))], table)
    assert (sorted(found), batches) == (sorted(keys), expected)


def test_rows_that_turn_out_not_to_fit_are_streamed(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_out_of_memory(*_: Any) -> None:
        raise RuntimeError("Resources exhausted: Failed to allocate additional 4.4 MB")

    monkeypatch.setattr(aggregates, "evaluate_batched", run_out_of_memory)
    table = Table(1, 1, (BIGINT,), [(number,) for number in range(9_000)])
    assert compute(engine, [Window("row_number", (), INTEGER, (table[0],))], table) == [[1] * 9_000]
