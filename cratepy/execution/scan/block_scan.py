"""Runs one table scan on this node's shards: it asks the indexes in their order, and holds the rows that they leave.

::

    for each shard:   its segments ── SegmentIndex … ──▶ open the blocks that are left ── ShardIndex … ──┐
    once:             the blocks of all shards ◀─────────────────────────────────────────────────────────┘
                        └── ScanIndex … ──▶ the rows to read, and the conditions that are decided

To *list* a shard is to do the first line for it. That happens when the shard is first needed, because a search for the
first rows (:mod:`leading_rows`) never looks at most shards. An EngineIndex is asked later, by
:func:`ask_engine_indexes`. :mod:`indexes.interface` explains the masks of decided conditions.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING, Final

import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_rows import BlockRows, check_columns, find_decided, row_count
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, SegmentRows, Segments, Selection
from cratepy.execution.scan.indexes.notes import IndexNotes
from cratepy.execution.scan.indexes.order import list_open_indexes
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.relations import ExchangeInput, Filter, Limit, Relation, Scan
from cratepy.model.settings.access_paths import AccessPath, close_paths
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock, expect_reads
from cratepy.storage.segment.blocks import Layout

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard


_NOTHING_KNOWN: Final[Segments] = Selection(())


class BlockScan:
    """One execution of a scan on some shards. Its methods raise StaleRouting if a column has been widened."""

    def __init__(self, request: ScanRequest, shards: Sequence[Shard], *, has_peers: bool = False) -> None:
        self.request = request
        self.program = request.program
        self.context = request.context
        self.shards = shards
        #: True if this node and others will compare the sort keys of their first rows.
        self.has_peers = has_peers
        #: The conditions of the filter that all kept rows are known to satisfy, as a mask.
        self.decided = 0
        #: The rows that a search for the first rows has looked at, or None if the scan is no such search.
        self.visited_rows: int | None = None
        self.notes = IndexNotes(request)
        self._indexes = list_open_indexes(request.context)
        #: The rows that are kept so far, or None until they are listed.
        self._kept: Sequence[BlockRows] | None = None
        #: The rows that the indexes have left of each listed shard, by the shard's index.
        self._listed: dict[int, Sequence[BlockRows]] = {}
        #: The shards whose files are in a repository.
        self._cold_shards = _list_cold_shards(shards)
        self._has_conditions = bool(request.program.conditions)

    @property
    def is_filtered(self) -> bool:
        """Return True if the kept rows satisfy the whole filter."""
        return self.decided == self.program.all_conditions

    def keep(self, blocks: Sequence[BlockRows]) -> None:
        """Replace the kept rows by those of them that the statement needs."""
        self._kept = blocks

    def ask_indexes(self) -> Sequence[BlockRows]:
        """Ask the indexes that have not been asked yet, and return the rows that are left, in scan order."""
        blocks = self.list_blocks()
        if blocks and (not self.is_filtered or self.request.text_matches):
            # A condition is decided for the scan only if it is in every block.
            decided_in_blocks = find_decided(blocks) & self.program.all_conditions
            selection: Blocks = Selection(blocks, self.decided | decided_in_blocks)
            selection = self.notes.ask(self._indexes.of_scans, selection, enough=self.program.all_conditions)
            blocks = self._kept = selection.parts
            self.decided = selection.decided & self.program.all_conditions
        self.notes.publish()
        return blocks

    def count_rows_read(self, kept: Sequence[BlockRows], limit: int | None) -> int:
        """Return the rows that had to be tested or returned, because no index or statistic ruled them out.

        A scan that has found ``limit`` rows counts up to the block of the last one.
        """
        if self.visited_rows is not None:
            return self.visited_rows
        listed = [rows for number in sorted(self._listed) for rows in self._listed[number]]
        if limit is not None and row_count(kept) >= limit:
            if not limit or row_count(kept) == row_count(listed):
                return limit
            last = kept[bisect_left(list(accumulate(rows.row_count for rows in kept)), limit)].block
            while len(listed) > 1 and listed[-1].block is not last:
                listed.pop()
        if matches := self.request.text_matches:
            return min(row_count(listed), sum(of_shard.count for of_shard in matches))
        return row_count(listed)

    def list_blocks(self) -> Sequence[BlockRows]:
        """Return the rows that are kept so far, in scan order. The first call lists all shards."""
        if self._kept is None:
            kept: list[BlockRows] = []
            for number in range(len(self.shards)):
                if number not in self._listed:
                    self._listed[number] = self._list_shard(number)
                kept += self._listed[number]
            self._kept = kept
            if self._cold_shards:
                is_certain = not self._may_stop_early and not self.request.text_matches
                expect_reads([rows.block for rows in self._kept], (), is_certain=is_certain)
        return self._kept

    def list_shard(self, number: int) -> Sequence[BlockRows]:
        """Return the rows that the indexes of segments and shards leave of the shard with this index."""
        listed = self._listed.get(number)
        if listed is None:
            listed = self._listed[number] = self._list_shard(number)
        return listed

    def _list_shard(self, number: int) -> Sequence[BlockRows]:
        request = self.request
        left: Segments = _NOTHING_KNOWN

        # The shard calls this with the segments of one refresh, and fails its copy if an index finds one damaged.
        def choose_blocks(segments: Sequence[SearchableSegment], layout: Layout) -> Mapping[object, Sequence[int]]:
            nonlocal left
            ranges = request.bounds.ranges
            chosen: dict[object, Sequence[int]] = {}
            whole = []
            for live in segments:
                chosen[live.segment.key] = ()  # This stays if the indexes drop the segment.
                whole.append(SegmentRows(live, layout, range(len(live.segment.blocks)), ranges))
            if whole:
                left = self.notes.ask(self._indexes.of_segments, Selection(whole))
                for rows in left.parts:
                    chosen[rows.live.segment.key] = rows.blocks
            return chosen

        choose = choose_blocks if self._has_conditions or request.reducer else None
        if request.text_matches:
            matches = request.text_matches[number]
            blocks = self.shards[number].blocks_of(matches, choose) if matches.count else []
        else:
            blocks = self.shards[number].blocks((), choose)
        if not blocks:
            return ()
        check_columns(self.program.plan, blocks)
        opened: Blocks = Selection(self._describe_rows(blocks, left), left.decided)
        if not opened.parts or not (self._has_conditions or request.searched_source):
            return opened.parts
        # Without conditions, time slices can still help a search for the first buckets.
        narrowed = self.notes.ask(self._indexes.of_shards, opened)
        return opened.parts if narrowed is opened and not opened.decided else _renumber(narrowed)

    def _describe_rows(self, blocks: Sequence[LiveBlock], left: Segments) -> list[BlockRows]:
        """Return the live rows of each opened block that the indexes of segments have left."""
        answers = {}
        for rows in left.parts:
            if rows.positions or rows.decided or rows.pending:
                answers[rows.live.segment.key] = rows
        columns, schema = self.program.plan.columns, self.program.whole.schema
        if not answers:
            return [BlockRows(block, columns, schema, number) for number, block in enumerate(blocks)]
        described: list[BlockRows] = []
        for block in blocks:
            answer = answers.get(block.live.segment.key)
            if answer is None:
                described.append(BlockRows(block, columns, schema, len(described)))
                continue
            positions = answer.positions.get(block.index)
            if positions is not None:
                if block.selection is not None:
                    # The block has deleted rows. If the stored row 0 is one, the stored row 5 is the live row 4.
                    positions = block.live_positions(positions)
                if not len(positions):
                    continue  # All chosen rows are deleted.
                if len(positions) == block.row_count:
                    positions = None
            number = len(described)
            described.append(BlockRows(block, columns, schema, number, positions, answer.decided, answer.pending))
        return described

    # --- cold shards -------------------------------------------------------------------------------------------------

    def run_reading_ahead(self, choose_rows: Callable[[BlockScan], Sequence[BlockRows]]) -> Sequence[BlockRows]:
        """Return the rows that a function chooses, making the requests for the cold shards concurrently."""
        if not self._cold_shards:
            return choose_rows(self)
        with _reading_ahead(self._cold_shards, self._fetch_indexes):
            blocks = choose_rows(self)
        self._expect_reads(blocks)
        return blocks

    @property
    def _may_stop_early(self) -> bool:
        """Return True if a LIMIT may end the scan before it has read all its rows."""
        program = self.program
        is_limited = program.plan.limit is not None or any(isinstance(parent, Limit) for parent in program.parents)
        return is_limited and not program.is_aggregated

    def _fetch_indexes(self, shard: Shard) -> None:
        """List a cold shard on another thread and discard the rows, so that the pages of its indexes are cached."""
        # Time slices would fetch whole columns, and the notes and the reducer belong to the real scan.
        settings = close_paths(self.context.settings, AccessPath.TIME_SLICES)
        context = replace(self.context, settings=settings, path_notes={}, is_profiled=False)
        BlockScan(ScanRequest(self.program, context), [shard]).list_shard(0)

    def _expect_reads(self, blocks: Sequence[BlockRows]) -> None:
        """Say which cold blocks and columns are left to read, so that they are fetched together."""
        is_small = row_count(blocks) <= limits.EAGER_SCAN_ROWS_MAX
        is_certain = is_small or not self._may_stop_early
        sources = [column.source for column in self.program.narrow(self.decided).plan.columns] if is_certain else []
        read_ahead = expect_reads([rows.block for rows in blocks], sources, is_certain=is_certain)
        if read_ahead is not None and sources and not is_small:
            read_ahead.begin()


async def ask_engine_indexes(step: Filter, steps: PreExecution) -> Relation | None:
    """Ask the indexes that use the engine about the unread scan directly below a filter.

    Return what is left of the filter above the narrowed scan, or None if no index has narrowed it.
    """
    leaf = step.child
    if not isinstance(leaf, ExchangeInput) or leaf.phase in steps.limited:
        return None
    scan, blocks = steps.scans.get(leaf.phase), steps.blocks(leaf.phase)
    if scan is None or scan.filter is not step.predicate or not blocks:
        return None
    indexes = list_open_indexes(steps.context).of_engine
    if not indexes:
        return None
    # The earlier indexes have taken their conditions out of this scan, so the remaining ones have new bits.
    request = ScanRequest(ScanProgram(scan, steps.fragment), steps.context)
    given: Blocks = Selection([replace(rows, decided=0) if rows.decided else rows for rows in blocks])
    notes = IndexNotes(request)
    selection = await notes.ask_with_engine(indexes, given, steps)
    notes.publish()
    if selection is given:
        return None
    rest = request.program.narrow(selection.decided)
    leaf = steps.add_input(FragmentInput(rest.columns, [], narrow_blocks(rest.plan, rest.schema, selection.parts)))
    steps.filtered.add(leaf.phase)
    return leaf if rest.plan.filter is None else Filter(leaf, rest.plan.filter)


def choose_shards_to_search(shards: Sequence[Shard], ranges: Sequence[ColumnRange]) -> Sequence[Shard]:
    """Leave out the cold shards that statistics and filters rule out, because a text index is fetched whole."""
    cold_shards = _list_cold_shards(shards)
    if not cold_shards:
        return shards
    with _reading_ahead(cold_shards, lambda shard: shard.blocks(ranges)):
        return [shard for shard in shards if shard.cold is None or shard.blocks(ranges)]


def narrow_blocks(rest: Scan, schema: pa.Schema, blocks: Sequence[BlockRows]) -> Sequence[BlockRows]:
    """Return the blocks with only the columns of what is left of their scan."""
    if not blocks or len(blocks[0].columns) == len(rest.columns):
        return blocks
    return [BlockRows(rows.block, rest.columns, schema, rows.number, rows.positions) for rows in blocks]


def _renumber(selection: Blocks) -> list[BlockRows]:
    """Number the blocks of a shard consecutively, and mark each with the conditions that are decided for all."""
    return [
        BlockRows(rows.block, rows.columns, rows.schema, number, rows.positions, rows.decided | selection.decided)
        for number, rows in enumerate(selection.parts)
    ]


def _list_cold_shards(shards: Sequence[Shard]) -> list[Shard]:
    return [shard for shard in shards if shard.cold is not None]


def _reading_ahead(shards: Sequence[Shard], read: Callable[[Shard], object]) -> AbstractContextManager[None]:
    """Call ``read`` for the later cold shards on other threads, once the ``with`` body waits for a repository."""
    files = shards[0].cold
    if files is None:
        return nullcontext()  # It has just been downloaded.
    return files.reader.reading_ahead(lambda: [partial(read, shard) for shard in shards[1:]])
