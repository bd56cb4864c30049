"""Selects the series of some shards, and lists their labels, as Prometheus' ``Querier`` does.

This is the one way from a selector to stored samples. Each part of a shard answers with what it knows::

    up{job="api"} from 12:00 to 13:00
        a head                       the series 4 and 9 pass    their rows in each of its ranges    two runs
        a segment with a directory   the series 17 passes       its stretches in the blocks 3, 4    a run in each
        any other rows               each row is tested         those that pass, by their keys      a run for each key

All three leave out deleted rows, and the files of a cold shard are fetched together. No sample is read here, except
for the times in the blocks at the two ends of the period.

An iterator of series, as in Prometheus, would run Python once for each series. With codes for all series of a
directory, as a head has, the first query would read a label's whole index in each segment.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from cratepy.functions.promql.labels import Labels
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.read.scanning import LiveBlock, expect_reads
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.series.head_runs import select_head_runs
from cratepy.storage.series.label_lists import LabelLister
from cratepy.storage.series.list_keys import ListKey
from cratepy.storage.series.plain_rows import Candidates, list_candidates, select_rows
from cratepy.storage.series.reading_modes import ReadAmount, ReadingMode, choose_mode
from cratepy.storage.series.runs import Runs, find_runs
from cratepy.storage.series.sample_rows import Positions, StoredRows
from cratepy.storage.series.selectors import SeriesSelector
from cratepy.storage.series.series_groups import GroupReducer, RowPerGroup
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.storage.series.stored_runs import BlockStretches, list_stretches, read_stretches, search_directory
from cratepy.storage.series.streamed_rows import open_rows
from cratepy.types.memory_checks import reserve

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: What is wanted of one block.
_Choice = BlockStretches | Candidates
#: The choices in some segments, by the key of the segment and then by the ascending index of the block.
_Choices = dict[object, Mapping[int, _Choice]]
#: Makes the choices in the segments of one shard.
_Choose = Callable[["Shard", Sequence[SearchableSegment], Layout], _Choices]
#: Drops the rows that a list does not need from some segments, whose directories have decided the whole selector.
_Reduce = Callable[[Sequence[SegmentSeries]], None]


class Listing(NamedTuple):
    """The answer to a list."""

    labels: Labels
    #: The series that may add to the list. The caller computes their labels, and tests those.
    unlisted: list[Runs]


class SeriesReader:
    """Answers one question about the series of a selector. Its methods raise ShardFailed and UndecidedCondition."""

    def __init__(self, selector: SeriesSelector, shards: Sequence[Shard], check: Callable[[], None]) -> None:
        """``check`` is called between steps of the work, and may raise an error to end it."""
        self._selector = selector
        self._shards = shards
        self._check = check
        self._cold_shards = [shard for shard in shards if shard.cold is not None]
        self._head_runs: list[Runs] = []

    def select_series(self) -> list[Runs]:
        """Return the runs of the series that may match, within the selector's period. Those of heads come last."""
        found = []
        opened = self._open_blocks(self._choose_samples)
        mode = self._choose_mode(opened)
        for block, choice in opened:
            if isinstance(choice, BlockStretches):
                runs = read_stretches(block, choice, self._selector, mode)
            else:
                self._check()
                rows = select_rows(block, choice, self._selector)
                runs = None if rows is None else self._arrange(block, rows.positions, mode)
            if runs is not None:
                found.append(runs)
        self._expect_columns(found)
        return found + self._head_runs

    def select_examples(self, key: ListKey) -> list[Runs]:
        """Return at least one row for each value of a key. This serves lists of labels that the caller computes."""
        reducer = GroupReducer(RowPerGroup(key), self._check)
        found = [self._arrange(block, rows.positions) for block, rows in self._list_rows(reducer.reduce)]
        self._expect_columns(found)
        return found

    def list_names(self) -> Listing:
        """Return one label set that has the name of each label of the matching series."""
        return self._list(LabelLister(self._selector.columns, self._check, lists_names=True))

    def list_values(self, label: str) -> Listing:
        """Return a label set for each value that a label has in the matching series."""
        return self._list(LabelLister(self._selector.columns, self._check, listed_label=label))

    def list_series(self) -> Listing:
        """Return the label sets of the matching series."""
        return self._list(LabelLister(self._selector.columns, self._check))

    def _list(self, lister: LabelLister) -> Listing:
        unlisted = []
        for block, rows in self._list_rows(lister.list_directories):
            if rows.decided != self._selector.all_conditions or not lister.list_block(block, rows.positions):
                unlisted.append(self._arrange(block, rows.positions))
        self._expect_columns(unlisted)
        return Listing(lister.finish(), unlisted)

    def _list_rows(self, reduce: _Reduce) -> Iterator[tuple[LiveBlock, Candidates]]:
        """Yield the rows that may match, without those that ``reduce`` drops."""
        for block, choice in self._open_blocks(partial(self._choose_listed, reduce)):
            assert isinstance(choice, Candidates)
            self._check()
            if (rows := select_rows(block, choice, self._selector)) is not None:
                yield block, rows

    def _arrange(self, block: LiveBlock, positions: Positions, mode: ReadingMode = ReadingMode.CACHE_BLOCKS) -> Runs:
        """Return some rows of a block as runs, which their keys have to tell."""
        columns = self._selector.columns
        row_count = block.row_count if positions is None else len(positions)
        # A list reads few rows and is often repeated, so it uses the caches however long its period is.
        rows = open_rows(block, self._selector, mode)
        runs = find_runs(rows, positions, row_count, columns.keys)
        reserve("a PromQL query", 0, work_bytes=runs.held_bytes)
        return runs

    # --- choosing blocks ---------------------------------------------------------------------------------------------

    def _open_blocks(self, choose: _Choose) -> list[tuple[LiveBlock, _Choice]]:
        """Return the chosen blocks of all shards, each with what is wanted of it."""
        opened = []
        with self._fetching_directories():
            for shard in self._shards:
                self._check()
                opened += self._open_shard(shard, choose)
        if self._cold_shards:
            expect_reads([block for block, _ in opened], (), is_certain=True)
        return opened

    def _choose_mode(self, opened: Sequence[tuple[LiveBlock, _Choice]]) -> ReadingMode:
        if not opened:
            return ReadingMode.CACHE_BLOCKS
        amount = ReadAmount()
        times = []
        for block, choice in opened:
            row_count = block.row_count
            amount.block_rows += row_count
            if isinstance(choice, BlockStretches):
                amount.selected_rows += choice.row_count
                amount.interval_count += choice.row_count - len(choice.stretches)
                amount.interval_time += choice.total_time
                times += [choice.first_time, choice.last_time]
            else:
                amount.selected_rows += row_count
        duration = 0
        if times:
            duration = min(max(times), self._selector.last_time) - max(min(times), self._selector.first_time)
        return choose_mode(amount, duration=duration, cache_bytes=self._shards[0].cache.bytes_max)

    def _open_shard(self, shard: Shard, choose: _Choose) -> list[tuple[LiveBlock, _Choice]]:
        choices: _Choices = {}

        # The shard calls this with the segments of one refresh, and fails its copy if a directory is damaged.
        def choose_blocks(segments: Sequence[SearchableSegment], layout: Layout) -> Mapping[object, Sequence[int]]:
            choices.update(choose(shard, segments, layout))
            return {live.segment.key: list(choices.get(live.segment.key, ())) for live in segments}

        blocks = shard.blocks((), choose_blocks)
        self._selector.columns.check_types(blocks)
        return [(block, choices[block.live.segment.key][block.index]) for block in blocks]

    def _choose_samples(self, shard: Shard, segments: Sequence[SearchableSegment], layout: Layout) -> _Choices:
        """Choose all rows of the matching series. Those of heads need no blocks, and become runs at once."""
        selector = self._selector
        others = []
        ranges_by_head: dict[SeriesHead, list[SearchableSegment]] = {}
        for live in segments:
            if isinstance(live.segment, HeadSegment):
                ranges_by_head.setdefault(live.segment.head, []).append(live)
            else:
                others.append(live)
        for head, ranges in ranges_by_head.items():
            found = select_head_runs(head, ranges, selector, layout, shard.cache)
            if found is None:
                others += ranges  # For example, a column has been widened. The ranges are then read like segments.
            else:
                self._head_runs += found
        choices: _Choices = {}
        for live in others:
            chosen: Mapping[int, _Choice] | None = list_stretches(live, selector, layout)
            if chosen is None:
                chosen = list_candidates(live, search_directory(live, selector, layout), selector, layout)
            choices[live.segment.key] = chosen
        return choices

    def _choose_listed(
        self, reduce: _Reduce, _shard: Shard, segments: Sequence[SearchableSegment], layout: Layout
    ) -> _Choices:
        """Choose the rows that a list still needs once it has taken what the directories know."""
        selector = self._selector
        searched = [search_directory(live, selector, layout) for live in segments]
        # A row may be dropped in favour of another only if the other one is known to match.
        reduce(
            [
                series
                for series in searched
                if series is not None and series.has_times and series.decided == selector.all_conditions
                if series.time_source == selector.columns.time_source
            ]
        )
        return {
            live.segment.key: list_candidates(live, series, selector, layout)
            for live, series in zip(segments, searched, strict=True)
        }

    # --- cold shards -------------------------------------------------------------------------------------------------

    def _fetching_directories(self) -> AbstractContextManager[None]:
        """Search the later cold shards on other threads once the ``with`` body waits, so their pages are cached."""
        files = self._cold_shards[0].cold if self._cold_shards else None
        if files is None:
            return nullcontext()
        choose = partial(self._choose_listed, lambda _: None)
        later_shards = self._cold_shards[1:]
        return files.reader.reading_ahead(lambda: [partial(self._open_shard, shard, choose) for shard in later_shards])

    def _expect_columns(self, found: Sequence[Runs]) -> None:
        """Say which cold blocks and columns the caller will read, so that they are fetched together."""
        if self._cold_shards:
            blocks = [runs.rows.block for runs in found if isinstance(runs.rows, StoredRows)]
            expect_reads(blocks, list(self._selector.columns.types), is_certain=True)
