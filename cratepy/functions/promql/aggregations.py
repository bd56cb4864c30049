"""Evaluates PromQL's aggregations, at once or in parts that are merged.

The state of a part is an ordinary vector with a row for each group. Its columns are one or more planes, each with a
value for every step:

========================  ==============================================================================
sum                       the sum, and what rounding has cut off it
avg                       the same, then the count, and the sum of the values times ``sums.SHRINK``
stddev, stdvar            the count, one of the values, the mean minus that value, the squared deviations
the others                the result for the part
========================  ==============================================================================

A sum of histograms is in the first plane. A float in the second plane with nothing in the first marks a group that has
no result, because it mixes floats and histograms, or histograms that cannot be added. Nodes of different versions
exchange these states.
"""

from __future__ import annotations

from typing import Final

import numpy as np

from cratepy.errors import UnsupportedFeature
from cratepy.functions.promql import histograms, ranking, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, chunks
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.labels import NAME, Labels
from cratepy.functions.promql.series import Context, Scalar, Vector
from cratepy.functions.promql.sums import SHRINK, exact_sums
from cratepy.records import dataclass

_PLANES: Final = {"sum": 2, "avg": 4, "stddev": 4, "stdvar": 4, "min": 1, "max": 1, "count": 1, "group": 1}
MERGEABLE: Final = frozenset({*_PLANES, "topk", "bottomk", "count_values"})
AGGREGATIONS: Final = MERGEABLE | {"quantile"}
#: Fewer steps in a chunk would read only a part of each line of the processor's cache.
_STEPS_MIN: Final = 8

Parameter = Scalar | str | None


@dataclass(frozen=True, slots=True)
class Grouping:
    """The clause ``by (names)`` or ``without (names)``."""

    names: tuple[str, ...] = ()
    is_without: bool = False

    def of(self, labels: Labels) -> Labels:
        """Return the labels that define each series' group."""
        return label_sets.drop(labels, {NAME, *self.names}) if self.is_without else label_sets.keep(labels, self.names)


def aggregate(name: str, vector: Vector, grouping: Grouping, context: Context, parameter: Parameter = None) -> Vector:
    """Aggregate a whole vector. Raises PromqlEvaluationError for a bad parameter, and UnsupportedFeature."""
    if name == "quantile":
        assert isinstance(parameter, np.ndarray)
        _note_histograms(name, vector, context)
        return ranking.quantile(vector, grouping.of(vector.labels), parameter, context)
    return _finalize(name, partial(name, vector, grouping, context, parameter), context)


def state_width(name: str) -> int:
    """Return the number of columns that a state has for each step."""
    return _PLANES.get(name, 1)


def partial(name: str, vector: Vector, grouping: Grouping, context: Context, parameter: Parameter = None) -> Vector:
    """Return the state for some of the series."""
    if name not in MERGEABLE:
        raise UnsupportedFeature(f"The PromQL aggregation {name} is not supported")
    _note_histograms(name, vector, context)
    if name in ("topk", "bottomk"):
        assert isinstance(parameter, np.ndarray)
        return ranking.top(vector, grouping.of, parameter, context, is_descending=name == "topk")
    if name == "count_values":
        assert isinstance(parameter, str)
        by_value = grouping if grouping.is_without else Grouping((*grouping.names, parameter))
        return ranking.count_values(vector, parameter, by_value.of, context)
    return _reduce(name, vector, grouping.of(vector.labels), context, is_state=False)


def combine(name: str, states: Vector, grouping: Grouping, context: Context, parameter: Parameter = None) -> Vector:
    """Merge states, whose rows are stacked in one vector, into one state."""
    if name in ("topk", "bottomk"):
        return partial(name, series.merge_duplicates(states), grouping, context, parameter)
    return _reduce("count" if name == "count_values" else name, states, states.labels, context, is_state=True)


def finish(name: str, states: Vector, grouping: Grouping, context: Context, parameter: Parameter = None) -> Vector:
    """Merge states, whose rows are stacked in one vector, into the result."""
    return _finalize(name, combine(name, states, grouping, context, parameter), context)


def _note_histograms(name: str, vector: Vector, context: Context) -> None:
    ignores = name not in ("sum", "avg", "count", "group", "count_values")
    if ignores and vector.histograms is not None and (vector.histograms.slots >= 0).any():
        context.inform(f"ignored histogram in {name} aggregation")


class _Groups:
    """Reduces the rows of matrices by group, for a chunk of steps."""

    def __init__(self, ids: Indexes, count: int, step_count: int) -> None:
        self.ids, self.shape = ids, (count, step_count)
        self._cells = None if count == 1 else (ids[:, None] * step_count + np.arange(step_count)).ravel()

    def reduce(self, operation: np.ufunc, values: np.ndarray, initial: float) -> np.ndarray:
        if self._cells is None:
            return np.asarray(operation.reduce(values, axis=0, keepdims=True))
        result = np.full(self.shape, initial, values.dtype)
        operation.at(result.reshape(-1), self._cells, values.ravel())
        return result

    def add(self, values: np.ndarray) -> np.ndarray:
        return self.reduce(np.add, values, 0)

    def add_exactly(self, *planes: Floats) -> tuple[Floats, Floats]:
        """Return the sums of all planes together, and their rounding errors."""
        if len(planes) == 1:
            return exact_sums(planes[0], self.add, terms_max=len(self.ids))
        terms_max = len(planes) * len(self.ids)
        return exact_sums(np.array(planes), lambda integers: self.add(integers.sum(axis=0)), terms_max=terms_max)


def _reduce(name: str, vector: Vector, keys: Labels, context: Context, *, is_state: bool) -> Vector:
    """Return the state of each group, from values or from states."""
    ids, firsts = label_sets.group(keys)
    width, in_width = _PLANES[name], _PLANES[name] if is_state else 1
    step_count = vector.step_count // in_width
    if not len(ids):
        return series.empty_vector(width * step_count)
    planes = vector.values.reshape(len(ids), in_width, step_count)
    present = (vector.occupied if name in ("count", "group") else vector.present).reshape(planes.shape)
    context.reserve(len(firsts) * width * step_count * series.CELL_BYTES)
    values = np.empty((len(firsts), width, step_count))
    is_found = np.empty(values.shape, np.bool_)
    with np.errstate(all="ignore"):
        for blocks in chunks(-(-step_count // _STEPS_MIN), cells_each=len(ids) * _STEPS_MIN):
            context.check()
            steps = slice(blocks.start * _STEPS_MIN, blocks.stop * _STEPS_MIN)
            has_value = np.ascontiguousarray(present[:, 0, steps])
            groups = _Groups(ids, len(firsts), has_value.shape[1])
            counts = groups.add(has_value.astype(np.int64))
            filler = np.nan if name in ("min", "max") else 0
            given = [np.where(has_value, planes[:, plane, steps], filler) for plane in range(in_width)]
            for plane, result in enumerate(_compute_planes(name, groups, given, has_value, counts, is_state=is_state)):
                values[:, plane, steps] = result
            is_found[:, :, steps] = counts[:, None, :] > 0
        cells = None
        if name in ("sum", "avg") and (vector.histograms is not None or is_state):
            cells = _add_histograms(vector, ids, values, is_found, context, is_state=is_state)
    shape = (len(firsts), width * step_count)
    return Vector(label_sets.take(keys, firsts), values.reshape(shape), is_found.reshape(shape), cells)


def _compute_planes(
    name: str, groups: _Groups, given: list[Floats], has_value: Mask, counts: Indexes, *, is_state: bool
) -> tuple[np.ndarray | float, ...]:
    match name:
        case "sum":
            return groups.add_exactly(*given)
        case "avg":
            total, error = groups.add_exactly(*given[:2])
            shrunk = total * SHRINK
            if not np.isfinite(total).all():
                shrunk = groups.add_exactly(given[3] if is_state else given[0] * SHRINK)[0]
            return total, error, groups.add(given[2]) if is_state else counts, shrunk
        case "min" | "max":
            return (groups.reduce(np.fmin if name == "min" else np.fmax, given[0], np.nan),)
        case "count":
            return (groups.add(given[0]) if is_state else counts,)
        case "group":
            return (1.0,)
        case _:
            # Deviations are taken from one of the values, so that equal values have a variance of exactly 0.
            weights, anchors, shifts, squares = given if is_state else (has_value * 1.0, given[0], 0.0, 0.0)
            anchor = groups.reduce(np.fmax, np.where(has_value, anchors, np.nan), np.nan)
            gaps = np.where(has_value, (anchors - anchor[groups.ids]) + shifts, 0)
            count = groups.add(weights)
            shift = groups.add(gaps * weights) / count
            gaps = np.where(has_value, gaps - shift[groups.ids], 0)
            return count, anchor, shift, groups.add(squares + weights * gaps * gaps)


def _add_histograms(
    vector: Vector, ids: Indexes, values: Floats, is_found: Mask, context: Context, *, is_state: bool
) -> HistogramCells | None:
    """Return the sums of the histograms of each group, and write their counts and conflicts into the planes."""
    step_count, is_spoiled = values.shape[2], np.zeros(is_found[:, 0].shape, np.bool_)
    if is_state:
        was_spoiled = vector.present[:, step_count : 2 * step_count] & ~vector.present[:, :step_count]
        rows, steps = was_spoiled.nonzero()
        is_spoiled[ids[rows], steps] = True
    result = None
    if vector.histograms is not None:
        slots, tables, base = np.full(values.shape, -1, np.int64), [], 0
        source = vector.histograms.table
        for some in chunks(step_count, cells_each=len(ids) * (1 + len(source.keys) // max(1, len(source))) // 8):
            context.check()
            rows, steps = (vector.histograms.slots[:, some] >= 0).nonzero()
            steps += some.start
            cells, targets = np.unique(ids[rows] * step_count + steps, return_inverse=True)
            table, is_valid = histograms.add_up(source, vector.histograms.slots[rows, steps], targets=targets)
            groups, at = np.divmod(cells, step_count)
            if not is_valid.all():
                context.warn("vector contains a mix of histograms with exponential and custom buckets schemas")
            if is_found[groups, 0, at].any():
                context.warn("encountered a mix of histograms and floats for aggregation")
            is_spoiled[groups, at] |= ~is_valid | is_found[groups, 0, at]
            slots[groups, 0, at] = base + np.arange(len(table))
            if values.shape[1] > 2:
                weights = vector.values[rows, 2 * step_count + steps] if is_state else None
                values[groups, 2, at], is_found[groups, 2, at] = np.bincount(targets, weights), True
            tables.append(table)
            base += len(table)
        slots[:, 0][is_spoiled] = -1
        result = HistogramCells(slots.reshape(len(values), -1), histograms.concat(tables))
    is_found[:, 0] &= ~is_spoiled
    is_found[:, 1] |= is_spoiled
    return result


def _finalize(name: str, state: Vector, context: Context) -> Vector:
    width = state_width(name)
    if width == 1:
        return series.compact(state)
    context.check()
    step_count = state.step_count // width
    planes = [state.values[:, plane * step_count : (plane + 1) * step_count] for plane in range(width)]
    cells = state.histograms and HistogramCells(state.histograms.slots[:, :step_count], state.histograms.table)
    with np.errstate(all="ignore"):
        if name == "sum":
            values = planes[0].copy()
        elif name == "avg":
            total, _, count, shrunk = planes
            values = np.where(np.isfinite(total), total / count, shrunk / count / SHRINK)
            if cells is not None:
                is_set = cells.slots >= 0
                sums = histograms.take(cells.table, cells.slots[is_set])
                cells = histograms.place(is_set, histograms.scaled(sums, count[is_set], np.divide))
        else:
            values = planes[3] / planes[0] if name == "stdvar" else np.sqrt(planes[3] / planes[0])
    return series.compact(Vector(state.labels, values, state.present[:, :step_count].copy(), cells))
