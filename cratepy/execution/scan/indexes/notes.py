"""Asks indexes on behalf of a scan, and turns their answers into the notes of its access paths.

An index is asked about each shard, and a path may have several entries in the list. A scan still leaves one note for
each path: it is taken if any answer narrowed the rows. The path's group, such as ``row_selection``, gets a note too.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
import numpy as np
from pyroaring import BitMap

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.indexes.interface import Blocks, EngineIndex, Index, ScanRequest, SegmentRows, Selection
from cratepy.execution.scan.indexes.order import INDEXES
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.model.settings.access_paths import TAKEN, AccessPath, Declined, PathNotes, PathWork, add_notes


class _Measurement(msgspec.Struct):
    """What one index has left and how long it took, summed over the shards. Only EXPLAIN ANALYZE collects it."""

    rows: int = 0
    blocks: int = 0
    seconds: float = 0.0


class IndexNotes:
    """Collects the answers of the indexes to one execution of a scan."""

    __slots__ = ("_measurements", "_reasons", "_request")

    def __init__(self, request: ScanRequest) -> None:
        self._request = request
        #: For each index that has answered: TAKEN, or its reason for declining.
        self._reasons: dict[Index, str] = {}
        self._measurements: dict[Index, _Measurement] = {}

    def ask[Part](self, indexes: Sequence[Index], selection: Selection[Part], *, enough: int = 0) -> Selection[Part]:
        """Ask indexes of one kind in turn, and return the rows that they leave.

        The remaining ones are not asked once no part is left, or once the conditions ``enough`` are decided. This runs
        for every shard of every scan, so an index that does not apply costs only its own call.
        """
        request = self._request
        is_profiled = request.context.is_profiled
        for index in indexes:
            choose: Callable[..., Any] = index.choose
            started = time.perf_counter() if is_profiled else 0.0
            answer = choose(request, selection)
            if answer is not None:
                selection = self._record(index, selection, answer)
            if is_profiled:
                self._measure(index, selection, started)
            if not selection.parts or (enough and selection.decided & enough == enough):
                break
        return selection

    async def ask_with_engine(self, indexes: Sequence[EngineIndex], selection: Blocks, steps: PreExecution) -> Blocks:
        """Do what :meth:`ask` does, for indexes that wait for the engine."""
        for index in indexes:
            started = time.perf_counter()
            answer = await index.choose(self._request, selection, steps)
            if answer is not None:
                selection = self._record(index, selection, answer)
            if self._request.context.is_profiled:
                self._measure(index, selection, started)
            if not selection.parts:
                break
        return selection

    def _record[Part](
        self, index: Index, given: Selection[Part], answer: Selection[Part] | Declined
    ) -> Selection[Part]:
        """Note an answer, and return the rows that it leaves."""
        if isinstance(answer, Declined):
            self._reasons.setdefault(index, answer.reason)
            return given
        self._reasons[index] = TAKEN
        if given.decided & ~answer.decided:
            # What holds for the given rows holds for any subset, so an index need not repeat it.
            return Selection(answer.parts, answer.decided | given.decided)
        return answer

    def _measure(self, index: Index, left: Selection[Any], started: float) -> None:
        measurement = self._measurements.setdefault(index, _Measurement())
        measurement.seconds += time.perf_counter() - started
        counts = [count for part in left.parts for count in _count_rows_by_block(part) if count]
        measurement.rows += sum(counts)
        measurement.blocks += len(counts)

    def publish(self) -> None:
        """Add the notes of the answers so far to those of the statement."""
        if not self._reasons:
            return
        context = self._request.context
        if context.is_profiled:
            speakers = _choose_speakers(self._reasons)
            work = {(path, self._reasons[index]): self._describe_work(path, index) for path, index in speakers.items()}
            add_notes(context.path_notes, PathNotes(work.items()))
            self._measurements = {}
        else:
            context.path_notes.update(_list_notes(tuple(self._reasons.items())))
        self._reasons = {}

    def _describe_work(self, path: AccessPath, speaker: Index) -> PathWork:
        """Return the time of all indexes of a path or a group, and what was left after the one that speaks for it."""
        measured = self._measurements
        seconds = sum(measured[index].seconds for index in measured if path in index.path.with_group)
        if self._reasons[speaker] != TAKEN:
            return PathWork(seconds=seconds)
        return PathWork(measured[speaker].rows, measured[speaker].blocks, seconds)


def _choose_speakers(reasons: Mapping[Index, str]) -> dict[AccessPath, Index]:
    """Return for each path and group the index whose answer becomes its note.

    That is the last one in the list that was taken or, if none was, the last one that declined.
    """
    speakers: dict[AccessPath, Index] = {}
    for index in INDEXES:
        if index in reasons:
            for path in index.path.with_group:
                if reasons[index] == TAKEN or path not in speakers or reasons[speakers[path]] != TAKEN:
                    speakers[path] = index
    return speakers


@functools.lru_cache(maxsize=limits.PATH_COMBINATIONS_MAX)
def _list_notes(answers: tuple[tuple[Index, str], ...]) -> PathNotes:
    """Return the notes for a combination of answers. Scans have few combinations, and a small one would notice this."""
    reasons = dict(answers)
    return {(path, reasons[index]): None for path, index in _choose_speakers(reasons).items()}


def _count_rows_by_block(part: SegmentRows | BlockRows) -> Sequence[int]:
    """Return the number of live rows that are left in each block of a part."""
    if isinstance(part, BlockRows):
        return [part.row_count]
    starts = part.live.segment.starts
    deletes = part.live.deletes or BitMap()
    counts = []
    for index in part.blocks:
        start, end = starts[index], starts[index + 1]
        positions = part.positions.get(index)
        if positions is None:
            counts.append(end - start - deletes.range_cardinality(start, end))
        else:
            counts.append(len(BitMap((positions.astype(np.int64) + start).tolist()) - deletes))
    return counts
