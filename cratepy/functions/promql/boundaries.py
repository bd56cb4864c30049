"""Evaluates selectors that are ``anchored`` or ``smoothed``, and so have a value at each boundary of their range.

An anchored range takes the latest sample at or before a boundary. A smoothed one interpolates between the samples on
both sides of it. Samples further from the range than the look-back do not count, and neither do staleness markers.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql import counters, histograms, native_ranges, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, count_before, expand_runs, to_offsets
from cratepy.functions.promql.histograms import CUSTOM, GAUGE, HINT, SCALE, UNKNOWN, HistogramCells
from cratepy.functions.promql.native_ranges import Result
from cratepy.functions.promql.series import CELL_BYTES, Context, Samples, Steps, Vector
from cratepy.functions.promql.windows import Windows, find_after, find_ranges, split_series
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """How far before and after its range a selector looks for samples. Only a smoothed one looks ahead."""

    before_ms: int
    after_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class _Spans:
    """For each window, the first and the last sample that count, which may lie outside it."""

    firsts: Indexes
    lasts: Indexes
    present: Mask
    #: How long each boundary is after the sample before it, or 0 if its value is not interpolated.
    start_gaps_ms: Indexes
    end_gaps_ms: Indexes


def _find_spans(windows: Windows, reach: Reach) -> _Spans:
    starts, ends, end_ms = windows.starts, windows.ends, windows.end_times
    start_ms = end_ms - windows.range_ms

    def time_of(positions: Indexes) -> Indexes:
        return windows.times.take(positions, mode="clip")

    has_before = (starts > windows.offsets[:-1, None]) & (time_of(starts - 1) > start_ms - reach.before_ms)
    has_after = (ends < windows.offsets[1:, None]) & (time_of(ends) <= end_ms + reach.after_ms)
    has_after &= (ends == starts) | (time_of(ends - 1) < end_ms)
    firsts, lasts = starts - has_before, ends - 1 + has_after
    return _Spans(
        firsts=firsts,
        lasts=lasts,
        present=(ends > starts) | (has_before & has_after),
        start_gaps_ms=np.where(has_before & (reach.after_ms > 0), start_ms - time_of(firsts), 0),
        end_gaps_ms=np.where(has_after, end_ms - time_of(ends - 1), 0),
    )


def _interpolate(
    samples: Samples | Windows, positions: Indexes, elapsed_ms: Indexes, *, is_counter: bool = False
) -> Floats:
    """Return the values so long after some samples, on the way to the next. A counter that falls starts at zero."""
    old, new = samples.values.take(positions, mode="clip"), samples.values.take(positions + 1, mode="clip")
    base = np.where(new < old, 0, old) if is_counter else old
    return np.where(elapsed_ms == 0, old, base + (new - base) * elapsed_ms / _find_intervals(samples, positions))


def _find_intervals(samples: Samples | Windows, positions: Indexes) -> Indexes:
    """Return the milliseconds from some samples to the next. They are arbitrary, but positive, where there is none."""
    intervals: Indexes = samples.times.take(positions + 1, mode="clip") - samples.times.take(positions, mode="clip")
    return np.maximum(intervals, 1)


def _find_boundary_values(windows: Windows, spans: _Spans, *, is_counter: bool) -> tuple[Floats, Floats]:
    return (
        _interpolate(windows, spans.firsts, spans.start_gaps_ms, is_counter=is_counter),
        _interpolate(windows, windows.ends - 1, spans.end_gaps_ms, is_counter=is_counter),
    )


def over_range(name: str, windows: Windows, reach: Reach, cells: HistogramCells | None, metric: str) -> Result:
    """Return the floats, their presence and the histograms of a function that takes an anchored or smoothed range."""
    spans = _find_spans(windows, reach)
    if name in ("resets", "changes"):
        flags = native_ranges.flag_pairs(name, windows.values, cells, windows.context)
        return counters.count_pairs(replace(windows, starts=spans.firsts), flags), spans.present, None
    left, right = _find_boundary_values(windows, spans, is_counter=name != "delta")
    change = right - left
    if name != "delta":
        # The values at the boundaries stand before and after the samples of the window.
        has_samples = windows.ends > windows.starts
        first, last = (windows.values.take(at, mode="clip") for at in (windows.starts, windows.ends - 1))
        change += np.where(np.where(has_samples, first, right) < left, left, 0)
        change += np.where(has_samples & (right < last), last, 0)
        counters.add_resets(windows, change)
    divisor = windows.range_ms / 1000 if name == "rate" else 1
    if cells is None:
        return change / divisor, spans.present, None
    chunk = Samples(label_sets.Labels(len(windows.offsets) - 1, {}), windows.offsets, windows.times, windows.values)
    edges = windows.end_times - windows.range_ms - reach.before_ms, windows.end_times + reach.after_ms
    has_floats, has_histograms = _find_types(chunk, cells, edges, windows.context, metric)
    is_wanted = spans.present & ~has_floats
    found = _change_of_histograms(name, windows, spans, cells, is_wanted, metric) if is_wanted.any() else None
    if found is not None:
        found = HistogramCells(found.slots, histograms.scaled(found.table, np.full(len(found.table), 1 / divisor)))
    return change / divisor, spans.present & ~has_histograms, found


def _find_types(
    chunk: Samples, cells: HistogramCells, edges: tuple[Indexes, Indexes], context: Context, metric: str
) -> tuple[Mask, Mask]:
    """Return which windows between the edges have floats and which have histograms, and warn if one has both."""
    starts, ends = (find_after(chunk, times) for times in edges)
    before = count_before(cells.slots >= 0)
    counts = before[ends] - before[starts]
    has_floats, has_histograms = counts < ends - starts, counts > 0
    if (has_floats & has_histograms).any():
        native_ranges.warn_of_mix(context, metric)
    return has_floats, has_histograms


def _change_of_histograms(
    name: str, windows: Windows, spans: _Spans, cells: HistogramCells, is_wanted: Mask, metric: str
) -> HistogramCells | None:
    """Return the change from the first histogram to the last, less the parts that smoothing cuts off."""
    context, firsts, lasts = windows.context, spans.firsts[is_wanted], spans.lasts[is_wanted]
    native_ranges.check_hints(cells, cells.slots[np.append(firsts, lasts)], context, metric, is_counter=name != "delta")
    resets: Mask = np.zeros(len(cells.slots) - 1, np.bool_)
    if name != "delta":
        resets = native_ranges.flag_pairs("resets", windows.values, cells, context)
    # Differences are scaled, and not the histograms themselves, so a bucket that has not changed is exactly zero.
    gaps_ms: np.ndarray = np.append(spans.start_gaps_ms[is_wanted], spans.end_gaps_ms[is_wanted])
    (cut,) = gaps_ms.nonzero()
    pairs = np.append(firsts, lasts - 1)[cut]
    shares = gaps_ms[cut] / _find_intervals(windows, pairs)
    cuts = np.where(cut < len(firsts), shares, 1 - shares)
    terms, _ = native_ranges.add_changes(cells, np.append(firsts, pairs), np.append(lasts, pairs + 1), resets, context)
    targets: np.ndarray = np.append(np.arange(len(firsts)), cut % len(firsts))
    table, _ = native_ranges.add_weighted(terms, targets, np.append(np.ones(len(firsts)), -cuts), context)
    table.fields[HINT] = GAUGE
    customs = count_before(cells.table.fields[SCALE, cells.slots] == CUSTOM)
    custom_counts = customs[lasts + 1] - customs[firsts]
    is_valid = (custom_counts == 0) | (custom_counts == lasts + 1 - firsts)
    return native_ranges.place_valid(is_wanted, table, is_valid, context, metric)


def select_smoothed(samples: Samples, steps: Steps, context: Context, *, lookback_ms: int) -> Vector:
    """Return each series' value between the samples around each step, or its latest one if no sample follows."""
    shape, times = (samples.labels.count, steps.count), steps.times
    context.reserve(shape[0] * shape[1] * CELL_BYTES)
    values = np.zeros(shape)
    present: np.ndarray = np.zeros(shape, np.bool_)
    cells: list[HistogramCells | None] = []
    shapes = []
    for rows, marked in split_series(samples, steps.count, context):
        chunk, found = series.without_markers(marked), None
        if len(chunk.times):
            latest = find_after(chunk, times) - 1
            old_ms, new_ms = chunk.times.take(latest, mode="clip"), chunk.times.take(latest + 1, mode="clip")
            is_found = (latest >= chunk.offsets[:-1, None]) & (old_ms > times - lookback_ms)
            has_next = (latest + 1 < chunk.offsets[1:, None]) & (new_ms <= times + lookback_ms)
            gaps_ms = np.where(has_next, times - old_ms, 0)
            with np.errstate(all="ignore"):
                values[rows], present[rows] = _interpolate(chunk, latest, gaps_ms), is_found
            if chunk.histograms is not None and (chunk.histograms.slots >= 0).any():
                metric, edges = (
                    series.metric_name(samples.labels, rows.start),
                    (times - lookback_ms, times + lookback_ms),
                )
                has_floats, has_histograms = _find_types(chunk, chunk.histograms, edges, context, metric)
                present[rows] &= ~has_histograms
                if (is_wanted := is_found & ~has_floats).any():
                    shares = gaps_ms / _find_intervals(chunk, latest)
                    table, is_valid = _interpolate_histograms(
                        chunk.histograms, latest[is_wanted], shares[is_wanted], context
                    )
                    found = native_ranges.place_valid(is_wanted, table, is_valid, context, metric)
        cells.append(found)
        shapes.append((chunk.labels.count, steps.count))
    return series.compact(Vector(samples.labels, values, present, histograms.concat_cells(cells, shapes)))


def _interpolate_histograms(
    cells: HistogramCells, positions: Indexes, shares: Floats, context: Context
) -> tuple[histograms.Histograms, Mask]:
    """Return the histograms at these shares of the way to the next one, and which of them are valid."""
    fields, (moved,) = cells.table.fields, shares.nonzero()
    old, new = cells.slots[positions], cells.slots[positions + (shares > 0)]
    is_gauge = fields[HINT, cells.slots] == GAUGE
    resets = native_ranges.flag_pairs("resets", np.zeros(len(is_gauge)), cells, context)
    resets &= ~(is_gauge[:-1] & is_gauge[1:])
    changes, _ = native_ranges.add_changes(cells, positions[moved], positions[moved] + 1, resets, context)
    (kept,) = (~(np.append(resets, False)[positions] & (shares > 0))).nonzero()
    terms = histograms.concat([histograms.take(cells.table, old[kept]), changes])
    weights: np.ndarray = np.append(np.ones(len(kept)), shares[moved])
    table, _ = native_ranges.add_weighted(terms, np.append(kept, moved), weights, context)
    table.fields[HINT] = np.where(is_gauge[positions], GAUGE, UNKNOWN)
    return table, (fields[SCALE, old] == CUSTOM) == (fields[SCALE, new] == CUSTOM)


def select_range(samples: Samples, reach: Reach, context: Context, *, end_ms: int, range_ms: int) -> Samples:
    """Return the floats of one range with a sample at each of its boundaries. Raises PromqlEvaluationError.

    ``samples`` are those within the reach of the range, without staleness markers.
    """
    if not len(samples.times):
        return samples
    if samples.histograms is not None and (samples.histograms.slots >= 0).any():
        modifier = "smoothed" if reach.after_ms else "anchored"
        raise PromqlEvaluationError(f"A range that is {modifier} cannot be the result if it has native histograms")
    steps = Steps(end_ms, 1, 1)
    starts, ends = find_ranges(samples, steps, range_ms)
    windows = Windows(
        offsets=samples.offsets,
        times=samples.times,
        values=samples.values,
        starts=starts,
        ends=ends,
        counts=ends - starts,
        end_times=steps.times,
        query_times=steps.times,
        range_ms=range_ms,
        argument=None,
        context=context,
    )
    spans = _find_spans(windows, reach)
    left, right = _find_boundary_values(windows, spans, is_counter=False)
    rows = spans.present.nonzero()[0]
    lengths = find_after(samples, steps.times - 1)[rows, 0] - starts[rows, 0] + 2
    offsets, taken = to_offsets(lengths), expand_runs(starts[rows, 0] - 1, lengths)
    times, values = samples.times.take(taken, mode="clip"), samples.values.take(taken, mode="clip")
    times[offsets[:-1]], values[offsets[:-1]] = end_ms - range_ms, left[rows, 0]
    times[offsets[1:] - 1], values[offsets[1:] - 1] = end_ms, right[rows, 0]
    return Samples(label_sets.take(samples.labels, rows), offsets, times, values)
