"""Computes window functions over a batch that is sorted once for each PARTITION BY and ORDER BY.

A frame is a range of positions in the sorted rows, so each function is a few array operations for all partitions.

For example, ``sum(x) OVER (ORDER BY x ROWS 1 PRECEDING)`` over [1, 2, 4] has the frame starts [0, 0, 1] and the
exclusive ends [1, 2, 3]. Differences of the prefix sums [0, 1, 3, 7] give [1, 3, 6]. *Peers* are rows of a partition
that tie in ORDER BY. Start at ``compile_windows``.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.engine.window.sorted_layout import Layout, rank_rows, spans_partition
from cratepy.execution.engine.window.window_evaluators import find_ntiles, pick_positions, shift_positions
from cratepy.execution.rows.arrays.aggregates import EXACT_SUM_MAX, bound_sum, compile_aggregate
from cratepy.execution.rows.arrays.expressions import (
    compile_condition,
    compile_constant,
    compile_expression,
    compile_for_some_rows,
    require_same_type,
)
from cratepy.execution.rows.arrays.groups import Groups, encode_key
from cratepy.execution.rows.arrays.ordering import (
    has_negative_zero,
    require_order,
    sort_rows,
    to_sort_columns,
)
from cratepy.execution.rows.arrays.vectors import DTYPES, Vector, VectorBatch, choose, from_array, to_array
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.aggregate.frame_aggregates import FLOAT_AGGREGATES, aggregate_frames, fold_frames
from cratepy.functions.aggregate.moments import DISPERSIONS
from cratepy.functions.registry import window_of
from cratepy.model.plan.expressions import Aggregate, FrameBound, Literal, SortKey, Window, WindowFrame
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.types import intervals
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BOOLEAN, FLOAT_KINDS, INTEGER, INTEGER_KINDS, TypeKind

_DEFAULT_FRAME: Final = WindowFrame("range", FrameBound("unbounded_preceding"), FrameBound("current_row"))
#: Offsets and the keys of a RANGE frame stay below this, so that their sums do not overflow.
_DISTANCE_MAX: Final = 2**60


_Function = Callable[[VectorBatch, Layout], Vector]
#: Returns the first row of each row's frame, and the row after its last.
_FindFrames = Callable[[Layout, StatementContext], tuple[np.ndarray, np.ndarray]]


def compile_windows(items: Sequence[Item]) -> list[Callable[[VectorBatch], VectorBatch]]:
    """Return steps that add the items' columns to a batch, one step for each order that the windows need."""
    by_order: dict[bytes, dict[int, Window]] = {}
    for item in items:
        window = item.expression
        assert isinstance(window, Window)
        by_order.setdefault(msgspec.msgpack.encode((window.partition_by, window.order_by)), {})[item.id] = window
    return [_compile_step(windows) for windows in by_order.values()]


def _compile_step(windows: dict[int, Window]) -> Callable[[VectorBatch], VectorBatch]:
    if any(window.has_irregular_frame for window in windows.values()):
        raise NeedsEngine
    first = next(iter(windows.values()))
    keys = [*map(SortKey, first.partition_by), *first.order_by]
    for key in keys:
        require_order(key.expression)
    computes, split = [(compile_expression(key.expression), key) for key in keys], len(first.partition_by)
    functions = [(column_id, _compile_function(window)) for column_id, window in windows.items()]
    empty = {column_id: from_array(pa.nulls(0, arrow_type(window.type))) for column_id, window in windows.items()}
    has_offsets = any(
        window.frame and (window.frame.start.offset or window.frame.end.offset) for window in windows.values()
    )
    frames = [_compile_frames(window) for window in windows.values() if has_offsets]

    def step(batch: VectorBatch) -> VectorBatch:
        if not batch.count:
            for find_frames in frames:  # An invalid offset is an error even without rows.
                find_frames(Layout([], [np.zeros(1, np.int64)], 1), batch.execution.context)
            return VectorBatch(batch.columns | empty, 0, batch.execution)
        by_key = [to_sort_columns(compute(batch), key) for compute, key in computes]
        partition, order = [*itertools.chain(*by_key[:split])], [*itertools.chain(*by_key[split:])]
        if (rows := sort_rows(partition + order)) is not None:
            batch = batch.take(rows)
            partition, order = [vector.take(rows) for vector in partition], [vector.take(rows) for vector in order]
        layout = Layout(partition, order, batch.count)
        added = {column_id: function(batch, layout) for column_id, function in functions}
        return VectorBatch(batch.columns | added, batch.count, batch.execution)

    return step


def _compile_function(window: Window) -> _Function:
    match window.function:
        case "lag" | "lead":
            return _compile_shift(window)
        case "first_value" | "last_value" | "nth_value":
            return _compile_pick(window)
        case "ntile":
            counts = compile_expression(window.arguments[0])
            return lambda batch, layout: from_array(
                find_ntiles(to_array(counts(batch), pa.int32()), layout.partitions.starts, layout.partitions.ends)
            )
        case name if window_of(name) is not None:
            dtype = DTYPES[window.type.kind]
            return lambda _, layout: Vector(rank_rows(name, layout).astype(dtype))
    if spans_partition(window):
        reduce = compile_aggregate(Aggregate(window.function, window.arguments, window.type, filter=window.filter))

        def aggregate_partitions(batch: VectorBatch, layout: Layout) -> Vector:
            runs = layout.partitions
            return reduce(batch, Groups(runs.numbers, runs.sizes)).repeat(runs.sizes)

        return aggregate_partitions
    return _compile_frame_aggregate(window)


def _compile_shift(window: Window) -> _Function:
    """Compile ``lag`` or ``lead``."""
    argument, *rest = window.arguments
    require_same_type([window, argument, *rest[1:]])
    compute_values, compute_offsets = map(compile_expression, (argument, rest[0] if rest else Literal(1, INTEGER)))
    compute_defaults = compile_expression(rest[1]) if len(rest) > 1 else None
    direction = np.int64(1 if window.function == "lead" else -1)

    def shift(batch: VectorBatch, layout: Layout) -> Vector:
        values, offsets, runs = compute_values(batch), compute_offsets(batch), layout.partitions
        counted = values.valid_mask() if window.ignores_nulls else None
        rows, is_found = shift_positions(offsets.values * direction, runs.starts, runs.ends, counted)
        found = values.take_or_null(rows, is_found)
        found = found if compute_defaults is None else choose(is_found, found, compute_defaults(batch))
        return found if offsets.is_valid is None else found.only_where(offsets.is_valid)

    return shift


def _compile_pick(window: Window) -> _Function:
    """Compile ``first_value``, ``last_value`` or ``nth_value``."""
    require_same_type([window, window.arguments[0]])
    (compute_values, *compute_numbers), find_frames = map(compile_expression, window.arguments), _compile_frames(window)

    def pick(batch: VectorBatch, layout: Layout) -> Vector:
        values, (starts, ends) = compute_values(batch), find_frames(layout, batch.execution.context)
        counted = values.valid_mask() if window.ignores_nulls else None
        numbers: np.ndarray | int | None = None if window.function == "last_value" else 1
        for compute in compute_numbers:
            given = compute(batch)
            numbers = np.where(given.valid_mask(), given.values, 0)
        return values.take_or_null(*pick_positions(numbers, starts, ends, counted))

    return pick


# --- frames ----------------------------------------------------------------------------------------------------------


def _compile_frames(window: Window) -> _FindFrames:
    frame = window.frame or _DEFAULT_FRAME
    first, last = _compile_offset(frame.start, window), _compile_offset(frame.end, window)

    def find_frames(layout: Layout, context: StatementContext) -> tuple[np.ndarray, np.ndarray]:
        before, after, runs = first(context), last(context), layout.partitions
        if before is not None and after is not None and before > after:
            raise NeedsEngine
        starts = runs.starts if before is None else _find_bounds(layout, frame.unit, before, is_end=False)
        ends = runs.ends if after is None else _find_bounds(layout, frame.unit, after, is_end=True)
        starts = np.clip(starts, runs.starts, runs.ends)
        return starts, np.clip(ends, starts, runs.ends)

    return find_frames


def _compile_offset(bound: FrameBound, window: Window) -> Callable[[StatementContext], int | None]:
    """Compile a bound into its distance from the current row, which is negative before it and None if unbounded."""
    if bound.offset is None:
        distance = 0 if bound.kind == "current_row" else None
        return lambda _: distance
    assert window.frame is not None
    is_range, key = window.frame.unit == "range", window.order_by[0].expression.type if window.order_by else BOOLEAN
    is_interval = is_range and key.is_timestamp and bound.offset.type.kind == TypeKind.INTERVAL
    if not is_interval and (not bound.offset.type.is_integer or (is_range and not key.is_integer)):
        raise NeedsEngine
    constant, sign = compile_constant(bound.offset), -1 if bound.kind == "preceding" else 1

    def compute(context: StatementContext) -> int:
        value: Any = constant(context)
        if is_interval and value is not None:
            months, days, micros = intervals.unpack(value)
            ticks, rest = divmod(micros, key.unit.micros)
            value = None if months or rest or min(days, ticks) < 0 else days * key.unit.per_day + ticks
        if value is None or not 0 <= value < _DISTANCE_MAX:
            raise NeedsEngine
        return sign * int(value)

    return compute


def _find_bounds(layout: Layout, unit: str, offset: int, *, is_end: bool) -> np.ndarray:
    """Return the first row at this distance from each row, or the row after the last, in any partition."""
    if unit == "rows":
        return layout.positions + (offset + is_end)
    if not offset:
        return layout.peers.ends if is_end else layout.peers.starts
    keys = layout.peers.numbers
    if unit == "range":
        if len(layout.order) != 1:
            raise NeedsEngine  # A key is NULL.
        low, high = int(layout.order[0].min()), int(layout.order[0].max())
        largest = max(-low, high) + abs(offset)
        if (
            largest >= 2 ** (8 * layout.order[0].itemsize - 1) - 1
            or largest * len(layout.partitions.sizes) >= _DISTANCE_MAX
        ):
            raise NeedsEngine
        # Lift each partition's keys above those of the one before, so that one binary search serves them all.
        keys = layout.partitions.numbers * (high - low + 1) + layout.order[0]
    return np.asarray(keys.searchsorted(keys + offset, "right" if is_end else "left"))


# --- aggregates over frames ------------------------------------------------------------------------------------------


def _compile_frame_aggregate(window: Window) -> _Function:
    """Compile an aggregate over frames that differ within a partition."""
    name, arguments = window.function, window.arguments or (Literal(1, INTEGER),)
    kind, is_running = arguments[0].type.kind, (window.frame or _DEFAULT_FRAME).start.kind == "unbounded_preceding"
    reduce: Callable[..., Vector]
    if name == "count" and kind not in (TypeKind.UNDEFINED, TypeKind.COMPOSITE):
        reduce = lambda vector, starts, ends, *_: Vector(_sum_ranges(vector.valid_mask(), starts, ends))  # noqa: E731
    elif name in ("min", "max", "bool_and", "bool_or") and kind in NATIVE_ORDER:
        require_same_type([window, arguments[0]])
        reduce = partial(_find_frame_extremes, np.maximum if name in ("max", "bool_or") else np.minimum)
    elif name in ("sum", "avg") and kind in INTEGER_KINDS:
        reduce = partial(_sum_integer_frames, is_average=name == "avg")
    elif name in ("sum", "avg") and kind in FLOAT_KINDS and is_running:
        reduce = partial(_sum_running_floats, DTYPES[window.type.kind], is_average=name == "avg")
    elif name in FLOAT_AGGREGATES and len(arguments) == 1 and kind in INTEGER_KINDS | FLOAT_KINDS and not is_running:
        reduce = partial(_aggregate_moving_floats, name, DTYPES[window.type.kind])
    else:
        raise NeedsEngine
    compute, find_frames = compile_for_some_rows(arguments[0]), _compile_frames(window)
    test = compile_condition(window.filter or Literal(True, BOOLEAN))

    def aggregate(batch: VectorBatch, layout: Layout) -> Vector:
        mask = test(batch)
        return reduce(
            compute(batch, mask).only_where(mask), *find_frames(layout, batch.execution.context), layout, batch
        )

    return aggregate


def _sum_ranges(numbers: np.ndarray, starts: np.ndarray, ends: np.ndarray) -> np.ndarray:
    """Return the sum of the integers or booleans in each frame."""
    before: np.ndarray = np.zeros(len(numbers) + 1, np.int64)
    numbers.cumsum(out=before[1:])
    sums: np.ndarray = before.take(ends) - before.take(starts)
    return sums


def _find_frame_extremes(merge: np.ufunc, vector: Vector, starts: np.ndarray, ends: np.ndarray, *_: object) -> Vector:
    if has_negative_zero(vector):
        raise NeedsEngine
    codes, is_valid = encode_key(vector), vector.valid_mask()
    neutral = -1 if merge is np.maximum else len(codes.values.values)
    (found,) = fold_frames(np.where(is_valid, codes.numbers, neutral)[None], merge, neutral, starts, ends, lambda: None)
    return codes.values.take_or_null(found, found != neutral)


def _sum_integer_frames(vector: Vector, starts: np.ndarray, ends: np.ndarray, *_: object, is_average: bool) -> Vector:
    numbers, counts = np.where(vector.valid_mask(), vector.values, 0), _sum_ranges(vector.valid_mask(), starts, ends)
    if bound_sum(numbers) >= (EXACT_SUM_MAX if is_average else 2**63):
        raise NeedsEngine
    sums = _sum_ranges(numbers, starts, ends)
    return Vector(sums / counts if is_average else sums, counts > 0)


def _sum_running_floats(
    dtype: np.dtype,
    vector: Vector,
    starts: np.ndarray,
    ends: np.ndarray,
    layout: Layout,
    batch: VectorBatch,
    *,
    is_average: bool,
) -> Vector:
    """Return sums or averages from the start of each partition, added from left to right."""
    if has_negative_zero(vector):
        raise NeedsEngine
    sums, runs = np.where(vector.valid_mask(), vector.values, 0).astype(np.float64), layout.partitions
    batch.execution.spend_in_python(len(runs.firsts))
    for first, size in zip(runs.firsts.tolist(), runs.sizes.tolist(), strict=True):
        part = sums[first : first + size]
        part.cumsum(out=part)
    found, counts = sums.take(ends - 1), _sum_ranges(vector.valid_mask(), starts, ends)
    return Vector((found / counts if is_average else found).astype(dtype), counts > 0)


def _aggregate_moving_floats(
    name: str, dtype: np.dtype, vector: Vector, starts: np.ndarray, ends: np.ndarray, *_: object
) -> Vector:
    if name in DISPERSIONS and vector.values.dtype == np.int64:
        numbers = to_array(vector, pa.int64())
    else:
        numbers = to_array(Vector(vector.values.astype(np.float64), vector.is_valid), pa.float64())
    found = from_array(aggregate_frames(name, [numbers], starts, ends, lambda: None))
    return Vector(found.values.astype(dtype), found.is_valid)
