"""Runs the merges of a shard copy concurrently with its writes, refreshes and flushes, and implements OPTIMIZE.

:mod:`cratepy.storage.maintenance.merge_policy` chooses the segments. A merge holds the maintenance lock only to choose
its sources and to publish the result. In between it reads immutable segments and writes a private one, calling
``pause`` after each block so that the caller can throttle it.

Rows can be deleted during a merge, either by a refresh or pending in the write buffer. Both kinds are translated to the
new segment's rows when it is published. A failure before then loses only the partial files: a full disk defers
maintenance, an I/O error fails the copy, and after any other error only merges back off.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from functools import partial
from typing import Final

import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.errors import DiskFull, SegmentBuildFailed
from cratepy.resources import bulk
from cratepy.resources.memory import LEDGER, Use
from cratepy.runtime.abandonment import IS_ABANDONED, Abandoned, end_if_abandoned
from cratepy.runtime.loop_priority import LOOP_PRIORITY
from cratepy.storage.core.health import DEFERRABLE_ERRORS
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.index.allowances import BuildPostponed, BuildTerms, LimitExceeded, owning
from cratepy.storage.index.specs import IndexSpec
from cratepy.storage.maintenance import index_files, segment_files
from cratepy.storage.maintenance.merge_policy import (
    SegmentSize,
    choose_compaction,
    choose_conversions,
    choose_expunge,
    choose_leftovers,
    choose_merge,
    choose_optimize,
    find_shrinking,
)
from cratepy.storage.maintenance.merged_rows import MergePlan, map_rows_to_merged, needs_unpacking, plan_merge
from cratepy.storage.maintenance.old_runs import RunSize, describe_runs, find_newest_ms, list_joins
from cratepy.storage.maintenance.segment_sizes import describe_segment, estimate_written_bytes
from cratepy.storage.read.vector_indexes import add_vector_indexes, indexed_sources, missing_indexes
from cratepy.storage.segment.block_pieces import count_pieces
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.text.fields import text_fields
from cratepy.support.records import dataclass

#: The largest segment that an automatic merge produces for a table with full-text indexes, whose build keeps the text
#: in memory.
TEXT_MERGE_BYTES_MAX: Final = 512 * limits.MIB
#: The free space that a merge must leave is capped at this multiple of what it writes.
_SPARE_TIMES: Final = 4
#: A merge holds a run as it was read, in sorted order, and partly encoded.
_RUN_COPIES: Final = 3
#: A segment may lose files, gain others, and be rewritten. Whatever is left after that is done in the background.
_INDEX_ROUNDS_PER_SEGMENT: Final = 3
#: A throttling callback, called with the size of each block written or read and with no lock held.
Pause = Callable[[int], None]


#: Says whether some work includes the file of an index.
_Choice = Callable[[IndexSpec], bool]
_Joined = frozenset[tuple[int, int]]


def no_pause(written_bytes: int) -> None:
    """Do nothing. This is the ``Pause`` callback for unthrottled work."""


@dataclass(frozen=True, slots=True)
class _MergeTask:
    """A reserved merge: the segments ``sources`` will become segment ``number``."""

    number: int
    sources: frozenset[int]
    #: The old runs among them that are to become one, as in `MergePlan`.
    joined: _Joined = frozenset()


def _identify(segments: Sequence[LiveSegment]) -> tuple[tuple[int, int], ...]:
    """Return a value that changes with the segments and their deletes, and that does not keep them open."""
    return tuple((live.segment.number, live.deleted) for live in segments)


class ShardMerger:
    """Merges the segments of one shard copy. Several merges may run at once on worker threads."""

    def __init__(self, core: ShardCore) -> None:
        self._core = core
        #: The segments that were last found to need no merge, as given by ``_identify``.
        self._checked_segments: tuple[tuple[int, int], ...] | None = None
        self._checked_layout: Layout | None = None
        #: The last operation at the time when writing was reported to have stopped, and at the last OPTIMIZE.
        self._quiet_seq_no: int | None = None
        self._optimized_seq_no: int | None = None
        #: The source segments of the last merge that failed.
        self._failed_sources: frozenset[int] = frozenset()
        #: The time of the rows that were written last to this copy, and to any partition of its table on this node.
        self.newest_ms: int | None = None
        self.table_newest_ms: int | None = None
        #: True if the copy had runs, when it was last settled, that can be joined once all of them are old.
        self.has_runs_to_join = False
        #: The runs of each segment by its number, because describing them looks at every block.
        self._described: dict[int, list[RunSize]] = {}
        self._described_layout: Layout | None = None

    @property
    def _is_deferred(self) -> bool:
        return self._core.health.is_maintenance_deferred or self._core.merge_builds.is_backing_off

    @property
    def is_wanted(self) -> bool:
        """Return True if :meth:`merge` may find work. Cheap while the segments and the definition are unchanged."""
        core = self._core
        if core.health.is_stopping or self._is_deferred or core.is_idle or core.cold is not None:
            return False
        if core.merge_builds.problem is not None:
            return True
        if not core.open_segments:
            return False
        return core.layout is not self._checked_layout or _identify(core.open_segments) != self._checked_segments

    def check_settled(self) -> bool:
        """Return True if no merge runs or is wanted, and remember that. Call under the maintenance lock."""
        core = self._core
        if core.cold is not None:
            return True
        segments, layout = core.state.segments, core.layout
        sizes = self._sizes(segments)
        self._note_fully_merged(sizes)
        if (
            core.merges
            or self._find_unindexed(segments, sizes)
            or self._list_outdated()
            or self._choose(sizes, bytes_min=0, bytes_max=limits.MERGE_BYTES_MAX)
            or self._choose_join(sizes, bytes_min=0, bytes_max=limits.MERGE_BYTES_MAX)
        ):
            return False
        self.newest_ms = find_newest_ms(segments, layout)
        self.has_runs_to_join = self.newest_ms is not None and any(self._list_joins(sizes, newest_ms=sys.maxsize))
        self._checked_segments, self._checked_layout = _identify(segments), layout
        core.merge_builds.record_success()
        return True

    @property
    def _is_idle_and_optimized(self) -> bool:
        """Return True for an idle copy in which an OPTIMIZE without options would find nothing to merge."""
        core = self._core
        if not core.is_idle or core.layout is not self._checked_layout or self.has_runs_to_join:
            return False
        return all(entry.number in core.fully_merged for entry in core.manifest.segments)

    def _note_fully_merged(self, sizes: Sequence[SegmentSize]) -> None:
        """Record the segments that have their lasting size. Call under the maintenance lock."""
        core = self._core
        segments = core.state.segments
        shrinking = find_shrinking(sizes, bytes_max=self._bytes_max)
        newest_ms = find_newest_ms(segments, core.layout)
        if newest_ms is not None:
            for (first, end), _ in self._list_joins(sizes, newest_ms=max(newest_ms, self.table_newest_ms or newest_ms)):
                shrinking.update(range(first, end))
        core.fully_merged = frozenset(
            live.segment.number for index, live in enumerate(segments) if index not in shrinking
        )

    @property
    def merges_max(self) -> int:
        """Return the maximum number of concurrent merges (table setting ``merge.scheduler.max_thread_count``)."""
        value = self._core.layout.definition.settings.get("merge.scheduler.max_thread_count")
        return value if isinstance(value, int) and value > 0 else limits.MERGE_THREADS_MAX

    @property
    def _bytes_max(self) -> int:
        """Return the maximum size of a segment that a background merge may create."""
        has_indexes = text_fields(self._core.layout.definition) or indexed_sources(self._core.layout)
        return TEXT_MERGE_BYTES_MAX if has_indexes else limits.MERGE_BYTES_MAX

    def merge(self, *, bytes_min: int, bytes_max: int, pause: Pause, is_quiet: bool = False) -> bool:
        """Run the merge that the policy prefers within the size range, and return True if one was run.

        Return False if there is none, if too many merges are running, or if the disk lacks space for it. ``is_quiet``
        says that writing has stopped. Until the next write, all calls then also merge a few small segments, and convert
        the others. With nothing to merge, old runs are joined. After that, a call that allows large merges rewrites a
        segment that lacks a vector index, or updates the indexes of columns in one. Raises ShardFailed, DiskFull and
        SegmentBuildFailed.
        """
        core = self._core
        with core.maintenance_lock:
            core.raise_if_unusable()
            if is_quiet:
                self._quiet_seq_no, self._checked_segments = core.history.max_seq_no, None
            if len(core.merges) >= self.merges_max or core.cold is not None:
                return False
            segments = core.state.segments
            sizes = self._sizes(segments)
            self.newest_ms = find_newest_ms(segments, core.layout)
            choice, joined = self._choose(sizes, bytes_min=bytes_min, bytes_max=bytes_max), _Joined()
            if choice is None and (join := self._choose_join(sizes, bytes_min=bytes_min, bytes_max=bytes_max)):
                choice, joined = join
            # Small merges must not delay each other, so they leave building vector indexes to the large ones.
            may_take_long = bytes_max > limits.MERGE_SMALL_BYTES_MAX
            if choice is None and may_take_long:
                choice = self._find_unindexed(segments, sizes)
            work: Callable[[], None] | None = None
            if choice is not None and not self._missing_bytes([choice], segments):
                task = replace(self._reserve(segments[slice(*choice)]), joined=joined)
                work = partial(self._run, task, pause, indexes_vectors=may_take_long)
            elif may_take_long:
                work = self._reserve_index_update(pause, lambda spec: spec.allowance is None)
            if work is None:
                if choice is None:
                    self.check_settled()
                else:
                    self._note_fully_merged(sizes)
                return False
        work()
        return True

    def build_expression_index(self, pause: Pause) -> bool:
        """Give one segment the indexes of expressions that it lacks, or return False if that cannot be done now.

        ``pause`` is called often, and may raise. Raises the errors of a merge.
        """
        core = self._core
        with core.maintenance_lock:
            core.raise_if_unusable()
            if core.merges.waiting_merges or not self.lacks_expression_index:
                return False
            for number, live in self._list_outdated().items():
                if number not in core.merges.sources() and not needs_unpacking(live.segment, core.layout):
                    if work := self._reserve_files(live, pause, lambda spec: spec.allowance is not None):
                        break
            else:
                return False
        work()
        return True

    @property
    def lacks_expression_index(self) -> bool:
        """Return True if an open segment lacks the file of a valid index of an expression."""
        core = self._core
        if core.cold is not None or not any(index.expressions for index in core.layout.definition.sorted_indexes):
            return False
        missing = (index_files.list_missing(live.segment, core.layout) for live in core.open_segments)
        return any(spec.allowance is not None for specs in missing for spec in specs)

    def update_indexes(self, *, flush: Callable[[], None]) -> None:
        """Give all segments the table's sorted indexes and analyzers. Raises the errors of a merge.

        ``flush`` frees the files of each segment that gets a new text index, so that the shard does not double in size.
        """
        core = self._core
        with core.maintenance_lock:
            # Later segments get their indexes as they are written, so writers cannot prolong this.
            rounds = _INDEX_ROUNDS_PER_SEGMENT * len(core.state.segments)
        for _ in range(rounds):
            with core.maintenance_lock:
                core.merges.wait_for_all(
                    unless=lambda: (
                        core.health.is_closing
                        or IS_ABANDONED.get()()
                        or core.merges.sources().isdisjoint(self._list_outdated())
                    )
                )
                end_if_abandoned()
                core.raise_if_unusable()
                if not self._list_outdated():
                    return
                has_old_texts = bool(self._list_old_texts())
                if (work := self._reserve_index_update(no_pause, lambda _spec: True)) is None:
                    raise core.health.on_insufficient_space(f"the indexes of {core} need more free disk space")
            work()
            if has_old_texts:
                flush()

    def _list_old_texts(self) -> set[int]:
        """Return the numbers of the segments whose texts have to be indexed again. Call under the maintenance lock."""
        core = self._core
        with core.health.fail_on_error():
            return core.text.list_outdated(core.state.segments, core.layout)

    def _list_outdated(self) -> dict[int, LiveSegment]:
        """Return the segments whose files or packing do not fit the table's indexes, by their numbers."""
        core = self._core
        layout = core.layout
        if layout.definition.cold is not None:
            return {}  # The files are being moved.
        segments, old_texts = core.state.segments, self._list_old_texts()
        return {
            live.segment.number: live
            for live in segments
            if live.segment.number in old_texts
            or not index_files.has_wanted_files(live.segment.entry, layout)
            or needs_unpacking(live.segment, layout)
        }

    def _reserve_index_update(self, pause: Pause, is_chosen: _Choice) -> Callable[[], None] | None:
        """Reserve an outdated segment for which the disk has space, and return the work on it, or else None.

        Call under the maintenance lock.
        """
        core = self._core
        for number, live in self._list_outdated().items():
            if number in core.merges.sources():
                continue
            kept = index_files.list_kept(live.segment, core.layout)
            if len(kept) < len(live.segment.index_files):
                # This needs no space, and must not wait for the files that do.
                live.segment.set_index_files(kept)
                return lambda: None
            needs_rewrite = needs_unpacking(live.segment, core.layout) or number in self._list_old_texts()
            if needs_rewrite and not self._missing_bytes([(0, 1)], [live]):
                return partial(self._run, self._reserve([live]), pause)
            if work := self._reserve_files(live, pause, is_chosen):
                return work
        return None

    def _reserve_files(self, live: LiveSegment, pause: Pause, is_chosen: _Choice) -> Callable[[], None] | None:
        """Reserve a segment that lacks some of the chosen files, and return the work on it if the disk has space."""
        layout = self._core.layout
        specs = list(filter(is_chosen, index_files.list_missing(live.segment, layout)))
        if not specs or self._count_lacking_bytes(index_files.estimate_missing_bytes(live.segment, layout)):
            return None
        specs.sort(key=lambda spec: spec.allowance is not None)  # Columns need not wait for expressions.
        return partial(self._add_indexes, self._reserve([live]), live.segment, specs, layout, pause)

    def _add_indexes(
        self, task: _MergeTask, segment: Segment, specs: Sequence[IndexSpec], layout: Layout, pause: Pause
    ) -> None:
        """Write and publish some indexes of a reserved segment. The next flush makes that durable."""
        core = self._core

        def check(spec: IndexSpec) -> None:
            pause(0)  # Raises when the node is stopping.
            core.health.raise_if_stopping()
            current = index_files.list_wanted(segment.entry, core.layout).get(spec.signature)
            if current is None or current.has_failed:
                raise BuildPostponed
            if spec.allowance is not None and (core.merges.waiting_merges or is_abandoned()):
                raise BuildPostponed

        is_abandoned = IS_ABANDONED.get()
        try:
            for spec in specs:
                check_spec, added = partial(check, spec), None
                with (
                    core.merge_builds.record_errors(),
                    suppress(BuildPostponed, LimitExceeded, Abandoned),
                    LOOP_PRIORITY.being_patient(pause is not no_pause),
                    owning(BuildTerms(check_spec)),
                ):
                    added = index_files.write_index(
                        core.files, core.directory, segment, spec, layout, number=task.number, check=check_spec
                    )
                if added is not None:
                    with core.maintenance_lock:
                        core.raise_if_unusable()
                        segment.set_index_files([*(stored.entry for stored in segment.index_files.values()), added])
        except OSError, SegmentDamaged:
            with core.health.fail_on_error():
                raise
        finally:
            core.merges.end(task.number)

    def _find_unindexed(self, segments: Sequence[LiveSegment], sizes: Sequence[SegmentSize]) -> tuple[int, int] | None:
        """Return the range of the first idle segment that must be rewritten to get a vector index, or None."""
        for index, live in enumerate(segments):
            if not sizes[index].is_busy and missing_indexes(live.segment, self._core.layout):
                return index, index + 1
        return None

    def _choose(self, sizes: Sequence[SegmentSize], *, bytes_min: int, bytes_max: int) -> tuple[int, int] | None:
        """Return the range of segments to merge next within the size limits, or None if there is none.

        For a table that is to be compacted (a read-only one), the range comes from ``choose_compaction`` and not from
        the ordinary merge policy.
        """
        core = self._core
        if core.layout.is_compacted:
            ranges = [choice] if (choice := choose_compaction(sizes, bytes_max=self._bytes_max)) else []
        elif choice := choose_merge(sizes, bytes_min=bytes_min, bytes_max=min(bytes_max, self._bytes_max)):
            return choice
        elif self._quiet_seq_no == core.history.max_seq_no:
            ranges = choose_leftovers(sizes, bytes_max=self._bytes_max)
        else:
            return None
        for first, end in ranges:
            if bytes_min <= min(sum(size.live_bytes for size in sizes[first:end]), limits.MERGE_BYTES_MAX) <= bytes_max:
                return first, end
        return None

    def _choose_join(
        self, sizes: Sequence[SegmentSize], *, bytes_min: int, bytes_max: int
    ) -> tuple[tuple[int, int], _Joined] | None:
        """Return a range of segments within the size limits, and the old runs in it to join, or None.

        Other partitions count for the age only once this one is no longer written. A backfill would otherwise have its
        runs rewritten for every few more, and a row with a wrong time would make the newest runs old.
        """
        core = self._core
        if (newest_ms := find_newest_ms(core.state.segments, core.layout)) is None:
            return None
        if core.history.max_seq_no in (self._quiet_seq_no, self._optimized_seq_no) and self.table_newest_ms is not None:
            newest_ms = max(newest_ms, self.table_newest_ms)
        for (first, end), joined in self._list_joins(sizes, newest_ms=newest_ms):
            if bytes_min <= min(sum(size.live_bytes for size in sizes[first:end]), limits.MERGE_BYTES_MAX) <= bytes_max:
                return (first, end), joined
        return None

    def _list_joins(self, sizes: Sequence[SegmentSize], *, newest_ms: int) -> Iterator[tuple[tuple[int, int], _Joined]]:
        """Yield ranges of segments with the runs in them that are worth joining.

        There are none in a table with text or vector indexes, which would have to be built again.
        """
        segments, layout = [live.segment for live in self._core.state.segments], self._core.layout
        if text_fields(layout.definition) or indexed_sources(layout):
            return
        known = self._described if self._described_layout is layout else {}
        described = {
            segment.number: known.get(segment.number) or describe_runs(segment, layout) for segment in segments
        }
        self._described, self._described_layout = described, layout
        indexes = {number: index for index, number in enumerate(described)}
        pairs = zip(sizes, described.values(), strict=True)
        all_runs = [
            replace(run, times_ms=None) if size.is_busy else run for size, shard_runs in pairs for run in shard_runs
        ]
        for runs in list_joins(all_runs, newest_ms=newest_ms):
            joined = frozenset((run.segment, run.run.blocks.start) for run in runs)
            yield (indexes[runs[0].segment], indexes[runs[-1].segment] + 1), joined

    def enforce_segment_limit(self) -> None:
        """Run small merges while the shard has too many segments.

        Called after a refresh, in case background merging falls behind.
        """
        with suppress(*DEFERRABLE_ERRORS):
            while len(self._core.open_segments) > limits.SEGMENTS_MAX and not self._is_deferred:
                if not self.merge(bytes_min=0, bytes_max=limits.MERGE_SMALL_BYTES_MAX, pause=no_pause):
                    return

    def optimize(self, *, segments_max: int | None, only_expunge_deletes: bool, is_quiet: bool) -> None:
        """Merge down to ``segments_max`` segments if that is given, or else expunge deletes if that is asked for.

        Both raise DiskFull if the disk lacks space. With neither option, convert the segments and run every merge that
        the policy wants, as far as there is space. ``is_quiet`` adds those that it wants once writing has stopped.
        Each form first waits for the running merges.
        """
        if segments_max is not None:
            self._merge_ranges(partial(self._choose_optimize, segments_max=segments_max))
        elif only_expunge_deletes:
            self._merge_ranges(choose_expunge)
        elif not self._is_idle_and_optimized:
            # Converting comes first, because it sorts the rows once for good, and the policy then only copies them.
            self._merge_ranges(partial(self._choose_conversions, is_quiet=is_quiet))
            self._optimized_seq_no = self._core.history.max_seq_no
            while self.merge(bytes_min=0, bytes_max=limits.MERGE_BYTES_MAX, pause=no_pause):
                pass

    def compact(self, pause: Pause) -> None:
        """Merge into as few converted segments as possible, with long runs and without deleted rows.

        The codec stays the table's, so that queries are as fast as before. A lack of space ends the work early.
        """
        core, ranges = self._core, list[tuple[int, int]]()

        def choose(sizes: Sequence[SegmentSize]) -> list[tuple[int, int]]:
            choice = choose_compaction([replace(size, is_compressed=True) for size in sizes], bytes_max=self._bytes_max)
            ranges[:] = [choice] if choice and not self._missing_bytes([choice], core.state.segments) else []
            return ranges

        with suppress(DiskFull, SegmentBuildFailed):
            for _ in core.state.segments:
                self._merge_ranges(choose, pause)
                if not ranges:
                    break
            self._optimized_seq_no, self.table_newest_ms = core.history.max_seq_no, sys.maxsize
            try:
                while self.merge(bytes_min=0, bytes_max=limits.MERGE_BYTES_MAX, pause=pause):
                    pass
            finally:
                self.table_newest_ms = None

    def _choose_optimize(self, sizes: Sequence[SegmentSize], *, segments_max: int) -> list[tuple[int, int]]:
        """Return the ranges that leave at most so many segments, no oversized block and no missing vector index."""
        marked = [
            replace(size, is_converted=False)
            if max(map(count_pieces, live.segment.blocks)) > 1 or missing_indexes(live.segment, self._core.layout)
            else size
            for size, live in zip(sizes, self._core.state.segments, strict=True)
        ]
        return choose_optimize(marked, segments_max)

    def _choose_conversions(self, sizes: Sequence[SegmentSize], *, is_quiet: bool) -> list[tuple[int, int]]:
        """Return the ranges that convert the segments, without those for which the disk has no space."""
        ranges: list[tuple[int, int]] = []
        choose = choose_leftovers if is_quiet else choose_conversions
        for choice in choose(sizes, bytes_max=self._bytes_max):
            if not self._missing_bytes([*ranges, choice], self._core.state.segments):
                ranges.append(choice)
        return ranges

    def _merge_ranges(
        self, choose: Callable[[Sequence[SegmentSize]], Sequence[tuple[int, int]]], pause: Pause = no_pause
    ) -> None:
        """Wait for the running merges, and then merge each of the ranges of segments that ``choose`` returns."""
        core = self._core
        with core.maintenance_lock:
            core.merges.waiting_merges += 1
            try:
                core.merges.wait_for_all(unless=lambda: core.health.is_closing)
            finally:
                core.merges.waiting_merges -= 1
            core.raise_if_unusable()
            segments = core.state.segments
            ranges = choose(self._sizes(segments))
            missing = self._missing_bytes(ranges, segments)
            if missing:
                raise core.health.on_insufficient_space(
                    f"merging the segments of {core} needs {missing} more bytes of free disk space"
                )
            tasks = [self._reserve(segments[first:end]) for first, end in ranges]
        for index, task in enumerate(tasks):
            try:
                self._run(task, pause)
            except BaseException:
                for rest in tasks[index + 1 :]:
                    core.merges.end(rest.number)
                raise

    def _sizes(self, segments: Sequence[LiveSegment]) -> list[SegmentSize]:
        busy, layout = self._core.merges.sources(), self._core.layout
        return [describe_segment(live, layout, is_busy=live.segment.number in busy) for live in segments]

    def _missing_bytes(self, ranges: Sequence[tuple[int, int]], segments: Sequence[LiveSegment]) -> int:
        """Return how many more bytes of free disk space these merges need, including a safety margin, or 0 if there is
        enough.

        A merge that fills the disk fails eventually, and until then it makes refreshes and flushes fail, which would
        otherwise free translog space. Merging frees nothing at first, because the replaced files stay until the next
        flush.
        """
        core = self._core
        written = sum(
            estimate_written_bytes(live, core.layout) for first, end in ranges for live in segments[first:end]
        )
        if text_fields(core.layout.definition) or indexed_sources(core.layout):
            # An index is built outside the shard's files and then copied in.
            written *= 2
        return self._count_lacking_bytes(written)

    def _count_lacking_bytes(self, written: int) -> int:
        """Return how many more bytes of free disk space it takes to write so many and keep the margin."""
        if not written:
            return 0
        core = self._core
        free, total = core.files.space(core.directory)
        # Keep the margin proportional, so that small segments can still be merged on a nearly full disk.
        spare = min(limits.MERGE_SPARE_BYTES, total // limits.MERGE_SPARE_FRACTION, _SPARE_TIMES * written)
        return max(written + core.buffered_bytes + spare - free, 0)

    def _reserve(self, sources: Sequence[LiveSegment]) -> _MergeTask:
        """Allocate a segment number and mark the sources as being merged. Call under the maintenance lock."""
        core = self._core
        task = _MergeTask(core.next_segment, frozenset(live.segment.number for live in sources))
        core.next_segment += 1
        core.merges.begin(task.number, task.sources)
        return task

    def _run(self, task: _MergeTask, pause: Pause, *, indexes_vectors: bool = True) -> None:
        """Write the merged segment of a reserved task and replace its source segments with it.

        The reservation is released even if that fails. If the sources have no live rows, they are only removed.
        """
        core = self._core
        started = core.clock.monotonic()
        try:
            with core.merge_builds.record_errors():
                sources = [live for live in core.state.segments if live.segment.number in task.sources]
                plan = plan_merge(sources, task.joined)
                segment = self._write(task, plan, pause, indexes_vectors) if plan.rows else None
            self._publish(plan, segment)
        except SegmentBuildFailed:
            self._failed_sources = task.sources
            raise
        finally:
            core.merges.end(task.number)
        if task.sources & self._failed_sources:
            core.merge_builds.record_success()
        core.counters.merges += 1
        core.counters.merge_s += core.clock.monotonic() - started
        core.counters.merged_bytes += 0 if segment is None else segment.size_bytes

    def _write(self, task: _MergeTask, plan: MergePlan, pause: Pause, indexes_vectors: bool) -> Segment:
        """Write the plan's live rows as a new segment with its indexes, and return it unpublished.

        Vector indexes are built only with ``indexes_vectors``. ``pause`` throttles the work. On failure the segment's
        files are removed.
        """
        core = self._core
        check, layout = core.health.raise_if_stopping, core.layout

        def paced(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
            for batch in batches:
                yield batch
                size_bytes = batch.nbytes
                del batch
                pause(size_bytes)
                check()

        def check_node() -> None:
            pause(0)  # Raises when the node is stopping.
            check()

        try:
            with (
                self._hold_memory(plan, check_node),
                core.build_lock_for(plan.rows) if pause is no_pause else LOOP_PRIORITY.being_patient(),
            ):
                segment = segment_files.write_merged(
                    core.files,
                    core.directory,
                    plan,
                    number=task.number,
                    layout=layout,
                    cache=core.cache,
                    paced=paced,
                    check=check,
                )
            sources = plan.sources if plan.keeps_rows else ()
            with LOOP_PRIORITY.being_patient(pause is not no_pause):
                core.text.add_index(segment, core.layout, core.state.segments, sources=sources, check=check)
                may_wait = len(core.open_segments) <= limits.SEGMENTS_MAX
                index_files.add_to_new_segment(
                    core.files, core.directory, segment, core.layout, check=check_node if may_wait else None
                )
            if indexes_vectors:
                add_vector_indexes(core.files, core.directory, segment, core.layout, check_node)
            return segment
        except BaseException as error:
            self._clean_up(task.number, error)
            raise

    def _hold_memory(self, plan: MergePlan, check: Callable[[], None]) -> AbstractContextManager[None]:
        """Reserve a merge's memory. It waits for other merges, unless it is tiny or refreshes are waiting for it."""
        size = sum(block.decoded_bytes for source in plan.sources for block in source.segment.blocks)
        account, needed = LEDGER.accounts[Use.MERGES], _RUN_COPIES * min(size, bulk.run_bytes())
        if size <= bulk.block_bytes() or len(self._core.open_segments) > limits.SEGMENTS_MAX:
            return account.hold_nowait(needed)
        return account.hold(needed, check)

    def _clean_up(self, number: int, error: BaseException) -> None:
        """Remove the unpublished segment of a merge that failed with ``error``.

        Corruption and disk errors other than a full disk fail the copy. An OSError is raised again as DiskFull or
        ShardFailed, and SegmentDamaged as it is.
        """
        core = self._core
        with core.health.fail_on_error():
            segment_files.remove_segment(core.files, core.directory, number)
            if isinstance(error, OSError | SegmentDamaged):
                raise error

    def _publish(self, plan: MergePlan, segment: Segment | None) -> None:
        """Replace the source segments with the merged one, carrying over the rows deleted since it was planned.

        ``segment`` is None if no rows were alive. The files of sources that the manifest does not list are removed at
        once. The change is durable only after the next flush.
        """
        core = self._core
        number = None if segment is None else segment.number
        with core.maintenance_lock:
            core.raise_if_unusable()
            segments = core.state.segments
            first = [live.segment for live in segments].index(plan.sources[0].segment)
            now = segments[first : first + len(plan.sources)]
            assert [live.segment for live in now] == [source.segment for source in plan.sources], "neighbours stay so"
            dead = _deleted_since(plan, now)
            merged = () if segment is None else (LiveSegment(segment, dead or None, 1 if dead else 0),)
            with core.write_lock:
                state = core.state
                assert state.segments is segments, "segments change only under the maintenance lock"
                for buffer in (state.active, state.frozen):
                    if buffer is not None:
                        segment_files.move_deletes(buffer, plan, number)
                core.state = replace(state, segments=(*segments[:first], *merged, *segments[first + len(now) :]))
            committed = {entry.number for entry in core.manifest.segments}
            with core.health.fail_on_error():
                for source in plan.sources:
                    if source.segment.number not in committed:
                        segment_files.remove_segment(core.files, core.directory, source.segment.number)
        core.evict_columns({source.segment.key for source in plan.sources})
        core.text.forget({source.segment.number for source in plan.sources})


def _deleted_since(plan: MergePlan, now: Sequence[LiveSegment]) -> BitMap:
    """Return the rows of the merged segment that refreshes deleted in its sources while it was being written."""
    dead = BitMap()
    for index, (source, live) in enumerate(zip(plan.sources, now, strict=True)):
        if live.deletes is not None and live.generation != source.generation:
            died = live.deletes if source.deletes is None else live.deletes - source.deletes
            dead.update(map_rows_to_merged(plan, index, list(died)))
    return dead
