"""Implements ``counter_agg`` and ``time_weight``, which summarize readings in time order, and merges their summaries.

A counter that reads 10, 15 and 3 was reset once, so its summary has a ``delta`` of 5 + 3 = 8. Building and merging both
end in ``_join``, which combines consecutive summaries, called *pieces*.

A summary is an array of doubles with the elements of :class:`Field`. Tables store summaries, so elements are only ever
appended. A counter's summary from before they could be merged ends after ``NUM_ELEMENTS``.

A summary keeps its first and last reading, which gives the step from one summary to the next. Summaries of separate
periods therefore merge into that of all their readings, and a single reading is just the shortest summary. Those of
periods that overlap cannot be merged, so these aggregates are never computed in parts on several nodes.

The names and their meanings are those of the TimescaleDB Toolkit.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import null_mask, to_mask, to_numbers
from cratepy.types import lazy_compute as pc
from cratepy.types.temporal import MICROS, unit_of_arrow


class Field(IntEnum):
    """The positions in a summary. Those up to ``NUM_CHANGES`` are named after the function that reads them."""

    DELTA = 0
    RATE = 1
    TIME_DELTA = 2
    IDELTA_RIGHT = 3
    IRATE_RIGHT = 4
    NUM_RESETS = 5
    NUM_ELEMENTS = 6
    IDELTA_LEFT = 7
    IRATE_LEFT = 8
    NUM_CHANGES = 9
    METHOD = 10
    #: Times are microseconds since 1970.
    FIRST_TIME = 11
    FIRST_VALUE = 12
    LAST_TIME = 13
    LAST_VALUE = 14
    #: For a counter, the sum of the readings before its resets. Otherwise the integral of the value over microseconds.
    TOTAL = 15


class Method(IntEnum):
    """What happens between two readings."""

    #: The value grows. If it has fallen, it was reset to zero, and the whole second reading is growth.
    COUNTER = 1
    #: The value follows a straight line.
    LINEAR = 2
    #: The value stays the same until the second reading.
    LOCF = 3


_WEIGHTING_METHODS: Final = {"linear": Method.LINEAR, "trapezoidal": Method.LINEAR, "locf": Method.LOCF}
#: The elements that are NULL in the summary of ``time_weight``.
_COUNTER_FIELDS: Final = [
    field for field in Field if field < Field.METHOD and field not in (Field.TIME_DELTA, Field.NUM_ELEMENTS)
]
_UNMERGEABLE_LENGTH: Final = Field.NUM_ELEMENTS + 1
#: One array of doubles for each field, with an element for each summary. NULL is NaN.
Summaries = Mapping[Field, np.ndarray]


def summarize_counters(time_lists: Any, value_lists: Any) -> Any:
    """Return the summary of each group's readings of a counter, or NULL for a group without any.

    Both arguments are list arrays with one list per group, in any order. Readings with a NULL time or value are
    ignored, and readings of the same time are taken in ascending order.
    """
    return _summarize(np.array([Method.COUNTER], np.float64), time_lists, value_lists)


def summarize_time_weights(method_lists: Any, time_lists: Any, value_lists: Any) -> Any:
    """Return the summary of each group's readings for a time-weighted average, like :func:`summarize_counters`."""
    names = method_lists.flatten().dictionary_encode(null_encoding="encode")
    known = [_WEIGHTING_METHODS.get(str(name).strip().lower()) for name in names.dictionary.to_pylist()]
    if None in known:
        raise SQLParseError("The method of time_weight must be 'linear' or 'locf'")
    return _summarize(np.array(known, np.float64)[to_numbers(names.indices)], time_lists, value_lists)


def _summarize(methods: np.ndarray, time_lists: Any, value_lists: Any) -> Any:
    """Summarize each group's readings. ``methods`` has one element, or one for each reading."""
    times, values = time_lists.flatten(), value_lists.flatten()
    groups, ticks, readings = number_groups(time_lists), to_numbers(times), to_numbers(values)
    order = np.lexsort((readings, ticks, groups))
    if (is_null := null_mask(times, values)) is not None:
        order = order[~is_null[order]]
    micros, readings = ticks[order] * float(unit_of_arrow(times.type).micros), readings[order]
    pieces: dict[Field, np.ndarray] = dict.fromkeys(Field, np.broadcast_to(0.0, len(order))) | {
        Field.NUM_ELEMENTS: np.broadcast_to(1.0, len(order)),
        Field.METHOD: np.broadcast_to(methods, len(order)) if len(methods) == 1 else methods[order],
        Field.FIRST_TIME: micros,
        Field.LAST_TIME: micros,
        Field.FIRST_VALUE: readings,
        Field.LAST_VALUE: readings,
    }
    return _join(len(time_lists), groups[order], pieces)


def merge_summaries(summary_lists: Any) -> Any:
    """Return the summary of all readings of each group's summaries. Raise SQLParseError if their periods overlap."""
    summaries = summary_lists.flatten()
    groups = number_groups(summary_lists)[to_mask(summaries.is_valid())]
    pieces = unpack_summaries(summaries.drop_null())
    order = np.lexsort((pieces[Field.FIRST_TIME], groups))
    groups, pieces = groups[order], {field: values[order] for field, values in pieces.items()}
    if ((groups[1:] == groups[:-1]) & (pieces[Field.FIRST_TIME][1:] <= pieces[Field.LAST_TIME][:-1])).any():
        raise SQLParseError(
            "rollup cannot merge summaries whose periods overlap. Group by the columns that identify one series"
        )
    return _join(len(summary_lists), groups, pieces)


def merge_summary_parts(summary_lists: Any) -> Any:
    """Merge the summaries that a rollup has for the parts of each group, such as its expired and its late readings.

    Of summaries whose periods overlap, the one with the most readings counts, and of the others only the first and the
    last reading. The result is NULL for a group with a summary that cannot be merged. This never raises an error.
    """
    summaries = summary_lists.flatten()
    groups, summaries = number_groups(summary_lists)[to_mask(summaries.is_valid())], summaries.drop_null()
    has_all_fields = to_numbers(pc.list_value_length(summaries)) == len(Field)
    rows = np.full((len(summaries), len(Field)), np.nan)
    values = summaries.filter(pa.array(has_all_fields)).flatten()
    rows[has_all_fields] = values.to_numpy(zero_copy_only=False).reshape(-1, len(Field))
    methods, times = rows[:, Field.METHOD], rows[:, [Field.FIRST_TIME, Field.LAST_TIME]]
    is_valid = np.isin(methods, list(Method)) & np.isfinite(times).all(axis=1) & (times[:, 0] <= times[:, 1])
    is_valid &= methods == methods[groups.searchsorted(groups)]
    is_merged = ~np.isin(groups, groups[~is_valid])
    groups, rows = _resolve_overlaps(groups[is_merged], rows[is_merged])
    return _join(len(summary_lists), groups, {field: rows[:, field] for field in Field})


def _resolve_overlaps(groups: np.ndarray, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return summaries with separate periods, sorted by group and time. ``rows`` has a row of fields for each one."""
    if not len(rows):
        return groups, rows
    # Each start and end becomes one integer, its place, which sorts by group and then by time.
    times, ranks = np.unique(rows[:, [Field.FIRST_TIME, Field.LAST_TIME]].ravel(), return_inverse=True)
    places = ranks.reshape(-1, 2) + groups[:, None] * len(times)
    order = np.argsort(places[:, 0], kind="stable")
    groups, rows, starts, ends = groups[order], rows[order], places[order, 0], places[order, 1]
    # A run is a chain of periods that overlap.
    begins_run: np.ndarray = np.append(True, starts[1:] > np.maximum.accumulate(ends)[:-1])
    runs, firsts = np.cumsum(begins_run), np.flatnonzero(begins_run)
    largest = np.lexsort((rows[:, Field.LAST_VALUE], -rows[:, Field.NUM_ELEMENTS], runs))[firsts]
    lasts = np.lexsort((-ends, runs))[firsts]
    before, after = firsts[starts[firsts] < starts[largest]], lasts[ends[lasts] > ends[largest]]
    kept = (
        _to_single_readings(rows[before], Field.FIRST_TIME, Field.FIRST_VALUE),
        rows[largest],
        _to_single_readings(rows[after], Field.LAST_TIME, Field.LAST_VALUE),
    )
    order = np.argsort(np.concatenate((starts[before], starts[largest], ends[after])))
    return groups[np.concatenate((before, largest, after))][order], np.concatenate(kept)[order]


def _to_single_readings(rows: np.ndarray, time: Field, value: Field) -> np.ndarray:
    """Return the summaries of only the first or only the last reading of these summaries."""
    single = np.zeros_like(rows)
    single[:, Field.NUM_ELEMENTS], single[:, Field.METHOD] = 1, rows[:, Field.METHOD]
    single[:, [Field.FIRST_TIME, Field.LAST_TIME]] = rows[:, [time]]
    single[:, [Field.FIRST_VALUE, Field.LAST_VALUE]] = rows[:, [value]]
    return single


def number_groups(lists: Any) -> np.ndarray:
    """Return, for each value of a list array, the number of the list that it is in."""
    return np.repeat(np.arange(len(lists)), to_numbers(pc.list_value_length(lists)))


def unpack_summaries(summaries: Any) -> Summaries:
    """Return the fields of a list array of summaries, with NaN for NULL. Raise SQLParseError for other arrays."""
    is_valid = to_mask(summaries.is_valid())
    lengths = to_numbers(pc.list_value_length(summaries))[is_valid]
    if (lengths == _UNMERGEABLE_LENGTH).any():
        raise SQLParseError(
            "The summary of counter_agg was computed by an earlier version, and lacks its first and last reading. "
            "Compute it again, or refresh the materialized view that has it"
        )
    rows = np.full((len(summaries), len(Field)), np.nan)
    if (lengths == len(Field)).all():
        rows[is_valid] = summaries.flatten().to_numpy(zero_copy_only=False).reshape(-1, len(Field))
    times = rows[is_valid][:, [Field.FIRST_TIME, Field.LAST_TIME]]
    if not np.isin(rows[is_valid, Field.METHOD], list(Method)).all() or not np.isfinite(times).all():
        raise SQLParseError("The array is not a summary of counter_agg or time_weight")
    return {field: rows[:, field] for field in Field}


def measure_growth(before: np.ndarray, after: np.ndarray) -> np.ndarray:
    """Return by how much counters have grown from one reading to the next."""
    return np.where(after < before, after, after - before)


def measure_area(methods: np.ndarray, before: np.ndarray, after: np.ndarray, micros: np.ndarray) -> np.ndarray:
    """Return the integrals of values from one reading to the next, which is ``micros`` later."""
    heights = np.where(methods == Method.LINEAR, before / 2 + after / 2, before)
    return np.where(micros == 0, 0, heights * micros)


def _join(count: int, groups: np.ndarray, pieces: Summaries) -> Any:
    """Join the summaries of each of ``count`` groups, which are sorted by group and time, into a list array."""
    sizes = np.bincount(groups, minlength=count)
    lasts = np.cumsum(sizes)[sizes > 0] - 1
    firsts = lasts + 1 - sizes[sizes > 0]
    methods = pieces[Field.METHOD][firsts]
    if (np.repeat(methods, sizes[sizes > 0]) != pieces[Field.METHOD]).any():
        raise SQLParseError("Summaries of different aggregates or methods cannot be merged")
    # Each piece has the step that leads to it from the piece before. That of a group's first piece is empty.
    value, time = pieces[Field.FIRST_VALUE], pieces[Field.FIRST_TIME]
    value_before, time_before = np.roll(pieces[Field.LAST_VALUE], 1), np.roll(pieces[Field.LAST_TIME], 1)
    value_before[firsts], time_before[firsts] = value[firsts], time[firsts]
    is_reset, is_change = value < value_before, value != value_before
    is_change[firsts] = False
    rows: np.ndarray = np.zeros((len(firsts), len(Field)))
    is_null: np.ndarray = np.zeros(rows.shape, np.bool_)

    def add_up(field: Field, steps: np.ndarray | int) -> None:
        rows[:, field] = np.add.reduceat(pieces[field] + steps, firsts)

    def set_edge(delta: Field, rate: Field, outermost: np.ndarray, steps: np.ndarray) -> None:
        """Take the growth at one end from the outermost piece, or from the step beside it if it is one reading."""
        has_own = pieces[Field.NUM_ELEMENTS][outermost] > 1
        growth = measure_growth(value_before[steps], value[steps])
        seconds = (time[steps] - time_before[steps]) / MICROS.per_second
        rows[:, delta] = np.where(has_own, pieces[delta][outermost], growth)
        rows[:, rate] = np.where(has_own, pieces[rate][outermost], growth / seconds)
        is_null[:, rate] = np.where(has_own, np.isnan(rows[:, rate]) & ~np.isnan(rows[:, delta]), seconds == 0)

    with np.errstate(all="ignore"):
        steps = np.where(is_reset, value_before, 0)
        if (methods != Method.COUNTER).any():
            areas = measure_area(pieces[Field.METHOD], value_before, value, time - time_before)
            steps = np.where(pieces[Field.METHOD] == Method.COUNTER, steps, areas)
        add_up(Field.TOTAL, steps)
        add_up(Field.NUM_RESETS, is_reset)
        add_up(Field.NUM_CHANGES, is_change)
        add_up(Field.NUM_ELEMENTS, 0)
        set_edge(Field.IDELTA_LEFT, Field.IRATE_LEFT, firsts, np.minimum(firsts + 1, lasts))
        set_edge(Field.IDELTA_RIGHT, Field.IRATE_RIGHT, lasts, lasts)
        for field in (Field.METHOD, Field.FIRST_TIME, Field.FIRST_VALUE):
            rows[:, field] = pieces[field][firsts]
        for field in (Field.LAST_TIME, Field.LAST_VALUE):
            rows[:, field] = pieces[field][lasts]
        rows[:, Field.DELTA] = rows[:, Field.LAST_VALUE] - rows[:, Field.FIRST_VALUE] + rows[:, Field.TOTAL]
        rows[:, Field.TIME_DELTA] = (rows[:, Field.LAST_TIME] - rows[:, Field.FIRST_TIME]) / MICROS.per_second
        rows[:, Field.RATE] = rows[:, Field.DELTA] / rows[:, Field.TIME_DELTA]
    is_null[:, Field.RATE] = rows[:, Field.TIME_DELTA] == 0
    is_null[np.ix_(methods != Method.COUNTER, _COUNTER_FIELDS)] = True
    offsets = pa.array(np.append(0, np.cumsum(sizes > 0) * len(Field)), pa.int32())
    return pa.ListArray.from_arrays(offsets, pa.array(rows.ravel(), mask=is_null.ravel()), mask=pa.array(sizes == 0))
