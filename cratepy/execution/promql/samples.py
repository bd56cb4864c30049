"""Reads the samples of a selector's runs, as chunks of whole series, so that a long query needs little memory.

For example, ``up{job="api"}`` over 10,000 series with 1,000 samples each is never held as ten million samples.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.promql.input_rows import InputRows, as_column
from cratepy.execution.promql.matching_series import find_series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import expand_runs, to_offsets
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.replicas import group_replicas
from cratepy.functions.promql.series import Context, Samples, merge_samples, samples_from_rows
from cratepy.functions.promql.split_counters import group_likely_parts
from cratepy.functions.promql.stream_identities import INTERVALS, STREAM, STREAM_LABELS
from cratepy.functions.promql.thinning import Thinning
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import Selector
from cratepy.model.plan.relations import SeriesInput
from cratepy.storage.series.run_samples import (
    SAMPLE_BYTES,
    RunSamples,
    SelectedRuns,
    ThinningReader,
    join_samples,
    order_samples,
    read_floats,
    to_milliseconds,
)
from cratepy.storage.series.runs import Runs
from cratepy.storage.series.sample_rows import read_array

#: Runs of this many samples on average are copied as slices, which is then faster than an index for each sample.
_SLICED_RUN_ROWS_MIN = 80
#: Starting to build those indexes takes as long as slicing so many runs.
_SLICED_RUNS = 12


class SelectedSeries:
    """The series that match a selector, among the rows of some inputs. Series with equal labels are one."""

    def __init__(
        self,
        selector: Selector,
        inputs: Sequence[InputRows],
        statement: StatementContext,
        context: Context,
        *,
        needs_only_names: bool = False,
        is_partial: bool = False,
    ) -> None:
        """With ``needs_only_names``, a series may be left out if another has its name.

        ``is_partial`` says that the samples will be joined with those of other nodes.
        """
        self._context = context
        found = find_series(
            selector, inputs, statement, context, needs_only_names=needs_only_names, is_partial=is_partial
        )
        self._runs = SelectedRuns(found.parts)
        self.labels = found.labels
        #: The row of ``labels`` for each run, or -1.
        self._series = found.series
        #: For each series, the last one that has to be in its chunk, if any have to stay together.
        self._last_joined: np.ndarray | None = None
        self._may_thin = True
        joining = selector.replica_labels
        if not is_partial and STREAM in self.labels.columns:
            joining += STREAM_LABELS
            # The rate of deltas needs each of them, and the streams of two tables may repeat each other's samples.
            self._may_thin = INTERVALS not in self.labels.columns and sum(rows.has_rows for rows in inputs) == 1
        if joining and not self.labels.columns.keys().isdisjoint(joining):
            self._last_joined = self._gather_joined(joining)

    def read_chunks(self, step_count: int, find_thinning: Callable[[], Thinning | None]) -> Iterator[Samples]:
        """Yield the samples of all series, for as many series at a time as can be computed at so many steps."""
        if not self.labels.count:
            return
        wanted = (self._series >= 0).nonzero()[0]
        thinning = find_thinning() if self._may_thin and self._runs.can_be_thinned else None
        if thinning is None:
            for chunk in self._split(wanted, self._runs.lengths, step_count):
                yield self._read_chunk(*chunk)
            return
        groupings = []
        if STREAM in self.labels.columns:
            # Only all of their samples show whether two streams are parts of one counter.
            groupings = [np.where(self._series >= 0, ids[self._series], -1) for ids in group_likely_parts(self.labels)]
        reader = ThinningReader(self._runs, self._series, groupings, thinning, self._context)
        for labels, numbers, first_series in self._split(wanted, reader.sizes, step_count):
            if (samples := reader.read(labels, numbers, first_series)) is not None:
                yield samples
            else:
                # Thinning leaves too many samples of these series.
                for chunk in self._split(numbers, self._runs.lengths, step_count):
                    yield self._read_chunk(*chunk)

    def _split(
        self, wanted: np.ndarray, sizes: np.ndarray, step_count: int
    ) -> Iterator[tuple[Labels, np.ndarray, int]]:
        """Yield the labels, the runs and the first series of each chunk of some series, given the sizes of all runs."""
        if max(sizes.sum(), self.labels.count * step_count) <= limits.PROMQL_CHUNK_VALUES:
            yield self.labels, wanted, 0
            return
        series = self._series[wanted]
        first_series = int(series.min())
        totals = np.maximum(np.bincount(series - first_series, sizes[wanted]), step_count).cumsum()
        if self._last_joined is not None:
            totals = totals[self._last_joined[first_series : first_series + len(totals)] - first_series]
        chunks = totals // limits.PROMQL_CHUNK_VALUES
        bounds = (np.diff(chunks, prepend=-1, append=-1).nonzero()[0] + first_series).tolist()
        order = np.argsort(series, kind="stable")
        ends = series[order].searchsorted(bounds).tolist()
        for (first, end), (low, high) in zip(itertools.pairwise(bounds), itertools.pairwise(ends), strict=True):
            self._context.check()
            yield label_sets.take(self.labels, np.arange(first, end)), np.sort(wanted[order[low:high]]), first

    def _gather_joined(self, names: Sequence[str]) -> np.ndarray:
        """Make neighbours of the series that differ only in these labels. Return the last of them for each."""
        rows, groups = group_replicas(self.labels, names)
        wanted = self._series >= 0
        renumbered = np.full(len(self._series), -1)
        renumbered[wanted] = rows.argsort()[self._series[wanted]]
        self._series, self.labels = renumbered, label_sets.take(self.labels, rows)
        return groups.searchsorted(groups, "right") - 1

    def _read_chunk(self, labels: Labels, wanted: np.ndarray, first_series: int) -> Samples:
        """Read the runs with these ascending indexes, which are all those of some series."""
        series = self._series[wanted] - first_series
        lengths = self._runs.lengths[wanted]
        self._context.reserve(SAMPLE_BYTES * int(lengths.sum()))
        floats = []
        others = []
        is_float: np.ndarray = np.ones(len(wanted), np.bool_)
        for runs, given, places in self._runs.split(wanted):
            if len(given.fields) == 1:
                floats.append(read_floats(runs, given))
            else:
                is_float[places] = False
                others.append(_read_histograms(labels, series[places].repeat(lengths[places]), runs, given))
        if not others:
            return _arrange(labels, series, lengths, floats)
        return merge_samples(
            [*([_arrange(labels, series[is_float], lengths[is_float], floats)] if floats else []), *others]
        )


def _read_histograms(labels: Labels, series: np.ndarray, runs: Runs, given: SeriesInput) -> Samples:
    from cratepy.functions.promql import native

    rows = runs.rows
    positions = runs.positions
    columns = {item.name: read_array(rows, as_column(item.expression), positions) for item in given.fields}
    if given.is_stale is not None and (is_stale := rows.flags(as_column(given.is_stale), positions)) is not None:
        columns["is_stale"] = pa.array(is_stale, pa.bool_())
    times, _ = rows.numbers(as_column(given.time), positions)
    return native.from_rows(labels, series, pa.record_batch(columns), to_milliseconds(times, given))


def _arrange(labels: Labels, series: np.ndarray, lengths: np.ndarray, parts: Sequence[RunSamples]) -> Samples:
    """Put runs of samples into the order of their series and times. Whole runs are moved if that is enough."""
    times, values, is_valid = join_samples(parts)
    if is_valid is not None:
        return samples_from_rows(labels, np.repeat(series, lengths)[is_valid], times[is_valid], values[is_valid])
    bounds = to_offsets(lengths)
    order = np.lexsort((times[bounds[:-1]], series))
    if np.count_nonzero(order[1:] < order[:-1]):
        series, lengths = series[order], lengths[order]
        times, values = _move_runs((times, values), bounds[order], lengths)
        bounds = to_offsets(lengths)
    offsets = bounds[series.searchsorted(np.arange(labels.count + 1))]
    return order_samples(labels, offsets, RunSamples(times, values, None))


def _move_runs(columns: Sequence[np.ndarray], starts: np.ndarray, lengths: np.ndarray) -> list[np.ndarray]:
    """Return each column with its runs in the given order."""
    if len(columns[0]) < _SLICED_RUN_ROWS_MIN * (len(starts) - _SLICED_RUNS):
        rows = expand_runs(starts, lengths)
        return [column[rows] for column in columns]
    slices = list(map(slice, starts.tolist(), (starts + lengths).tolist()))
    return [np.concatenate([column[run] for run in slices]) for column in columns]
