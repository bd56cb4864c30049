"""Evaluates the series of OTLP that consist of several *streams*, or of deltas.

A stream is what one sender has counted since one start. Two hosts without an instance id give one series two streams,
whose mixed values would look like a reset at every other sample::

    host a   1000      1010      1020
    host b          0        10        20        rate = rate(a) + rate(b)

The reader (``execution.promql.otlp_streams``) keeps streams apart by internal labels, which no result has.
See docs/architecture/telemetry.md#streams-of-otlp.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.promql import aggregations, histograms, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, expand_runs, owners_of, to_offsets
from cratepy.functions.promql.deltas import compute_delta_rates
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.labels import NAME, Labels
from cratepy.functions.promql.series import Context, Samples, Steps, Vector
from cratepy.functions.promql.split_counters import join_split_counters
from cratepy.functions.promql.stray_points import HANDOVER_RATE_FACTOR, JUMP_RATE_FACTOR
from cratepy.functions.promql.stream_identities import (
    DELTA,
    INTERVALS,
    RESTARTING,
    STREAM,
    STREAM_LABELS,
    has_label,
    parse_streams,
    read_counts,
)
from cratepy.functions.promql.windows import find_ranges, split_series
from cratepy.model.plan.promql import ANCHORED, AS_RATES, AS_SUMS, AS_TOTALS, Selector
from cratepy.resources.work_budget import spend_work

_ROW: Final = "row"
#: For ``irate``, a stream has ended once another of its series is ahead by this many of its intervals.
_ENDED_INTERVALS: Final = 1.5
#: A counter that falls repeatedly, and at least once in so many samples, is hardly that of one process.
_SAMPLES_PER_FALL: Final = 5
#: The rough time in nanoseconds for a chunk, a stream and a sample, and the memory for a sample.
_CHUNK_NS, _STREAM_NS, _SAMPLE_NS, _SAMPLE_BYTES = 600_000, 2_000, 100, 120
_ADVICE: Final = "Give each sender a service.instance.id, or set promql.promote_resource_attributes"
_SINGLE_POINTS: Final = "has senders that report only once, so its rate may be too low. Let them send deltas"


def evaluate_streams(
    function: str,
    selector: Selector,
    samples: Samples,
    steps: Steps,
    context: Context,
    evaluate: Callable[[Samples], Vector],
) -> Vector:
    """Apply a selector or its function to streams. ``evaluate`` does that for ordinary series."""
    labels = label_sets.drop(samples.labels, STREAM_LABELS)
    if RESTARTING in samples.labels.columns and (is_restarting := has_label(samples.labels, RESTARTING)).any():
        context.warn(f"{series.metric_name(labels, int(is_restarting.argmax()))} {_SINGLE_POINTS}")
    if DELTA not in samples.labels.columns and len(label_sets.group(labels)[1]) == labels.count:
        return evaluate(replace(samples, labels=labels))
    spend_work(_CHUNK_NS + _STREAM_NS * labels.count + _SAMPLE_NS * len(samples.times))
    context.reserve(_SAMPLE_BYTES * len(samples.times))
    unmarked = series.without_markers(samples)
    if not len(unmarked.times):
        return series.empty_vector(steps.count)
    unmarked = _take(unmarked, np.diff(unmarked.offsets).nonzero()[0])
    if selector.stream_use == AS_RATES:
        unmarked = join_split_counters(unmarked, context)
    streams = _Streams(unmarked, selector, context)
    if selector.stream_use in (AS_RATES, AS_SUMS):
        return streams.add_results(function, steps, evaluate)
    streams.warn_of_mixing()
    return evaluate(_merge(samples))


def warn_of_frequent_falls(samples: Samples, context: Context) -> None:
    """Warn if a counter looks like the mixed values of senders that nothing in the stored points tells apart."""
    is_fall: Mask = np.zeros(len(samples.values) + 1, np.bool_)
    counts = samples.values if samples.histograms is None else read_counts(samples, np.arange(len(samples.values)))
    np.less(counts[1:], counts[:-1], out=is_fall[1:-1])
    is_fall[samples.offsets] = False
    falls = is_fall.nonzero()[0]
    if not len(falls):
        return
    fall_counts = np.diff(falls.searchsorted(samples.offsets))
    offsets = samples.offsets if samples.weights is None else to_offsets(samples.weights)[samples.offsets]
    is_suspect = (fall_counts > 1) & (fall_counts * _SAMPLES_PER_FALL >= np.diff(offsets))
    is_suspect[_find_undone_falls(samples, counts, falls)] = True
    is_suspect &= ~has_label(samples.labels, DELTA)
    if is_suspect.any():
        metric = series.metric_name(samples.labels, int(is_suspect.argmax()))
        context.warn(
            f"{metric} falls too often or too briefly for a counter, so its rate may be wrong. "
            "If several processes send it, give each a service.instance.id"
        )


def _find_undone_falls(samples: Samples, counts: Floats, falls: Indexes) -> Indexes:
    """Return the series in which a value shortly after a fall exceeds one shortly before it.

    A restarted counter stays low for a while (500, 510, 5, 15), whereas mixed senders do not (500, 5, 510, 15).
    """
    weights = samples.all_weights
    falls = falls[(weights[falls] == 1) & (weights[falls - 1] > 0)]  # The others stand in for a summary.
    rows: Indexes = samples.offsets.searchsorted(falls, side="right") - 1
    unthinned_positions = weights.cumsum()

    def read_nearby(shift: int) -> Floats:
        positions = np.clip(falls + shift, samples.offsets[rows], samples.offsets[rows + 1] - 1)
        is_near = np.abs(unthinned_positions[positions] - unthinned_positions[falls]) <= _SAMPLES_PER_FALL
        return np.where(is_near & (weights[positions] > 0), counts[positions], np.nan)

    lowest_before = counts[falls - 1]
    highest_after = counts[falls]
    for distance in range(1, _SAMPLES_PER_FALL):
        lowest_before = np.fmin(lowest_before, read_nearby(-1 - distance))
        highest_after = np.fmax(highest_after, read_nearby(distance))
    # If the fall is all that a series has, nothing shows that it stays low.
    is_undone: Mask = (highest_after > lowest_before) | (np.diff(samples.offsets)[rows] == 2)
    return rows[is_undone]


class _Streams:
    """The streams of some whole series. Each has a sample, and none has a staleness marker."""

    def __init__(self, samples: Samples, selector: Selector, context: Context) -> None:
        self._samples = samples
        self._selector = selector
        self._context = context
        tables, self._stored_ids, self._start_times = parse_streams(samples.labels)
        self._first_times = samples.times[samples.offsets[:-1]]
        self._last_times = samples.times[samples.offsets[1:] - 1]
        self._first_values = read_counts(samples, samples.offsets[:-1])
        self._last_values = read_counts(samples, samples.offsets[1:] - 1)
        with np.errstate(all="ignore"):
            durations_ms = np.maximum(self._last_times - self._first_times, 1)
            self._rates_per_ms = (self._last_values - self._first_values) / durations_ms
        self._is_delta = has_label(samples.labels, DELTA)
        with_replicas = label_sets.drop(samples.labels, STREAM_LABELS)
        self._labels = label_sets.drop(with_replicas, selector.replica_labels)
        self._series = label_sets.group(self._labels)[0]
        #: Two tables or two replicas have *copies* of a series. Only the streams within one copy add up.
        self._copies, self._first_of_copy = label_sets.group(
            label_sets.with_column(with_replicas, STREAM, _to_texts(tables))
        )
        order = np.lexsort((self._first_times, self._copies))
        is_pair = np.diff(self._copies[order]) == 0
        #: The pairs of streams that follow each other within a copy, by the times of their first samples.
        self._earlier = order[:-1][is_pair]
        self._later = order[1:][is_pair]
        self._gaps_ms = self._first_times[self._later] - self._last_times[self._earlier]
        # A start that equals the time of its point means that the true start is unknown.
        self._ages_ms = self._first_times - self._start_times
        later_ages = self._ages_ms[self._later]
        self._is_restart = (later_ages > 0) & (later_ages <= self._gaps_ms)
        with np.errstate(all="ignore"):
            self._changes = self._first_values[self._later] - self._last_values[self._earlier]
            #: What a rate counts between the streams of a pair if they are joined, and what their own rates suggest.
            self._growth = np.where(self._changes < 0, self._first_values[self._later], self._changes)
            higher_rates = np.maximum(self._rates_per_ms[self._earlier], self._rates_per_ms[self._later])
            self._usual_growth = higher_rates * self._gaps_ms

    def warn_of_mixing(self) -> None:
        """Warn if the streams give a misleading answer when they are read as ordinary series."""
        self._warn(self._later[self._gaps_ms <= 0], f"mixes the values of several senders in one series. {_ADVICE}")
        if self._selector.stream_use == AS_TOTALS:
            self._warn_of_deltas()

    def _warn_of_deltas(self) -> None:
        advice = "Apply rate, increase, irate or sum_over_time directly to it"
        self._warn(self._is_delta.nonzero()[0], f"has deltas, which this query takes for totals. {advice}")

    def _warn(self, rows: Indexes, text: str) -> None:
        if len(rows):
            self._context.warn(f"{series.metric_name(self._labels, rows[0])} {text}")

    def add_results(self, function: str, steps: Steps, evaluate: Callable[[Samples], Vector]) -> Vector:
        """Return for each series the sum of what a function gives for its streams."""
        are_rates = self._selector.stream_use == AS_RATES
        is_handover = self._find_handovers() if are_rates else self._gaps_ms > 0
        needs_intervals = self._is_delta & are_rates
        if function == "resets":
            self._warn_of_deltas()
            needs_intervals = has_label(self._samples.labels, INTERVALS)
        is_apart = np.isin(
            self._series, self._series[np.append(self._later[~is_handover], needs_intervals.nonzero()[0])]
        )
        ordinary = []
        if not is_apart.all():
            joined = [_take(self._samples, (~is_apart).nonzero()[0])]
            if are_rates and len(hidden := self._find_hidden_resets(~is_apart[self._later])):
                joined.append(self._make_zeros(hidden))
            ordinary.append(evaluate(_merge(*joined)))
        if are_rates:
            self._warn_of_single_points(is_apart)
            self._warn_of_scattered_points(is_apart)
        results = []
        if len(rows := (is_apart & ~needs_intervals).nonzero()[0]):
            results.append(evaluate(replace(_take(self._samples, rows), labels=self._label_rows(rows))))
        if function != "resets" and (needs_intervals & ~has_label(self._samples.labels, INTERVALS)).any():
            results.append(self._compute_deltas(function, steps))
        apart = series.concat(results, steps.count)
        if apart.labels.count:
            if function == "irate":
                apart = series.restrict(apart, self._find_current(steps)[_read_rows(apart)])
            ordinary.append(self._add_by_series(apart))
        return series.merge_duplicates(series.concat(ordinary, steps.count))

    def _find_handovers(self) -> Mask:
        """Return in which pairs the later stream continues the earlier one, as it does after a restart."""
        earlier = self._earlier
        later = self._later
        starts = self._start_times
        # If the starts are equal or unknown, an attribute of the resource may have changed, or this is another host.
        is_undecided = (starts[later] == starts[earlier]) | (starts[later] == 0) | (starts[earlier] == 0)
        is_plausible = self._growth <= HANDOVER_RATE_FACTOR * self._usual_growth
        is_same_stored = self._stored_ids[earlier] == self._stored_ids[later]
        is_resumed = (self._ages_ms[later] <= 0) & (is_same_stored | is_plausible)
        is_handover: Mask = (self._gaps_ms > 0) & (self._is_restart | is_resumed | (is_undecided & is_plausible))
        # A sender that computes its start anew for each point would otherwise have no rate at all.
        is_drift = is_same_stored & (self._gaps_ms > 0) & (self._changes >= 0)
        has_own_rate = (self._last_times > self._first_times) | self._is_delta
        is_drift &= ~is_handover & ~np.isin(self._copies[later], self._copies[has_own_rate])
        self._warn(
            later[is_drift], "has another start time in each point. Its rate is wrong if several processes send it"
        )
        is_handover |= is_drift
        return is_handover

    def _find_hidden_resets(self, is_joined: Mask) -> Indexes:
        """Return the joined pairs whose counter began at zero again, but has passed its old value by its first point.

        A new start alone does not prove that: an SDK that observes a total of the kernel goes on with that total.
        """
        later = self._later
        is_restart = is_joined & self._is_restart & (self._gaps_ms > 1)
        has_no_fall = (self._changes >= 0) & (self._last_values[self._earlier] > 0)
        own_growth = self._rates_per_ms[later] * self._ages_ms[later]
        is_from_zero = self._first_values[later] <= HANDOVER_RATE_FACTOR * own_growth
        is_continued = self._changes < HANDOVER_RATE_FACTOR * self._usual_growth
        is_jump = (self._usual_growth > 0) & (self._growth > JUMP_RATE_FACTOR * self._usual_growth)
        self._warn(
            later[is_restart & ~is_from_zero & (is_jump | (has_no_fall & ~is_continued))],
            "has a new start time, but may not have counted from zero since then, so its rate there may be wrong",
        )
        hidden: Indexes = (is_restart & has_no_fall & is_from_zero).nonzero()[0]
        return hidden

    def _make_zeros(self, pairs: Indexes) -> Samples:
        """Return a sample of zero at the start of the later stream of each of these pairs."""
        rows = self._later[pairs]
        labels = label_sets.take(self._samples.labels, rows)
        times = np.maximum(self._start_times[rows].astype(np.int64), self._last_times[self._earlier[pairs]] + 1)
        cells = self._samples.histograms
        if cells is not None:
            cells = HistogramCells(cells.slots[self._samples.offsets[rows]], cells.table)
        zeros = np.zeros(len(rows))
        return Samples(labels, np.arange(len(rows) + 1), times, zeros, histograms.scale_cells(cells, zeros))

    def _warn_of_single_points(self, is_apart: Mask) -> None:
        """Warn of the streams that have begun and ended within the period, and whose only point gives no rate."""
        is_single = is_apart & (self._first_times == self._last_times) & (self._first_values > 0)
        has_begun = self._start_times >= self._first_times.min()
        has_ended = self._last_times + _ENDED_INTERVALS * self._ages_ms < self._last_times.max()
        self._warn((is_single & has_begun & has_ended).nonzero()[0], _SINGLE_POINTS)

    def _warn_of_scattered_points(self, is_apart: Mask) -> None:
        """Warn of the streams that began long before they appear in the middle of their series, with a single point."""
        is_single = is_apart & ~self._is_delta & (self._first_times == self._last_times)
        if not is_single.any():
            return
        first_times = np.full(len(self._first_of_copy), np.inf)
        last_times = np.full(len(self._first_of_copy), -np.inf)
        np.minimum.at(first_times, self._copies, self._first_times)
        np.maximum.at(last_times, self._copies, self._last_times)
        before_ms = self._first_times - first_times[self._copies]
        after_ms = last_times[self._copies] - self._last_times
        is_in_middle = (before_ms < 3 * after_ms) & (after_ms < 3 * before_ms)
        self._warn(
            (is_single & is_in_middle & (self._ages_ms > before_ms)).nonzero()[0],
            f"has points whose start time or resource no other point has, so its rate may be wrong. {_ADVICE}",
        )

    def _label_rows(self, rows: Indexes) -> Labels:
        """Return labels by which the results of some streams can be traced back to them."""
        return Labels(len(rows), {NAME: self._labels.column(NAME).take(rows), _ROW: _to_texts(rows)})

    def _compute_deltas(self, function: str, steps: Steps) -> Vector:
        """Return the result for each stream of deltas, whose samples may have come in several series."""
        samples = self._samples
        owners = owners_of(np.diff(samples.offsets))
        is_interval = has_label(samples.labels, INTERVALS)[owners]
        # In this order, each delta is followed by its interval if it has one.
        positions: np.ndarray = np.append(
            (self._is_delta[owners] & ~is_interval).nonzero()[0], is_interval.nonzero()[0]
        )
        pairs = label_sets.group(label_sets.drop(samples.labels, [INTERVALS]))[0][owners]
        positions = positions[series.order_by_series_and_time(pairs[positions], samples.times[positions])]
        has_interval = (np.diff(pairs[positions]) == 0) & (np.diff(samples.times[positions]) == 0)
        intervals: np.ndarray = np.append(np.where(has_interval, samples.values[positions[1:]], np.nan), np.nan)
        intervals = intervals[~is_interval[positions]]
        positions = positions[~is_interval[positions]]

        ids, first_rows = label_sets.group(label_sets.drop(samples.labels, [DELTA, INTERVALS]))
        streams = ids[owners[positions]]
        order = series.order_by_series_and_time(streams, samples.times[positions])
        lengths = np.bincount(streams)
        used = lengths.nonzero()[0]
        deltas = _gather(samples, positions[order], self._label_rows(first_rows[used]), lengths[used])
        assert self._selector.range_ms is not None
        return compute_delta_rates(
            function,
            deltas,
            intervals[order],
            steps,
            self._context,
            range_ms=self._selector.range_ms,
            is_anchored=self._selector.modifier == ANCHORED,
        )

    def _find_current(self, steps: Steps) -> Mask:
        """Return at which steps each stream still counts for ``irate``, and has not been left behind by the others."""
        samples = self._samples
        assert self._selector.range_ms is not None
        ids, first_rows = label_sets.group(label_sets.drop(samples.labels, [DELTA, INTERVALS]))
        self._context.reserve(12 * series.CELL_BYTES * len(ids) * steps.count)
        newest = np.full((len(self._first_of_copy), steps.count), -np.inf)
        due = np.full((len(first_rows), steps.count), np.nan)
        has_intervals = has_label(samples.labels, INTERVALS)[:, None]
        delta_ends = np.full(due.shape, np.nan)
        delta_starts = np.full(due.shape, np.nan)
        for rows, chunk in split_series(samples, steps.count, self._context):
            starts, ends = find_ranges(chunk, steps, self._selector.range_ms)
            last = np.where(ends > starts, chunk.times.take(ends - 1, mode="clip"), np.nan)
            gaps = np.where(ends - starts > 1, last - chunk.times.take(ends - 2, mode="clip"), np.nan)
            intervals = np.where(has_intervals[rows], chunk.values.take(ends - 1, mode="clip"), gaps)
            np.fmax.at(newest, self._copies[rows], last)
            np.fmax.at(due, ids[rows], last + _ENDED_INTERVALS * intervals)
            if has_intervals[rows].any():
                np.fmax.at(delta_ends, ids[rows], np.where(has_intervals[rows], last, np.nan))
                np.fmax.at(delta_starts, ids[rows], np.where(has_intervals[rows], last - intervals, np.nan))
        is_continued = _find_continued(self._copies[first_rows], delta_starts, delta_ends)
        is_current: Mask = ~(due[ids] < newest[self._copies]) & ~is_continued[ids]
        return is_current

    def _add_by_series(self, results: Vector) -> Vector:
        """Add up the results of the streams of each copy, and let the copies of a series fill each other's gaps."""
        rows = self._first_of_copy[self._copies[_read_rows(results)]]
        by_copy = series.relabel(results, self._label_rows(rows))
        sums = aggregations.aggregate("sum", by_copy, aggregations.Grouping((_ROW,)), self._context)
        sums = series.relabel(sums, label_sets.take(self._labels, _read_rows(sums)))
        return series.drop_name(series.compact(series.merge_rows(sums, *label_sets.group(sums.labels))))


def _find_continued(copies: Indexes, starts: Floats, ends: Floats) -> Mask:
    """Return at which steps a stream's latest delta ends just where that of another stream of its copy starts.

    They are then from one sender whose resource varies. The times have a row for each stream, and NaN without a delta.
    """
    is_continued: Mask = np.zeros(ends.shape, np.bool_)
    rows, steps = ((ends - starts > 1) & (np.bincount(copies)[copies] > 1)[:, None]).nonzero()
    cells = copies[rows] * ends.shape[1] + steps
    # A complex number stands for the pair of a cell and a time. The ends have lost their fractions of a millisecond.
    rounded_starts = [cells + 1j * to_whole(starts[rows, steps]) for to_whole in (np.floor, np.ceil)]
    is_continued[rows, steps] = np.isin(cells + 1j * ends[rows, steps], rounded_starts)
    return is_continued


def _merge(*parts: Samples) -> Samples:
    """Return the ordinary series that have the samples of all their streams."""
    return series.merge_samples([replace(part, labels=label_sets.drop(part.labels, STREAM_LABELS)) for part in parts])


def _take(samples: Samples, rows: Indexes) -> Samples:
    """Return the series in these ascending rows."""
    if len(rows) == samples.labels.count:
        return samples
    lengths = np.diff(samples.offsets)[rows]
    return _gather(samples, expand_runs(samples.offsets[rows], lengths), label_sets.take(samples.labels, rows), lengths)


def _gather(samples: Samples, positions: Indexes, labels: Labels, lengths: Indexes) -> Samples:
    cells = samples.histograms and HistogramCells(samples.histograms.slots[positions], samples.histograms.table)
    weights = None if samples.weights is None else samples.weights[positions]
    return Samples(labels, to_offsets(lengths), samples.times[positions], samples.values[positions], cells, weights)


def _to_texts(numbers: Indexes) -> pa.Array:
    return pa.array(numbers).cast(pa.string())


def _read_rows(vector: Vector) -> Indexes:
    rows: Indexes = vector.labels.column(_ROW).cast(pa.int64()).to_numpy()
    return rows
