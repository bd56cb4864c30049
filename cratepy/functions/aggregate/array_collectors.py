"""Computes aggregates for many groups at once with NumPy and Arrow, without a Python object per value.

A collector takes an Arrow list array with the values of each group (including NULLs; a group without rows is a NULL
list) and returns an array with one value per group. Numbers are sorted in place within each group, and duplicates are
found by hashing each value together with its group number.

For example, the collector of ``median`` turns ``[[3, 1, NULL], NULL, [5]]`` into ``[2.0, NULL, 5.0]``. It works on the
flat values ``[3, 1, 5]`` and the *bounds* of the groups, ``[0, 2, 2, 3]``. Start at ``find_array_collector``.

:mod:`cratepy.functions.aggregate.collectors` has the Python reference implementations, which also handle the remaining
cases: arguments that vary by row, and nested values. Both give the same results, except for the order of 0.0 and
-0.0, which compare equal.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.aggregate.collectors import (
    check_fraction,
    check_ordered_set_fractions,
    format_topk_item,
    percentile_fractions,
    topk_limit,
)
from cratepy.functions.aggregate.interval_arrays import interpolate_intervals, to_interval_order
from cratepy.functions.aggregate.moments import DISPERSIONS
from cratepy.functions.aggregate.numeric_ranges import find_numeric_dispersions
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.functions.scalar.comparison_keys import comparison_keys_of_array
from cratepy.functions.time_series.histograms import build_histograms, merge_histograms
from cratepy.functions.time_series.sketches import build_hyperloglogs, build_percentile_sketches, merge_sketches
from cratepy.functions.time_series.summaries import (
    merge_summaries,
    merge_summary_parts,
    summarize_counters,
    summarize_time_weights,
)
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow, to_arrow
from cratepy.types.data_types import CONSTRUCTED_KINDS, DOUBLE, DataType, TypeKind
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.types.registry import ORDERED_AS_TEXT

#: A function from a list array, with one list per group, to an array with one result per group.
ArrayCollector = Callable[[Any], Any]
Types = tuple[DataType, ...]
Constants = tuple[Any, ...]
#: The implementations of ``rollup``, by the type of the elements of its argument.
_MERGERS: Final = {pa.int64(): merge_sketches, pa.float64(): merge_summaries, pa.int32(): merge_histograms}
#: The collectors that take a list array for each argument. They have no implementation in Python.
COLLECTORS_OF_ALL_ARGUMENTS: Final[dict[str, Callable[..., Any]]] = {
    "counter_agg": summarize_counters,
    "time_weight": summarize_time_weights,
    "_merge_summary_parts": merge_summary_parts,
    "histogram": build_histograms,
    "hyperloglog": build_hyperloglogs,
    "percentile_agg": build_percentile_sketches,
    "rollup": lambda lists: _MERGERS[lists.type.value_type.value_type](lists),
}

#: Groups with more values than this are sorted one by one, since the sorting then outweighs the cost of a call.
_PADDED_WIDTH_MAX: Final = 128
_NUMBERS: Final = frozenset(
    {TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT, TypeKind.REAL, TypeKind.DOUBLE}
)
#: The type kinds whose values are equal exactly when their Arrow values are (for floats, their comparison keys).
_HASHED: Final = (
    _NUMBERS
    | {
        TypeKind.BOOLEAN,
        TypeKind.TEXT,
        TypeKind.IP,
        *ORDERED_AS_TEXT,
        *CONSTRUCTED_KINDS,
        TypeKind.NUMERIC,
        TypeKind.DATE,
    }
    | {TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP}
)


def find_array_collector(name: str, types: Types, result: DataType, constants: Constants) -> ArrayCollector | None:
    """Return the vectorized implementation of an aggregate, or None if it must be computed in Python.

    ``constants`` holds the values of the arguments after the first.
    """
    kind = types[0].kind
    match name:
        case "array_agg":
            return _null_lists_to_empty
        case "percentile" | "median" if kind in _NUMBERS:
            return lambda lists: _pick_percentiles(sort_groups(lists), name, result, *constants[:1])
        case "percentile" | "median" if pa.types.is_decimal(arrow_type(types[0])):
            return lambda lists: _pick_percentiles(sort_groups(_to_doubles(lists)), name, result, *constants[:1])
        case "percentile_cont" | "percentile_disc" if kind in NATIVE_ORDER or kind == TypeKind.INTERVAL:
            return lambda lists: _pick_percentiles(sort_groups(lists), name, result, *constants)
        case "mode" if kind in NATIVE_ORDER:
            return partial(_find_modes, *constants)
        case "collect_set" if kind in _HASHED:
            return _make_collect_set(result)
        case "_merge_sets" if result.element is not None and result.element.kind in _HASHED:
            return _make_merge_sets(result)
        case "topk" if kind in _HASHED:
            return _make_topk(types[0], result, constants)
        case _ if name in DISPERSIONS and kind == TypeKind.NUMERIC:
            return partial(find_numeric_dispersions, name, types[0], result)
        case "string_agg":
            return lambda lists: join_string_lists(lists, constants[0])
    return None


# --- groups ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Groups:
    """The non-NULL values of all groups, concatenated. ``bounds`` holds the offset of each group and the end offset."""

    values: Any
    bounds: Any

    @property
    def count(self) -> int:
        """Return the number of groups."""
        return len(self.bounds) - 1

    @property
    def sizes(self) -> Any:
        """Return the number of values in each group, as a NumPy array."""
        return np.diff(self.bounds)


def _list_offsets(lists: Any) -> Any:
    """Return the offsets of the lists of a list array, starting at 0 and counting a NULL list as empty."""
    if len(lists) and not lists.null_count:
        offsets = view_numbers(lists.offsets)
        return np.subtract(offsets, offsets[0], dtype=np.int64)
    lengths = pc.fill_null(pc.list_value_length(lists), 0).to_numpy(zero_copy_only=False)
    return np.concatenate(([0], np.cumsum(lengths, dtype=np.int64)))


def _non_null_groups(lists: Any) -> _Groups:
    """Flatten a list array into its groups' values, dropping NULLs."""
    values, bounds = _without_views(lists.flatten()), _list_offsets(lists)
    if values.null_count:
        valid = values.is_valid().to_numpy(zero_copy_only=False)
        bounds = np.concatenate(([0], np.cumsum(valid, dtype=np.int64)))[bounds]
        values = values.drop_null()
    return _Groups(values, bounds)


def _without_views(values: Any) -> Any:
    """Cast a ``string_view`` array to ``large_string``, because Arrow cannot filter or take views.

    Keep other arrays.
    """
    return values.cast(pa.large_string()) if pa.types.is_string_view(values.type) else values


def _null_lists_to_empty(lists: Any) -> Any:
    """Replace NULL lists by empty lists, because array_agg of no rows is an empty array."""
    if not lists.null_count:
        return lists
    return pa.ListArray.from_arrays(_list_offsets(lists).astype(np.int32), lists.flatten(), type=lists.type)


# --- numbers in order ------------------------------------------------------------------------------------------------


def _sort_groups(groups: _Groups) -> Any:
    """Return a NumPy array of the values with each group sorted in ascending order, NaN last."""
    values, sizes = np.array(to_numbers(groups.values)), groups.sizes
    if 0 < (width := int(sizes.max(initial=0))) <= _PADDED_WIDTH_MAX and width * groups.count <= 2 * len(values):
        # Groups of similar sizes are sorted in one call, as the rows of a table that is padded with the greatest value.
        table = np.full(
            (groups.count, width), np.nan if values.dtype.kind == "f" else np.iinfo(values.dtype).max, values.dtype
        )
        is_used = np.arange(width) < sizes[:, None]
        table[is_used] = values
        table.sort(axis=1)
        return table[is_used]
    for start, end in itertools.pairwise(groups.bounds.tolist()):
        if end - start > 1:
            values[start:end].sort()
    return values


@dataclass(frozen=True, slots=True)
class SortedGroups(_Groups):
    """Groups whose values ascend. A value may stand for several, all of which count in ``bounds``."""

    #: For each value, the number of values up to the last one that it stands for. None if each stands for one.
    run_ends: Any = None

    def find(self, positions: Any) -> Any:
        """Return the indexes of the values that stand for those at these positions."""
        return positions if self.run_ends is None else self.run_ends.searchsorted(positions, "right")


def sort_groups(lists: Any) -> SortedGroups:
    """Return the values of each list in ascending order, without NULLs and with NaN last."""
    groups = _non_null_groups(lists)
    return SortedGroups(_sort_values(groups), groups.bounds)


def merge_percentiles(result: DataType, values: Any, weights: Any, *constants: Any) -> Any:
    """Compute a percentile from several lists of numbers for each group, and their lists of weights.

    A list whose weights are NULL has each value once. ``constants`` repeat the function's name, its fraction and its
    direction for each list.
    """
    parts, part_weights = values.flatten(), weights.flatten()
    if not len(parts):
        return pa.nulls(len(values), arrow_type(result))
    groups = _non_null_groups(parts)
    counts: np.ndarray = np.ones(len(groups.values), np.int64)
    counts[to_mask(part_weights.is_valid()).repeat(groups.sizes)] = to_numbers(part_weights.flatten())
    bounds = groups.bounds[_list_offsets(values)]
    order = np.lexsort((to_numbers(groups.values), np.arange(len(values)).repeat(np.diff(bounds))))
    run_ends = counts[order].cumsum()
    merged = SortedGroups(groups.values.take(order), np.append(0, run_ends)[bounds], run_ends)
    name, wanted, is_descending = (repeated.flatten()[0].as_py() for repeated in constants)
    return _pick_percentiles(merged, name, result, wanted, is_descending)


def _pick_percentiles(
    groups: SortedGroups, name: str, result: DataType, wanted: Any = None, is_descending: bool = False
) -> Any:
    """Compute one of the four kinds of percentiles. ``wanted`` is one fraction or a list of fractions."""
    if name == "median":
        return _median(groups)
    if name == "percentile":
        return _percentile(wanted, result, groups)
    return _find_percentiles(wanted, is_descending, result, groups, is_continuous=name == "percentile_cont")


def _percentile(wanted: Any, result: DataType, groups: SortedGroups) -> Any:
    """Compute CrateDB's ``percentile``, which does not interpolate."""
    is_empty = groups.sizes == 0
    if is_empty.all():
        return pa.nulls(groups.count, arrow_type(result))
    fractions = percentile_fractions(wanted)
    for fraction in fractions:
        check_fraction(fraction)
    ordered, starts, sizes = to_numbers(groups.values), groups.bounds[:-1], groups.sizes
    # Positions of empty groups lie anywhere in the values; they are masked below.
    places = [np.minimum((fraction * sizes).astype(np.int64), sizes - 1) for fraction in fractions]
    picked = [ordered.take(groups.find(starts + place), mode="clip").astype(np.float64) for place in places]
    if result.kind != TypeKind.ARRAY:
        return from_numpy(picked[0], pa.float64(), ~is_empty)
    rows = np.stack(picked, axis=1)[~is_empty].ravel()
    ends = np.concatenate(([0], np.cumsum(np.where(is_empty, 0, len(fractions)))))
    return pa.ListArray.from_arrays(pa.array(ends, pa.int32()), pa.array(rows), mask=pa.array(is_empty))


def _to_doubles(lists: Any) -> Any:
    """Convert lists of decimals to the nearest doubles. Arrow's cast can miss those, unlike its parser."""
    groups = _non_null_groups(lists)
    texts = groups.values.cast(pa.large_string())
    return pa.ListArray.from_arrays(pa.array(groups.bounds, pa.int32()), texts.cast(pa.float64()))


def _median(groups: SortedGroups) -> Any:
    """Return the median of each group of numbers, or NULL for a group without values."""
    sizes, starts = groups.sizes, groups.bounds[:-1]
    filled = np.flatnonzero(sizes)
    ordered, is_odd = to_numbers(groups.values), sizes[filled] % 2 == 1
    middles = starts[filled] + sizes[filled] // 2
    low, high = groups.find(middles - ~is_odd), groups.find(middles)
    found = np.zeros(groups.count)
    if ordered.dtype.kind == "f":
        with np.errstate(over="ignore", invalid="ignore"):
            middle = (ordered[low].astype(np.float64) + ordered[high].astype(np.float64)) / 2
        # Use a single middle value directly: doubling the largest float would overflow.
        found[filled] = np.where(is_odd, ordered[high], middle)
    elif not len(ordered) or max(-int(ordered.min()), int(ordered.max())) < 2**62:
        found[filled] = (ordered[low].astype(np.int64) + ordered[high]) / 2
    else:
        pairs = zip(ordered[low].tolist(), ordered[high].tolist(), strict=True)
        found[filled] = [(left + right) / 2 for left, right in pairs]
    return from_numpy(found, pa.float64(), sizes > 0)


def _sort_values(groups: _Groups) -> Any:
    """Return an Arrow array of the values with each group sorted in ascending order, NaN last."""
    kind = groups.values.type
    if pa.types.is_timestamp(kind):
        return pa.array(_sort_groups(_Groups(groups.values.view(pa.int64()), groups.bounds))).view(kind)
    if pa.types.is_integer(kind) or pa.types.is_floating(kind):
        return from_numpy(_sort_groups(groups), kind)
    if not len(groups.values):
        return groups.values
    keys = to_interval_order(groups.values) if pa.types.is_interval(kind) else [groups.values]
    rows = pa.table({str(n): key for n, key in enumerate((np.arange(groups.count).repeat(groups.sizes), *keys))})
    return groups.values.take(pc.sort_indices(rows, [(name, "ascending") for name in rows.column_names]))


def _find_percentiles(
    wanted: Any, is_descending: bool, result: DataType, groups: SortedGroups, *, is_continuous: bool
) -> Any:
    """Compute ``percentile_cont`` or ``percentile_disc`` of each list. ``wanted`` is a fraction or a list of them."""
    fractions = np.array(check_ordered_set_fractions(wanted), np.float64)
    ordered, is_filled = groups.values, groups.sizes > 0
    # These arrays have a row for each group that has values, and a column for each fraction. NULL has become NaN.
    starts, sizes = groups.bounds[:-1][is_filled, None], groups.sizes[is_filled, None]
    is_null, fractions = np.tile(np.isnan(fractions), len(sizes)), np.nan_to_num(fractions)

    def locate(ranks: Any) -> Any:
        return groups.find((starts + (sizes - 1 - ranks if is_descending else ranks).astype(np.int64)).ravel())

    if is_continuous and pa.types.is_interval(ordered.type):
        ranks = fractions * (sizes - 1)
        low, high = (ordered.take(pa.array(locate(near(ranks)), mask=is_null)) for near in (np.floor, np.ceil))
        found = interpolate_intervals(low, high, ranks.ravel() % 1)
    elif is_continuous:
        ranks = fractions * (sizes - 1)
        numbers, shares = to_numbers(ordered), ranks.ravel() % 1
        low, high = numbers.take(locate(np.floor(ranks))), numbers.take(locate(np.ceil(ranks)))
        with np.errstate(all="ignore"):
            found = from_numpy(np.where(shares == 0, low, low + shares * (high - low)), pa.float64(), ~is_null)
    else:
        found = ordered.take(from_numpy(locate(np.maximum(np.ceil(fractions * sizes) - 1, 0)), pa.int64(), ~is_null))
    if not isinstance(wanted, list):
        return (
            _spread_over_groups(found, is_filled) if wanted is not None else pa.nulls(groups.count, arrow_type(result))
        )
    offsets = pa.array(np.append(0, (is_filled * len(fractions)).cumsum()), pa.int32())
    return pa.ListArray.from_arrays(offsets, found, mask=pa.array(~is_filled))


def _find_modes(is_descending: bool, lists: Any) -> Any:
    """Return the most frequent value of each list, and the first in the given order if there are several."""
    groups = _non_null_groups(lists)
    ordered, is_filled = _sort_values(groups), groups.sizes > 0
    if not len(ordered):
        return pa.nulls(groups.count, ordered.type)
    keys = _to_hashable(ordered)
    starts_run: np.ndarray = np.append(True, to_mask(pc.not_equal(keys[1:], keys[:-1])))
    starts_run[groups.bounds[:-1][is_filled]] = True
    runs = np.flatnonzero(starts_run)
    # A run is a stretch of equal values. Its score encodes its length and, to break ties, its position, so that one
    # maximum per group finds the winner and the remainder tells which run it is.
    places = np.arange(len(runs))
    scores = np.diff(runs, append=len(ordered)) * len(runs) + (places if is_descending else places[::-1])
    best = np.maximum.reduceat(scores, runs.searchsorted(groups.bounds[:-1][is_filled])) % len(runs)
    return _spread_over_groups(ordered.take(runs[best if is_descending else len(runs) - 1 - best]), is_filled)


def _spread_over_groups(values: Any, is_filled: Any) -> Any:
    """Return a value for each group, given those of the groups that ``is_filled`` marks. The others get NULL."""
    return values if is_filled.all() else values.take(pa.array(is_filled.cumsum() - 1, mask=~is_filled))


# --- equal values ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Distinct:
    """The distinct values of each group in order of first appearance, with their group numbers and counts."""

    groups: Any
    values: Any
    counts: Any


def _count_distinct(groups: _Groups) -> _Distinct:
    """Find the distinct values of each group and count them."""
    encoded = _to_hashable(groups.values).dictionary_encode()
    codes, known = encoded.indices.to_numpy(zero_copy_only=False), max(len(encoded.dictionary), 1)
    if groups.count == 1:
        codes_found: Any = np.arange(len(encoded.dictionary))
        numbers: Any = np.zeros_like(codes_found)
        counts = np.bincount(codes, minlength=len(codes_found))
    else:
        # One integer encodes both the group and the value, so a single pass counts the values of all groups.
        both = np.repeat(np.arange(groups.count, dtype=np.int64) * known, groups.sizes) + codes
        found = pc.value_counts(pa.array(both))
        numbers, codes_found = np.divmod(found.field(0).to_numpy(), known)
        counts = found.field(1).to_numpy()
    values = encoded.dictionary.take(pa.array(codes_found, pa.int64()))
    if pa.types.is_floating(groups.values.type):
        values = _restore_zeros(values.view(groups.values.type), numbers, groups)
    return _Distinct(numbers, values, counts)


def count_distinct_values(lists: Any) -> Any:
    """Return the number of distinct values in each list of comparison keys, without NULL."""
    groups = _non_null_groups(lists)
    encoded = _to_hashable(groups.values).dictionary_encode()
    numbers = np.arange(groups.count).repeat(groups.sizes)
    pairs = np.sort(numbers * len(encoded.dictionary) + to_numbers(encoded.indices))
    return pa.array(np.bincount(numbers[np.diff(pairs, prepend=-1) != 0], minlength=groups.count))


def _to_hashable(values: Any) -> Any:
    """Return floats as the bits of their comparison keys, and other values as they are."""
    if not pa.types.is_floating(values.type):
        return values
    return comparison_keys_of_array(values, DOUBLE).view(pa.int64() if values.type == pa.float64() else pa.int32())


def _first_zeros(values: Any, bounds: Any) -> tuple[Any, Any, Any]:
    """Return the positions of all zeros, the groups that have a zero, and the position of the first zero of each."""
    zeros = np.flatnonzero(values.to_numpy(zero_copy_only=False) == 0)
    numbers, firsts = np.unique(np.searchsorted(bounds, zeros, side="right") - 1, return_index=True)
    return zeros, numbers, zeros[firsts]


def _restore_zeros(keys: Any, group_numbers: Any, groups: _Groups) -> Any:
    """Replace the key 0.0 by the first zero of its group, which may be -0.0."""
    _, numbers, positions = _first_zeros(groups.values, groups.bounds)
    values = np.array(keys.to_numpy())
    is_zero = values == 0
    values[is_zero] = groups.values.to_numpy()[positions[np.searchsorted(numbers, group_numbers[is_zero])]]
    return pa.array(values)


def drop_repeated_zeros(lists: Any) -> Any:
    """Keep only the first of 0.0 and -0.0 in each list of floats. The engine's DISTINCT treats them as different."""
    values, bounds = lists.flatten(), _list_offsets(lists)
    zeros, _, firsts = _first_zeros(values, bounds)
    repeated = np.setdiff1d(zeros, firsts)
    if not len(repeated):
        return lists
    offsets = pa.array(bounds - np.searchsorted(repeated, bounds), pa.int32())
    return pa.ListArray.from_arrays(offsets, values.take(np.delete(np.arange(len(values)), repeated)), type=lists.type)


def _make_collect_set(result: DataType) -> ArrayCollector:
    """Return a collector that reduces each group to a list of its distinct non-NULL values."""
    wanted = arrow_type(result)

    def collect_set(lists: Any) -> Any:
        groups = _non_null_groups(lists)
        found = _count_distinct(groups)
        ends = np.concatenate(([0], np.cumsum(np.bincount(found.groups, minlength=groups.count))))
        values = found.values.cast(wanted.value_type)
        return pa.ListArray.from_arrays(pa.array(ends, pa.int32()), values, type=wanted)

    return collect_set


def _make_merge_sets(result: DataType) -> ArrayCollector:
    """Return the collector that unites the partial ``collect_set`` results of each group, given as lists of lists."""
    collect = _make_collect_set(result)

    def merge_sets(lists: Any) -> Any:
        sets = lists.flatten()
        bounds = _list_offsets(sets)[_list_offsets(lists)]
        return collect(pa.ListArray.from_arrays(pa.array(bounds, pa.int32()), sets.flatten()))

    return merge_sets


def _make_topk(item: DataType, result: DataType, constants: Constants) -> ArrayCollector:
    """Return the collector for ``topk``, which reports the most frequent values of each group."""

    def topk(lists: Any) -> Any:
        limit = topk_limit(*constants)
        groups = _non_null_groups(lists)
        found = _count_distinct(groups)
        # Sort by group, then by descending frequency, then by first appearance.
        order = np.argsort(-found.counts, kind="stable")
        order = order[np.argsort(found.groups[order], kind="stable")]
        starts: Any = np.searchsorted(found.groups[order], np.arange(groups.count))
        rank = np.arange(len(order)) - starts[found.groups[order]]
        kept = order[rank < limit]
        items = from_arrow(found.values.take(pa.array(kept)), item)
        answers: list[dict[str, Any]] = [{} for _ in range(groups.count)]
        for number, value, count in zip(found.groups[kept].tolist(), items, found.counts[kept].tolist(), strict=True):
            answer = answers[number] or answers[number].setdefault("maximum_error", 0) or answers[number]
            answer.setdefault("frequencies", []).append(
                {"item": format_topk_item(value, item), "estimate": count, "lower_bound": count, "upper_bound": count}
            )
        return to_arrow(answers, result)

    return topk


# --- texts -----------------------------------------------------------------------------------------------------------


def join_string_lists(lists: Any, separator: str | None) -> Any:
    """Join the non-NULL strings of each list with the separator, or with nothing if that is None.

    A list without non-NULL strings gives NULL.
    """
    groups = _non_null_groups(lists)
    if not len(groups.values):
        return pa.nulls(groups.count, pa.string_view())
    is_first: Any = np.zeros(len(groups.values), np.bool_)
    is_first[groups.bounds[:-1][groups.sizes > 0]] = True
    before = pc.if_else(
        pa.array(is_first), pa.scalar("", pa.large_string()), pa.scalar(separator or "", pa.large_string())
    )
    pieces = pc.binary_join_element_wise(before, groups.values, pa.scalar("", pa.large_string()))
    # The pieces are contiguous in the data buffer, so a group's string is the bytes between its offsets.
    _, ends, data = pieces.buffers()
    places = np.frombuffer(ends, np.int64)[pieces.offset :][groups.bounds]
    validity = pa.array(groups.sizes > 0).buffers()[1]
    texts = pa.Array.from_buffers(pa.large_string(), groups.count, [validity, pa.py_buffer(places), data])
    return texts.cast(pa.string_view())
