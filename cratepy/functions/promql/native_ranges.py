"""Evaluates range functions over a chunk of series that has native histograms, perhaps mixed with floats."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

import numpy as np

from cratepy import limits
from cratepy.functions.promql import counters, histograms
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, count_before, expand_runs, owners_of, to_offsets
from cratepy.functions.promql.histograms import COUNT, GAUGE, HINT, HistogramCells, Histograms
from cratepy.functions.promql.series import Context
from cratepy.functions.promql.windows import Windows

Result = tuple[Floats, Mask, HistogramCells | None]


def over_range(
    name: str,
    windows: Windows,
    cells: HistogramCells,
    compute: Callable[[Windows], tuple[Floats, Mask]],
    metric: str,
) -> Result:
    """Return the floats, their presence and the histograms. ``compute`` applies the function to floats."""
    is_histogram, context = cells.slots >= 0, windows.context
    before = count_before(is_histogram)
    counts, histogram_counts = windows.ends - windows.starts, before[windows.ends] - before[windows.starts]
    is_mixed = (histogram_counts > 0) & (histogram_counts < counts)
    match name:
        case "count_over_time" | "present_over_time":
            return *compute(windows), None
        case "first_over_time" | "last_over_time":
            values, present = compute(windows)
            chosen = windows.starts if name == "first_over_time" else windows.ends - 1
            slots = np.where(present, cells.slots.take(chosen, mode="clip"), -1)
            return (
                values,
                present & (slots < 0),
                histograms.place(slots >= 0, histograms.take(cells.table, slots[slots >= 0])),
            )
        case "resets" | "changes":
            return (
                counters.count_pairs(windows, flag_pairs(name, windows.values, cells, windows.context)),
                counts > 0,
                None,
            )
        case "irate" | "idelta":
            return _last_change(windows, cells, compute, metric, is_rate=name == "irate")
        case "rate" | "increase" | "delta" | "sum_over_time" | "avg_over_time":
            if is_mixed.any():
                warn_of_mix(context, metric)
            values, present = compute(windows)
            is_wanted = (histogram_counts == counts) & present
            if name.endswith("_over_time"):
                table, is_valid = _total(windows, cells, is_wanted, is_mean=name == "avg_over_time")
            else:
                table, is_valid = _extrapolated_change(name, windows, cells, is_wanted, metric)
            return values, present & (histogram_counts == 0), place_valid(is_wanted, table, is_valid, context, metric)
        case _:
            if is_mixed.any():
                context.inform(
                    f"ignored histograms in a range containing both floats and histograms for metric name {metric}"
                )
            if is_histogram.all():
                return np.zeros(counts.shape), np.zeros(counts.shape, np.bool_), None
            offsets, starts, ends = (edges - before[edges] for edges in (windows.offsets, windows.starts, windows.ends))
            times, values = windows.times[~is_histogram], windows.values[~is_histogram]
            return *compute(
                replace(
                    windows,
                    offsets=offsets,
                    times=times,
                    values=values,
                    starts=starts,
                    ends=ends,
                    counts=windows.counts - histogram_counts,
                )
            ), None


def warn_of_mix(context: Context, metric: str) -> None:
    """Warn that a range has no result because it has both floats and histograms."""
    context.warn(f"encountered a mix of histograms and floats for metric name {metric}")


def place_valid(
    is_wanted: Mask, table: Histograms, is_valid: Mask, context: Context, metric: str
) -> HistogramCells | None:
    """Put the valid ones of the histograms into the wanted cells."""
    if is_valid.all():
        return histograms.place(is_wanted, table)
    context.warn(
        f"vector contains a mix of histograms with exponential and custom buckets schemas for metric name {metric}"
    )
    is_kept = is_wanted.copy()
    is_kept[is_wanted] = is_valid
    return histograms.place(is_kept, histograms.take(table, is_valid.nonzero()[0]))


def _rounds(cells: HistogramCells, term_counts: Indexes, context: Context) -> Iterator[slice]:
    """Split results with these numbers of terms into one or more rounds that each add a bounded number of buckets."""
    size = limits.PROMQL_CHUNK_SAMPLES // (1 + len(cells.table.keys) // max(1, len(cells.table)))
    totals, start = to_offsets(term_counts), 0
    while True:
        context.check()
        end = max(start + 1, int(totals.searchsorted(totals[start] + size, "right")) - 1)
        yield slice(start, end)
        if (start := end) >= len(term_counts):
            return


def _add_runs(
    cells: HistogramCells, slots: Indexes, starts: Indexes, lengths: Indexes, signs: Floats | None, context: Context
) -> tuple[Histograms, Mask]:
    """Return the sum of the histograms in each run of ``slots``, and which sums are valid."""
    tables, validities = [], []
    for some in _rounds(cells, lengths, context):
        terms = expand_runs(starts[some], lengths[some])
        table, is_valid = histograms.add_up(
            cells.table, slots[terms], targets=owners_of(lengths[some]), signs=None if signs is None else signs[terms]
        )
        context.reserve(table.nbytes)
        tables.append(table)
        validities.append(is_valid)
    return histograms.concat(tables), np.concatenate(validities)


def flag_pairs(name: str, values: Floats, cells: HistogramCells | None, context: Context) -> Mask:
    """Return for each sample but the last whether the next is a reset or a change. Another type is both."""
    flags = counters.are_changes(values) if name == "changes" else counters.are_falls(values)
    if cells is None:
        return flags
    old, new = cells.slots[:-1], cells.slots[1:]
    flags |= (old < 0) != (new < 0)
    pairs = ((old >= 0) & (new >= 0)).nonzero()[0]
    for some in _rounds(cells, np.full(len(pairs), 2), context):
        at = pairs[some]
        if name == "changes":
            flags[at] = ~histograms.are_equal(cells.table, left=old[at], right=new[at])
        else:
            flags[at] = histograms.are_resets(cells.table, before=old[at], after=new[at])
    return flags


def _total(windows: Windows, cells: HistogramCells, is_wanted: Mask, *, is_mean: bool) -> tuple[Histograms, Mask]:
    starts, lengths = windows.starts[is_wanted], (windows.ends - windows.starts)[is_wanted]
    table, is_valid = _add_runs(cells, cells.slots, starts, lengths, None, windows.context)
    return histograms.scaled(table, lengths.astype(np.float64), np.divide) if is_mean else table, is_valid


def add_weighted(terms: Histograms, targets: Indexes, weights: Floats, context: Context) -> tuple[Histograms, Mask]:
    """Multiply each term by its weight and add it to its target. Also return which sums are valid."""
    order, lengths = np.argsort(targets, kind="stable"), np.bincount(targets)
    return _add_runs(HistogramCells(order, terms), order, to_offsets(lengths)[:-1], lengths, weights[order], context)


def add_changes(
    cells: HistogramCells, firsts: Indexes, lasts: Indexes, resets: Mask, context: Context
) -> tuple[Histograms, Mask]:
    """Return each last histogram, minus the first, plus each one that a reset follows, and which sums are valid."""
    # If a reset follows the first histogram, it cancels out, and so its layout must not matter.
    before, seconds = count_before(resets), np.minimum(firsts + 1, lasts)
    is_subtracted, reset_counts = before[seconds] == before[firsts], before[lasts] - before[seconds]
    lengths = 1 + is_subtracted + reset_counts
    offsets = to_offsets(lengths)
    starts, terms, signs = offsets[:-1], np.empty(offsets[-1], np.int64), np.ones(offsets[-1])
    terms[starts] = lasts
    terms[expand_runs(starts + 1, reset_counts)] = resets.nonzero()[0][expand_runs(before[seconds], reset_counts)]
    subtracted = offsets[1:][is_subtracted] - 1
    terms[subtracted], signs[subtracted] = firsts[is_subtracted], -1
    return _add_runs(cells, cells.slots[terms], starts, lengths, signs, context)


def _extrapolated_change(
    name: str, windows: Windows, cells: HistogramCells, is_wanted: Mask, metric: str
) -> tuple[Histograms, Mask]:
    """Return the change within each wanted window, stretched over its whole range."""
    is_counter = name != "delta"
    firsts, lasts = windows.starts[is_wanted], windows.ends[is_wanted] - 1
    check_hints(cells, cells.slots[np.append(firsts, lasts)], windows.context, metric, is_counter=is_counter)
    flags: Mask = np.zeros(len(cells.slots) - 1, np.bool_)
    if is_counter:
        flags = flag_pairs("resets", windows.values, cells, windows.context)
    table, is_valid = add_changes(cells, firsts, lasts, flags, windows.context)
    table.fields[HINT] = GAUGE
    first, change = np.zeros(is_wanted.shape), np.zeros(is_wanted.shape)
    first[is_wanted], change[is_wanted] = cells.table.fields[COUNT, cells.slots[firsts]], table.fields[COUNT]
    factors = counters.extrapolation(
        windows, first=first if is_counter else None, change=change, is_rate=name == "rate"
    )
    return histograms.scaled(table, factors[is_wanted]), is_valid


def check_hints(cells: HistogramCells, slots: Indexes, context: Context, metric: str, *, is_counter: bool) -> None:
    """Warn if a gauge is among the histograms of a counter, or the reverse."""
    if ((cells.table.fields[HINT, slots] == GAUGE) == is_counter).any():
        context.warn(f"this native histogram metric is not a {'counter' if is_counter else 'gauge'}: {metric}")


def _last_change(
    windows: Windows,
    cells: HistogramCells,
    compute: Callable[[Windows], tuple[Floats, Mask]],
    metric: str,
    *,
    is_rate: bool,
) -> Result:
    values, present = compute(windows)
    new, old = (cells.slots.take(windows.ends - back, mode="clip") for back in (1, 2))
    if (present & ((new < 0) != (old < 0))).any():
        warn_of_mix(windows.context, metric)
    is_wanted = present & (new >= 0) & (old >= 0)
    terms = np.column_stack([new[is_wanted], old[is_wanted]]).ravel()
    check_hints(cells, terms, windows.context, metric, is_counter=is_rate)
    lengths = np.full(len(terms) // 2, 2)
    if is_rate:
        lengths -= flag_pairs("resets", windows.values, cells, windows.context)[windows.ends[is_wanted] - 2]
    signs = np.tile([1.0, -1.0], len(lengths))
    table, is_valid = _add_runs(cells, terms, 2 * np.arange(len(lengths)), lengths, signs, windows.context)
    table.fields[HINT] = GAUGE
    if is_rate:
        table = histograms.scaled(table, counters.last_interval(windows)[is_wanted], np.divide)
    return values, present & (new < 0) & (old < 0), place_valid(is_wanted, table, is_valid, windows.context, metric)
