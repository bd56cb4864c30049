"""Reads the samples of a selector's runs, as chunks of whole series, so that a long query needs little memory.

For example, ``up{job="api"}`` over 10,000 series with 1,000 samples each is never held as ten million samples.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.promql.input_rows import InputRows, as_column
from cratepy.execution.promql.matching_series import find_series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import expand_runs, to_offsets
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.replicas import group_replicas
from cratepy.functions.promql.series import STALE, Context, Samples, merge_samples, samples_from_rows
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import Selector
from cratepy.model.plan.relations import SeriesInput
from cratepy.storage.series.sample_rows import Positions, SampleRows, read_array

#: The memory of a sample while a chunk is put together.
_SAMPLE_BYTES = 48
#: Runs of this many samples on average are copied as slices, which is then faster than an index for each sample.
_SLICED_RUN_ROWS_MIN = 80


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
    ) -> None:
        """With ``needs_only_names``, a series may be left out if another has its name."""
        self._context = context
        self._replica_labels = selector.replica_labels
        found = find_series(selector, inputs, statement, context, needs_only_names=needs_only_names)
        self._parts = found.parts
        self.labels = found.labels
        # These are for the runs of all parts: the row of ``labels`` or -1, and the length.
        self._series = found.series
        self._lengths = np.concatenate([runs.lengths for runs, _ in self._parts] or [np.zeros(0, np.int64)])
        #: The index of each part's first run, followed by the number of runs.
        self._offsets = [0, *itertools.accumulate([len(runs.starts) for runs, _ in self._parts])]

    def read_chunks(self, step_count: int) -> Iterator[Samples]:
        """Yield the samples of all series, for as many series at a time as can be computed at so many steps."""
        if not self.labels.count:
            return
        wanted = (self._series >= 0).nonzero()[0]
        if max(self._lengths.sum(), self.labels.count * step_count) <= limits.PROMQL_CHUNK_VALUES:
            yield self._read_chunk(self.labels, wanted, 0)
            return
        last_copies = self._gather_replicas(wanted) if self._replica_labels else slice(None)
        series = self._series[wanted]
        sizes = np.maximum(np.bincount(series, self._lengths[wanted]), step_count).cumsum()
        chunks = sizes[last_copies] // limits.PROMQL_CHUNK_VALUES
        bounds = [0, *((chunks[1:] != chunks[:-1]).nonzero()[0] + 1).tolist(), self.labels.count]
        order = np.argsort(series, kind="stable")
        ends = series[order].searchsorted(bounds).tolist()
        for (first, end), (low, high) in zip(itertools.pairwise(bounds), itertools.pairwise(ends), strict=True):
            self._context.check()
            labels = label_sets.take(self.labels, np.arange(first, end))
            yield self._read_chunk(labels, np.sort(wanted[order[low:high]]), first)

    def _gather_replicas(self, wanted: np.ndarray) -> np.ndarray:
        """Renumber the series so that those which will be joined are neighbours. Return the last of them for each."""
        rows, groups = group_replicas(self.labels, self._replica_labels)
        renumbered = np.full(len(self._series), -1)
        renumbered[wanted] = rows.argsort()[self._series[wanted]]
        self._series, self.labels = renumbered, label_sets.take(self.labels, rows)
        return groups.searchsorted(groups, "right") - 1

    def _read_chunk(self, labels: Labels, wanted: np.ndarray, first_series: int) -> Samples:
        """Read the runs with these ascending indexes, which are all those of some series."""
        series, lengths = self._series[wanted] - first_series, self._lengths[wanted]
        self._context.reserve(_SAMPLE_BYTES * int(lengths.sum()))
        floats, others = [], []
        is_float: np.ndarray = np.ones(len(wanted), np.bool_)
        cuts = np.asarray(wanted.searchsorted(self._offsets))
        used, ends = (cuts[1:] > cuts[:-1]).nonzero()[0].tolist(), cuts.tolist()
        for part in used:
            runs, given = self._parts[part]
            in_part = slice(ends[part], ends[part + 1])
            positions = runs.take(wanted[in_part] - self._offsets[part]).positions
            if len(given.fields) == 1:
                floats.append(_read_floats(runs.rows, positions, given))
            else:
                is_float[in_part] = False
                others.append(
                    _read_histograms(labels, np.repeat(series[in_part], lengths[in_part]), runs.rows, positions, given)
                )
        if not others:
            return _arrange(labels, series, lengths, floats)
        return merge_samples(
            [*([_arrange(labels, series[is_float], lengths[is_float], floats)] if floats else []), *others]
        )


def _read_times(rows: SampleRows, positions: Positions, given: SeriesInput) -> np.ndarray:
    """Return the times of rows in milliseconds. The scan's filter has left none that is NULL."""
    times = rows.numbers(as_column(given.time), positions)[0]
    return times // 1000 if given.time.type.has_micros else times


def _read_staleness(rows: SampleRows, positions: Positions, given: SeriesInput) -> np.ndarray | None:
    """Return which rows are staleness markers, or None if none is."""
    return None if given.is_stale is None else rows.flags(as_column(given.is_stale), positions)


def _read_floats(
    rows: SampleRows, positions: Positions, given: SeriesInput
) -> tuple[np.ndarray, np.ndarray, np.ndarray | None]:
    """Return the times and the values of rows, and which of them are samples (None if all)."""
    values, is_valid = rows.numbers(as_column(given.fields[0].expression), positions)
    values = values.astype(np.float64, copy=False)
    if (is_stale := _read_staleness(rows, positions, given)) is not None:
        # An export as text loses the bits of a NaN, so the column has the last word.
        values, is_valid = np.where(is_stale, STALE, values), None if is_valid is None else is_valid | is_stale
    return _read_times(rows, positions, given), values, is_valid


def _read_histograms(
    labels: Labels, series: np.ndarray, rows: SampleRows, positions: Positions, given: SeriesInput
) -> Samples:
    from cratepy.functions.promql import native

    columns = {item.name: read_array(rows, as_column(item.expression), positions) for item in given.fields}
    if (is_stale := _read_staleness(rows, positions, given)) is not None:
        columns["is_stale"] = pa.array(is_stale, pa.bool_())
    return native.from_rows(labels, series, pa.record_batch(columns), _read_times(rows, positions, given))


def _arrange(
    labels: Labels,
    series: np.ndarray,
    lengths: np.ndarray,
    parts: Sequence[tuple[np.ndarray, np.ndarray, np.ndarray | None]],
) -> Samples:
    """Put runs of samples into the order of their series and times. Whole runs are moved if that is enough."""
    times, values, _ = parts[0]
    if len(parts) > 1:
        times, values = (np.concatenate([part[index] for part in parts]) for index in (0, 1))
    if any(part[2] is not None for part in parts):
        is_valid = np.concatenate(
            [np.ones(len(part_times), np.bool_) if mask is None else mask for part_times, _, mask in parts]
        )
        return samples_from_rows(labels, np.repeat(series, lengths)[is_valid], times[is_valid], values[is_valid])
    bounds = to_offsets(lengths)
    order = np.lexsort((times[bounds[:-1]], series))
    if np.count_nonzero(order[1:] < order[:-1]):
        series, lengths = series[order], lengths[order]
        times, values = _move_runs((times, values), bounds[order], lengths)
        bounds = to_offsets(lengths)
    offsets = bounds[series.searchsorted(np.arange(labels.count + 1))]
    is_late = times[1:] <= times[:-1]
    if labels.count > 1:
        is_late[offsets[(offsets > 0) & (offsets < len(times))] - 1] = False
    if np.count_nonzero(is_late):
        return samples_from_rows(labels, np.repeat(series, lengths), times, values)
    return Samples(labels, offsets, times, values)


def _move_runs(columns: Sequence[np.ndarray], starts: np.ndarray, lengths: np.ndarray) -> list[np.ndarray]:
    """Return each column with its runs in the given order."""
    if len(columns[0]) < _SLICED_RUN_ROWS_MIN * len(starts):
        rows = expand_runs(starts, lengths)
        return [column[rows] for column in columns]
    slices = list(map(slice, starts.tolist(), (starts + lengths).tolist()))
    return [np.concatenate([column[run] for run in slices]) for column in columns]
