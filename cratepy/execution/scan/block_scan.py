"""Holds the state of one table scan while the steps of :mod:`reduction` choose its blocks and rows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING

import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows, list_block_rows, row_count, select_unsearched_rows
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.pruning import FilterBounds
from cratepy.execution.scan.series_filters import SeriesFilter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Limit,
    Scan,
)
from cratepy.model.settings.access_paths import AccessPath, is_forced, may_try
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import expect_reads
from cratepy.storage.read.time_slices import TimeSlicer

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard
    from cratepy.storage.text.matches import Matches


class BlockScan:
    """A scan of this node's shards. A shard's blocks are listed when a step first asks for them, and only once."""

    def __init__(
        self,
        program: ScanProgram,
        shards: Sequence[Shard],
        context: StatementContext,
        *,
        has_peers: bool = False,
        matches: Sequence[Matches] = (),
    ) -> None:
        self.program, self.plan, self.shards, self.context = program, program.plan, shards, context
        #: What the filter demands of the columns, with the values of this execution.
        self.bounds = FilterBounds(program, context)
        self.ranges = self.bounds.ranges
        #: True if this node and others will compare the sort keys of their first rows.
        self.has_peers = has_peers
        #: For each shard, the rows that match the scan's full-text search. It is empty if there is no search.
        self.matches = matches
        #: The conditions that the kept rows are known to satisfy, as a mask.
        self.applied = 0
        #: The number of rows that is enough, if it is known. With a filter, it is not until that is applied.
        self.limit = self.plan.limit if self.plan.filter is None else None
        #: The rows that the latest step kept, or None while that is all of them.
        self.kept: Sequence[BlockRows] | None = None
        #: The blocks that the ranges do not rule out, by the index of their shard.
        self.listed: dict[int, list[BlockRows]] = {}
        #: The column whose first time buckets are searched for, if there is one.
        self.searched_source: str | None = None
        #: Lists the rows through directories of series. It is None if that access path is closed.
        self.series: SeriesFilter | None = None
        if may_try(AccessPath.ROW_SELECTION, context):
            self.series = SeriesFilter(program, self.bounds, context)
        self._schema = program.whole.schema
        #: The shards whose files are in a repository.
        self._cold_shards = _list_cold_shards(shards)

    @property
    def is_filtered(self) -> bool:
        """Return True if the kept rows satisfy the whole filter."""
        return self.applied == self.program.all_conditions

    def list_blocks(self) -> Sequence[BlockRows]:
        """Return the rows that the steps so far have kept, in scan order."""
        if self.kept is None:
            self.kept = [block for index in range(len(self.shards)) for block in self.list_shard(index)]
            if self._cold_shards:
                expect_reads([one.block for one in self.kept], (), is_certain=not self._may_stop_early)
        return self.kept

    @property
    def _may_stop_early(self) -> bool:
        is_limited = self.plan.limit is not None or any(isinstance(one, Limit) for one in self.program.parents)
        return is_limited and not self.program.is_aggregated

    def run_steps(self, run: Callable[[BlockScan], Sequence[BlockRows]]) -> Sequence[BlockRows]:
        """Return the rows that ``run`` keeps. The requests that this takes for cold shards are made concurrently."""
        if not self._cold_shards:
            return run(self)
        with _reading_ahead(self._cold_shards, self._list_for_nothing):
            blocks = run(self)
        self._expect_kept_rows()
        return blocks

    def _expect_kept_rows(self) -> None:
        """Say which cold blocks and columns are left to read, so that they are fetched together."""
        blocks = self.list_blocks()
        is_small = row_count(blocks) <= limits.EAGER_SCAN_ROWS_MAX
        is_certain = is_small or not self._may_stop_early
        sources = [column.source for column in self.program.narrow(self.applied).plan.columns] if is_certain else []
        expected = expect_reads([one.block for one in blocks], sources, is_certain=is_certain)
        if expected is not None and sources and not is_small:
            expected.begin()

    def _list_for_nothing(self, shard: Shard) -> None:
        if (series := self.series) is None or not series.has_work:
            shard.blocks(self.ranges)
            return
        context = replace(self.context, path_notes={})
        own = SeriesFilter(self.program, FilterBounds(self.program, context), context)
        own.matchers, own.constant_sources = series.matchers, series.constant_sources
        own.list_rows(shard, self._schema)

    def list_shard(self, index: int) -> list[BlockRows]:
        """Return the blocks of one shard that the ranges do not rule out. Raise StaleRouting after a widening."""
        if index not in self.listed and self.matches:
            unsearched = select_unsearched_rows(self.plan, self.shards[index], self.matches[index], self.ranges)
            self.listed[index] = [replace(one.all_rows, number=number) for number, one in enumerate(unsearched)]
        elif index not in self.listed:
            if self.series is not None and self.series.has_work:
                listed = self.series.list_rows(self.shards[index], self._schema)
            else:
                listed = list_block_rows(self.plan, [self.shards[index]], self.ranges, self._schema)
            self.listed[index] = self._slice_by_time(listed) if len(listed) > 1 else listed
        return self.listed[index]

    def _slice_by_time(self, listed: list[BlockRows]) -> list[BlockRows]:
        """Replace sorted runs by their time slices, if an aggregation needs only a part of their time.

        Any other statement may need just a few rows, which the blocks of a run give more cheaply.
        """
        if not (self.ranges or self.searched_source) or not self.program.is_aggregated:
            return listed
        if any(wanted.values for wanted in self.ranges) or any(
            one.decided or one.positions is not None for one in listed
        ):
            return listed  # The scan is likely to select a few series.
        columns, context = self.plan.columns, self.context
        if not may_try(AccessPath.BLOCK_STATISTICS, context):
            return listed
        slicer = TimeSlicer(
            [column.source for column in columns], self.ranges, self.searched_source, at_once=is_forced(context)
        )
        whole = [one.block for one in listed]
        expected = expect_reads(whole, [column.source for column in columns], is_certain=True)
        if (blocks := slicer.replace_runs(whole)) is None:
            return listed
        for block in blocks if expected is not None else ():
            block.read_ahead = expected
        return [BlockRows(block, columns, self._schema, number) for number, block in enumerate(blocks)]


def choose_shards_to_search(shards: Sequence[Shard], ranges: Sequence[ColumnRange]) -> Sequence[Shard]:
    """Leave out the cold shards that statistics and filters rule out, because a text index is fetched whole."""
    if not (cold := _list_cold_shards(shards)):
        return shards
    with _reading_ahead(cold, lambda shard: shard.blocks(ranges)):
        return [shard for shard in shards if shard.cold is None or shard.blocks(ranges)]


def _list_cold_shards(shards: Sequence[Shard]) -> list[Shard]:
    return [shard for shard in shards if shard.cold is not None]


def _reading_ahead(shards: Sequence[Shard], read: Callable[[Shard], object]) -> AbstractContextManager[None]:
    """Call ``read`` for the later cold shards on other threads, as soon as the block has to wait for a repository."""
    if (files := shards[0].cold) is None:
        return nullcontext()  # It has just been downloaded.
    return files.reader.reading_ahead(lambda: [partial(read, shard) for shard in shards[1:]])


def narrow_blocks(rest: Scan, schema: pa.Schema, blocks: Sequence[BlockRows]) -> Sequence[BlockRows]:
    """Return the blocks with only the columns of what is left of their scan."""
    if not blocks or len(blocks[0].columns) == len(rest.columns):
        return blocks
    return [BlockRows(one.block, rest.columns, schema, one.number, one.positions) for one in blocks]
