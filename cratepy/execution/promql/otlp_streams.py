"""Finds the streams (:mod:`cratepy.functions.promql.streams`) in the stored series of OTLP, and labels them.

Stored series with the same labels are different streams. So are the cumulative points of one stored series that differ
in their start time, as those of a server's worker processes do. Nearly always, each series has one cumulative stream,
and a node that has all samples then labels nothing.

A restart does not prove a reset. Suppose that a counter was at 100, and the restarted process first reports 120. It may
have counted 120 new events, or it may observe a total that outlives it, such as the bytes that its host has sent. A
zero is inserted only if the new stream's rate explains those 120.

No tolerance for start times suits every sender, and trying all pairs of streams would take quadratic time. A few
groupings by start and by resource are tried instead. If a stream still pauses just where another has a fitting point,
the reply gets a warning. Overlapping streams with the same resource or start are not thinned, so all points are seen.
Senders can also take over each other's streams, which ``functions.promql.stray_points`` finds at falls and jumps.

Jittering starts of deltas get a warning instead of a correction, because a late start can also be a true pause, and an
early one a second process. A summary hides the falls within it, so mixed senders show only where points are read.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.promql.input_rows import as_column
from cratepy.functions.promql.arrays import owners_of
from cratepy.functions.promql.labels import SELECTIONS
from cratepy.functions.promql.series import Context
from cratepy.functions.promql.stream_identities import DELTA, RESTARTING, STREAM
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.promql import AS_RATES, AS_SUMS, AS_VALUES
from cratepy.model.plan.relations import SeriesInput
from cratepy.resources.work_budget import spend_work
from cratepy.storage.series.run_samples import to_milliseconds
from cratepy.storage.series.runs import Runs
from cratepy.storage.series.sample_rows import Positions, SampleRows, StoredRows

#: The rough time in nanoseconds for sorting a row into its stream, and for labelling a run.
_ROW_NS, _RUN_NS = 100, 3_000
#: The memory of the cached starts of a block, and of each of its runs.
_ENTRY_BYTES: Final = 600
_RUN_BYTES: Final = 100


class StoredSeries(msgspec.Struct, frozen=True, eq=False):
    """A stored series. ``target`` has the labels of its ``target_info``, if it has one."""

    name: str
    kind: str
    labels: Mapping[str, str]
    target: tuple[tuple[str, str], ...]
    is_delta: bool
    #: A digest of its key, which is the same on every node.
    id: int
    #: A hash of the name and the labels.
    labels_hash: int
    size_bytes: int


class DescribedRuns(NamedTuple):
    """Some runs, and the series of each."""

    runs: Runs
    series: Sequence[StoredSeries]


class StreamFinder:
    """Labels the streams of one input, for a selector with this ``stream_use``."""

    def __init__(self, given: SeriesInput, start: Column | None, use: str, context: Context) -> None:
        self._given = given
        self._time = as_column(given.time)
        self._start = start
        self._use = use
        self._context = context
        self._streams: dict[Hashable, StoredSeries] = {}
        #: The first and the last time in each *lane* of a series of deltas. The runs of a lane do not overlap.
        self._lanes: dict[tuple[StoredSeries, int], tuple[int, int]] = {}

    def label(self, parts: Sequence[DescribedRuns], *, is_partial: bool) -> Iterator[DescribedRuns]:
        """Yield runs that each have one stream. With ``is_partial``, other nodes may have further streams."""
        starts = [self._find_starts(part.runs) for part in parts]
        if not is_partial and self._are_ordinary(parts, starts):
            yield from parts
            return
        for part, run_starts in zip(parts, starts, strict=True):
            self._context.check()
            spend_work(_RUN_NS * len(part.series))
            if self._use in (AS_RATES, AS_SUMS) and any(stored.is_delta for stored in part.series):
                is_delta = np.array([stored.is_delta for stored in part.series])
                yield self._split_deltas(_take(part, is_delta.nonzero()[0]))
                if not is_delta.all():
                    yield self._split_by_start(_take(part, (~is_delta).nonzero()[0]))
            elif run_starts is None:
                yield self._split_by_start(part)
            else:
                yield DescribedRuns(part.runs, list(map(self._label_stream, part.series, run_starts)))

    def read_intervals(self, rows: SampleRows, positions: np.ndarray) -> pa.Array:
        """Return the milliseconds from the start of each point to its time, or NULL if it has no earlier start."""
        starts = _read_micros(rows, self._start, positions, len(positions))
        lengths = _read_micros(rows, self._time, positions, len(positions)) - starts
        return pa.array(lengths / 1000, mask=(starts <= 0) | (lengths <= 0))

    def _are_ordinary(self, parts: Sequence[DescribedRuns], starts: Sequence[list[int] | None]) -> bool:
        """Return True if each series has one stream, which needs no special treatment."""
        streams: set[tuple[StoredSeries, int]] = set()
        for part, run_starts in zip(parts, starts, strict=True):
            if run_starts is None:
                return False
            streams.update(zip(part.series, run_starts, strict=True))
        takes_deltas = self._use == AS_VALUES
        return len({stored.labels_hash for stored, _ in streams if takes_deltas or not stored.is_delta}) == len(streams)

    def _find_starts(self, runs: Runs) -> list[int] | None:
        """Return the start time of each run, or None if a run has several. Those of long ranges are cached."""
        if self._start is None or not runs.rows.may_be_true(self._start):
            return [0] * len(runs.starts)

        def read() -> list[int] | None:
            self._context.check()
            starts = _read_micros(runs.rows, self._start, runs.positions, runs.row_count)
            firsts = starts[runs.starts]
            return None if np.count_nonzero(starts != firsts.repeat(runs.lengths)) else firsts.tolist()

        # A short range of a dashboard moves on, and its blocks are cached anyway.
        if runs.stretches is None or not runs.is_streamed:
            return read()
        assert isinstance(runs.rows, StoredRows)
        key = ("starts", runs.rows.origin, runs.rows.sources[self._start.id], runs.stretches.table.tobytes())
        size = _ENTRY_BYTES + _RUN_BYTES * len(runs.starts)
        cached: tuple[list[int] | None] = SELECTIONS.get(key) or SELECTIONS.put(key, (read(),), size=size)
        return cached[0]

    def _split_by_start(self, part: DescribedRuns) -> DescribedRuns:
        runs = part.runs
        spend_work(_ROW_NS * runs.row_count)
        starts = _read_micros(runs.rows, self._start, runs.positions, runs.row_count)
        times = _read_micros(runs.rows, self._time, runs.positions, runs.row_count)
        # Some senders claim a restart with every point. Such a run stays whole, instead of giving a stream for each.
        is_restart: np.ndarray = np.append(True, (starts[1:] >= times[:-1]) & (times[1:] > times[:-1]))
        is_restart[runs.starts] = True
        is_whole = np.logical_and.reduceat(is_restart, runs.starts) & (runs.lengths > 2)
        is_gauge = np.array([stored.kind == "gauge" for stored in part.series])
        is_restarting = (is_whole & ~is_gauge & np.logical_and.reduceat(starts < times, runs.starts)).tolist()
        is_whole |= is_gauge
        starts = np.where(is_whole.repeat(runs.lengths), starts[runs.starts].repeat(runs.lengths), starts)
        split, origins = _split_runs(runs, starts)
        streams = [
            self._label_stream(part.series[run], start, is_restarting=is_restarting[run]) for run, start in origins
        ]
        return DescribedRuns(split, streams)

    def _split_deltas(self, part: DescribedRuns) -> DescribedRuns:
        """Label deltas so that no two of one millisecond have the same labels, because only one would be read."""
        runs = part.runs
        spend_work(_ROW_NS * runs.row_count)
        times = to_milliseconds(runs.rows.numbers(self._time, runs.positions)[0], self._given)
        firsts = np.minimum.reduceat(times, runs.starts).tolist()
        lasts = np.maximum.reduceat(times, runs.starts).tolist()
        lanes = list(map(self._choose_lane, part.series, firsts, lasts))
        split, origins = _split_runs(runs, _count_repeats(runs, times))
        streams = [self._label_stream(part.series[run], 0, f"{lanes[run]} {repeat}") for run, repeat in origins]
        return DescribedRuns(split, streams)

    def _choose_lane(self, stored: StoredSeries, first_ms: int, last_ms: int) -> int:
        """Return the first lane that has room for a run. There are at most as many lanes as runs."""
        lane = 0
        while (used := self._lanes.get((stored, lane))) is not None and used[0] <= last_ms and first_ms <= used[1]:
            lane += 1
        used = used or (first_ms, last_ms)
        self._lanes[stored, lane] = (min(used[0], first_ms), max(used[1], last_ms))
        return lane

    def _label_stream(
        self, stored: StoredSeries, start: int, lane: str = "0", *, is_restarting: bool = False
    ) -> StoredSeries:
        key = (stored, start, lane, is_restarting)
        if key not in self._streams:
            # The start of a gauge means nothing. The id of a column stands for its table on every node.
            start = 0 if stored.kind == "gauge" else max(start, 0)
            # Unless they are deltas, sum_over_time has to see the same samples as count_over_time.
            stored_id = 0 if self._use == AS_SUMS and not stored.is_delta else stored.id
            labels = {**stored.labels, STREAM: f"{self._time.id} {stored_id} {start}"}
            if is_restarting:
                labels[RESTARTING] = "true"
            if stored.is_delta:
                labels[DELTA] = lane
            self._streams[key] = msgspec.structs.replace(stored, labels=labels)
        return self._streams[key]


def _take(part: DescribedRuns, indexes: np.ndarray) -> DescribedRuns:
    return DescribedRuns(part.runs.take(indexes), [part.series[index] for index in indexes.tolist()])


def _read_micros(rows: SampleRows, column: Column | None, positions: Positions, row_count: int) -> np.ndarray:
    """Return timestamps in microseconds, with 0 for a missing one."""
    if column is None:
        return np.zeros(row_count, np.int64)
    times, is_valid = rows.numbers(column, positions)
    if is_valid is not None:
        times = np.where(is_valid, times, 0)
    return times if column.type.has_micros else times * 1000


def _count_repeats(runs: Runs, times: np.ndarray) -> np.ndarray:
    """Return for each row how many earlier rows of its run have the same time."""
    repeats: np.ndarray = np.zeros(len(times), np.int64)
    is_later: np.ndarray = np.append(True, times[1:] > times[:-1])
    is_later[runs.starts] = True
    if not is_later.all():
        order = np.lexsort((times, owners_of(runs.lengths)))
        is_first: np.ndarray = np.append(True, np.diff(times[order]) != 0)
        is_first[runs.starts] = True
        places = np.arange(len(times))
        repeats[order] = places - np.maximum.accumulate(places * is_first)
    return repeats


def _split_runs(runs: Runs, values: np.ndarray) -> tuple[Runs, list[tuple[int, int]]]:
    """Split each run by a value of its rows. Also return the old run and the value of each new one."""
    if np.array_equal(values, values[runs.starts].repeat(runs.lengths)):
        return runs, list(enumerate(values[runs.starts].tolist()))
    owners = owners_of(runs.lengths)
    order = np.lexsort((values, owners))
    starts = np.union1d(runs.starts, np.diff(values[order]).nonzero()[0] + 1)
    spend_work(_RUN_NS * len(starts))
    positions = runs.with_listed_positions().all_positions[order]
    split = Runs(runs.rows, positions, starts, np.diff(starts, append=len(order)))
    return split, list(zip(owners[starts].tolist(), values[order[starts]].tolist(), strict=True))
