"""Evaluates PromQL's aggregations, at once or in parts that are merged.

For ``avg by (job) (up)``, ``partial`` reduces some of the series to a *state* with a sum and a count for each job.
``combine`` merges such states, and ``finalize`` divides. ``aggregate`` does it all for a single vector.

A state is an ordinary vector with a row for each group. Each quantity that it keeps is a *plane* of one column for each
step (evaluation time), and the planes lie side by side:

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

from cratepy import limits
from cratepy.errors import UnsupportedFeature
from cratepy.functions.promql import histograms, ranking, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import (
    Floats,
    Indexes,
    Mask,
    chunks,
    expand_runs,
    owners_of,
    padded_groups,
    to_offsets,
)
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.labels import METRIC_LABELS, Labels
from cratepy.functions.promql.series import Context, Scalar, Vector
from cratepy.functions.promql.sums import SHRINK, exact_sums
from cratepy.support.records import dataclass

_PLANES: Final = {"sum": 2, "avg": 4, "stddev": 4, "stdvar": 4, "min": 1, "max": 1, "count": 1, "group": 1}
MERGEABLE: Final = frozenset({*_PLANES, "topk", "bottomk", "count_values"})
AGGREGATIONS: Final = MERGEABLE | {"quantile"}
#: A part of a large group has at least this many rows.
_PART_ROWS_MIN: Final = 64

type Parameter = Scalar | str | None


@dataclass(frozen=True, slots=True)
class Grouping:
    """The clause ``by (names)`` or ``without (names)``."""

    names: tuple[str, ...] = ()
    is_without: bool = False

    def of(self, labels: Labels) -> Labels:
        """Return the labels that define each series' group."""
        if self.is_without:
            return label_sets.drop(labels, {*METRIC_LABELS, *self.names})
        return label_sets.keep(labels, self.names)


def aggregate(name: str, vector: Vector, grouping: Grouping, context: Context, parameter: Parameter = None) -> Vector:
    """Aggregate a whole vector. Raises PromqlEvaluationError for a bad parameter, and UnsupportedFeature."""
    if name == "quantile":
        assert isinstance(parameter, np.ndarray)
        _note_histograms(name, vector, context)
        return ranking.quantile(vector, grouping.of(vector.labels), parameter, context)
    return finalize(name, partial(name, vector, grouping, context, parameter), context)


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
    return finalize(name, combine(name, states, grouping, context, parameter), context)


def _note_histograms(name: str, vector: Vector, context: Context) -> None:
    ignores = name not in ("sum", "avg", "count", "group", "count_values")
    if ignores and vector.histograms is not None and (vector.histograms.slots >= 0).any():
        context.inform(f"ignored histogram in {name} aggregation")


def _reduce(name: str, vector: Vector, keys: Labels, context: Context, *, is_state: bool) -> Vector:
    """Return the state of each group, from values or from states."""
    ids, firsts = label_sets.group(keys)
    width, in_width = _PLANES[name], _PLANES[name] if is_state else 1
    step_count = vector.step_count // in_width
    if not len(ids) or not step_count:
        return series.empty_vector(width * step_count)
    context.reserve(len(firsts) * width * step_count * series.CELL_BYTES)
    planes = vector.values.reshape(len(ids), in_width, step_count)
    present = (vector.occupied if name in ("count", "group") else vector.present)[:, :step_count]
    with np.errstate(all="ignore"):
        values, has_value = _reduce_floats(name, planes, present, ids, context, is_state=is_state)
        is_found, cells = np.repeat(has_value[:, None, :], width, axis=1), None
        if name in ("sum", "avg") and (vector.histograms is not None or is_state):
            cells = _add_histograms(vector, ids, values, is_found, context, is_state=is_state)
    shape = (len(firsts), width * step_count)
    return Vector(label_sets.take(keys, firsts), values.reshape(shape), is_found.reshape(shape), cells)


def _reduce_floats(
    name: str, planes: Floats, present: Mask, ids: Indexes, context: Context, *, is_state: bool
) -> tuple[Floats, Mask]:
    """Reduce rows × planes × steps to groups × planes × steps, and return at which steps each group has a value."""
    sizes, step_count = np.bincount(ids), present.shape[1]
    if sizes.max() > (size := max(_PART_ROWS_MIN, limits.PROMQL_CHUNK_CELLS // step_count)):
        # Large groups are reduced in parts, because arrays with few steps in a row are slow.
        part_counts = -(-sizes // size)
        part_ids: np.ndarray = np.empty(len(ids), np.int64)
        positions = expand_runs(to_offsets(part_counts)[:-1] * size, sizes)
        part_ids[np.argsort(ids, kind="stable")] = positions // size
        states, has_state = _reduce_floats(name, planes, present, part_ids, context, is_state=is_state)
        return _reduce_floats(name, states, has_state, owners_of(part_counts), context, is_state=True)
    values, is_found = np.empty((len(sizes), _PLANES[name], step_count)), np.empty((len(sizes), step_count), np.bool_)
    for groups, rows, steps in padded_groups(ids, step_count=step_count):
        context.check()
        has_value = present[rows, steps]
        has_value[rows < 0] = False
        given = [planes[rows, plane, steps] for plane in range(planes.shape[1])]
        for plane_values in given:
            np.copyto(plane_values, np.nan if name in ("min", "max") else 0, where=~has_value)
        for plane, result in enumerate(_compute_planes(name, given, has_value, is_state=is_state)):
            values[groups, plane, steps] = result
        is_found[groups, steps] = has_value.any(axis=1)
    return values, is_found


def _compute_planes(name: str, given: list[Floats], has_value: Mask, *, is_state: bool) -> tuple[Floats | float, ...]:
    """Reduce planes of groups × rows × steps along their rows."""
    match name:
        case "sum":
            return _add_exactly(*given)
        case "avg":
            total, error = _add_exactly(*given[:2])
            shrunk = total * SHRINK
            if not np.isfinite(total).all():
                shrunk = _add_exactly(given[3] if is_state else given[0] * SHRINK)[0]
            return total, error, (given[2] if is_state else has_value).sum(axis=1), shrunk
        case "min" | "max":
            return ((np.fmin if name == "min" else np.fmax).reduce(given[0], axis=1),)
        case "count":
            return ((given[0] if is_state else has_value).sum(axis=1),)
        case "group":
            return (1.0,)
        case _:
            # Deviations are taken from one of the values, so that equal values have a variance of exactly 0.
            weights, anchors, shifts, squares = given if is_state else (has_value * 1.0, given[0], 0.0, 0.0)
            anchor = np.fmax.reduce(np.where(has_value, anchors, np.nan), axis=1)
            gaps = np.where(has_value, (anchors - anchor[:, None]) + shifts, 0)
            count = weights.sum(axis=1)
            shift = (gaps * weights).sum(axis=1) / count
            gaps = np.where(has_value, gaps - shift[:, None], 0)
            return count, anchor, shift, (squares + weights * gaps * gaps).sum(axis=1)


def _add_exactly(*planes: Floats) -> tuple[Floats, Floats]:
    """Return the sums of all planes together, and their rounding errors."""
    terms = planes[0] if len(planes) == 1 else np.concatenate(planes, axis=1)
    return exact_sums(terms, lambda whole: whole.sum(axis=1), terms_max=terms.shape[1])


def _add_histograms(
    vector: Vector, ids: Indexes, values: Floats, is_found: Mask, context: Context, *, is_state: bool
) -> HistogramCells | None:
    """Return the sums of the histograms of each group, and write their counts and conflicts into the planes."""
    # A group is "spoiled" at a step if its values cannot be added. The module's docstring says how a state marks that.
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


def finalize(name: str, state: Vector, context: Context) -> Vector:
    """Return the result for a single state."""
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
