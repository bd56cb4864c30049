"""Defines what a scan asks an index, and what the index answers.

An index is a function. It gets the :class:`ScanRequest` and the :class:`Selection` that the indexes before it have
left, and it returns one of three things:

- a narrower :class:`Selection`, with the conditions that it has decided;
- ``Declined``, with the reason why it could not help;
- None, if the scan has nothing to do with it.

It may keep rows that fail the filter, but it must never drop one that passes. A condition is *decided* if it is true
for every row that is kept. Nothing evaluates it again, and a column that only decided conditions use is not read.

A set of conditions is a mask with one bit for each. In ``WHERE host = 'a' AND x > 5``, the mask 0b01 stands for
``host = 'a'``, and 0b11 for the whole filter.

An index also has to follow these rules:

- Only narrow. Keep the parts in their order, and do not change what you were given.
- Raise no error of the data, because a value on which a condition fails may occur only in deleted rows. Leave such a
  condition undecided, and a volatile one too.
- Announce work with ``spend_work`` before you do it, because a short scan runs on the event loop.
- Put no value or name of the statement into a reason, which other users can read.
- Get a constant with ``evaluate_expression``. The plan cache turns most literals into parameters.
- Build what ``compute_cached`` keeps from all rows of the block, since other scans get it too.

Choose the earliest of the four kinds that has what you need. Opening a block costs more than ruling it out, a search
for the newest rows never lists most shards, and a small query must not wait for the engine.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.pruning import FilterBounds
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Limit
from cratepy.model.settings.access_paths import AccessPath, Declined
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.operations import ColumnRange
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.series.series_selection import SegmentSeries

if TYPE_CHECKING:
    from cratepy.storage.text.matches import Matches

_NO_POSITIONS: Final[Mapping[int, np.ndarray | None]] = {}

#: Drops rows that the statement does not need, such as all but one of each series for DISTINCT. It gets the segments
#: of one shard in which the directory of series has decided every condition.
Reducer = Callable[[Sequence[SegmentSeries]], None]


class ScanRequest:
    """What one execution of a scan asks of the indexes. An index reads it and does not change it."""

    __slots__ = (
        "_remembered",
        "bounds",
        "context",
        "program",
        "reducer",
        "searched_source",
        "text_matches",
    )

    def __init__(
        self, program: ScanProgram, context: StatementContext, *, text_matches: Sequence[Matches] = ()
    ) -> None:
        #: The scan's plan. Bit ``1 << i`` of a mask stands for ``program.conditions[i]``.
        self.program = program
        self.context = context
        #: The ranges of values that the filter allows, with the parameters of this execution.
        self.bounds = FilterBounds(program, context)
        self.reducer: Reducer | None = None
        #: For each shard, the result of the scan's full-text search. It is empty if there is no search.
        self.text_matches = text_matches
        #: The column of which the statement needs only one end, as in ``GROUP BY minute ORDER BY minute LIMIT 5``.
        self.searched_source: str | None = None
        self._remembered: dict[Callable[..., Any], Any] = {}

    def is_filter_decided(self, decided: int) -> bool:
        """Return True if a mask has all conditions of the filter."""
        return not self.program.all_conditions & ~decided

    def find_limit(self, decided: int) -> int | None:
        """Return how many rows are enough for the statement once these conditions are decided, or None for all."""
        program = self.program
        if program.plan.filter is None:
            return program.plan.limit
        if program.parents and isinstance(program.parents[0], Limit) and self.is_filter_decided(decided):
            return limit_end(program.parents[0], self.context)
        return None

    def remember[T](self, compute: Callable[..., T], *arguments: object) -> T:
        """Return ``compute(self, *arguments)``. Later calls with that function get the result of the first."""
        if compute not in self._remembered:
            self._remembered[compute] = compute(self, *arguments)
        result: T = self._remembered[compute]
        return result


class SegmentRows(msgspec.Struct, frozen=True):
    """The rows that are left of one segment, or of the write buffer, before any of its blocks is opened."""

    live: SearchableSegment
    layout: Layout
    #: The ascending indexes of the blocks that are left.
    blocks: Sequence[int]
    #: The ranges of the filter that are still worth testing against what the segment knows of its blocks.
    ranges: Sequence[ColumnRange]
    #: By the index of a block, the ascending positions of the rows that are left. They count deleted rows too, which
    #: the scan drops later. A block that is missing here, or has None, keeps all its rows.
    positions: Mapping[int, np.ndarray | None] = _NO_POSITIONS
    #: The conditions that are decided for these rows.
    decided: int = 0
    #: The conditions that an index will test in these rows once the blocks are open.
    pending: int = 0

    def with_blocks(self, blocks: Sequence[int]) -> SegmentRows:
        """Return the rows of only some of the blocks."""
        return SegmentRows(self.live, self.layout, blocks, self.ranges, self.positions, self.decided, self.pending)


class Selection[Part](msgspec.Struct, frozen=True):
    """The rows that may pass a scan's filter, as segments or as blocks, in scan order."""

    parts: Sequence[Part]
    #: The conditions that are decided for all parts. One that is decided for only some is in their own ``decided``.
    decided: int = 0


Segments = Selection[SegmentRows]
Blocks = Selection[BlockRows]


class SegmentIndex(msgspec.Struct, frozen=True, eq=False):
    """An index that is asked about the segments of one shard. A block that it rules out is never opened."""

    path: AccessPath
    choose: Callable[[ScanRequest, Segments], Segments | Declined | None]


class ShardIndex(msgspec.Struct, frozen=True, eq=False):
    """An index that is asked about the open blocks of one shard."""

    path: AccessPath
    choose: Callable[[ScanRequest, Blocks], Blocks | Declined | None]


class ScanIndex(msgspec.Struct, frozen=True, eq=False):
    """An index that is asked once, about the blocks of all shards, because its cost depends on their total."""

    path: AccessPath
    choose: Callable[[ScanRequest, Blocks], Blocks | Declined | None]


class EngineIndex(msgspec.Struct, frozen=True, eq=False):
    """An index that is asked only if many rows are still left. It may use the engine and the worker threads."""

    path: AccessPath
    choose: Callable[[ScanRequest, Blocks, PreExecution], Awaitable[Blocks | Declined | None]]


Index = SegmentIndex | ShardIndex | ScanIndex | EngineIndex


def narrow_segments(given: Segments, choose_blocks: Callable[[SegmentRows], Sequence[int]]) -> Segments | None:
    """Keep in each segment the blocks that a function chooses among its own. Return None if it drops none."""
    kept = []
    is_narrowed = False
    for rows in given.parts:
        blocks = rows.blocks
        chosen = choose_blocks(rows) if blocks else blocks
        if len(chosen) == len(blocks):
            kept.append(rows)
        else:
            is_narrowed = True
            if chosen:
                kept.append(rows.with_blocks(chosen))
    return Selection(kept, given.decided) if is_narrowed else None
