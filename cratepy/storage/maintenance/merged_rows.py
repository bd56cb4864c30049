"""Produces the rows of a merged segment: the live rows of its sources, in runs that are sorted by the table's sort key.

:mod:`cratepy.storage.maintenance.run_planning` decides which rows form a run. Rows are sorted in memory, unless they
are in sorted runs already (:mod:`cratepy.storage.maintenance.run_merging`). Where rows keep their order, full blocks
are copied as they are stored. Dictionaries are not expanded (:mod:`cratepy.storage.chunks.dictionary_arrays`).

Start at ``merged_batches``. ``_sort_runs`` chooses the method for each *part*: a sorted run, or one unsorted block. The
plan records where rows move: sorting the rows c, a, b gives the ``places`` 2, 0, 1.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import field, replace
from itertools import groupby, takewhile
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.schema import DIRECTORY_SEGMENT_FORMAT
from cratepy.resources import bulk
from cratepy.storage.chunks.column_cache import live_rows
from cratepy.storage.chunks.dictionary_arrays import concatenate, expand, expanded_bytes, is_dictionary
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.maintenance.merged_columns import carried_schema, read_columns
from cratepy.storage.maintenance.run_merging import merge_runs
from cratepy.storage.maintenance.run_planning import (
    RunChoice,
    RunPart,
    RunPlanner,
    SourceBlock,
    count_mergeable,
    fills_half_a_block,
    find_sort_key,
    has_current_order,
)
from cratepy.storage.rows.missing_values import has_missing_value
from cratepy.storage.segment.block_pieces import BlockPiece, count_pieces, split_positions
from cratepy.storage.segment.blocks import COMPACT, DEFAULT_CODEC, ID, SEQ_NO, Layout
from cratepy.storage.segment.derived_ids import can_derive_ids
from cratepy.storage.segment.gathered_rows import GatheredRows
from cratepy.storage.segment.row_order import find_order
from cratepy.storage.segment.runs import RunMeta
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.stored_blocks import EncodedBlock
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import from_numpy, view_numbers

#: The rows from which a merge judges whether a key follows the order of writing.
_SAMPLE_ROWS: Final = 256
#: It does if sorting moves the rows by less than this share of the run on average. A random key moves them by a third.
_MOVED_SHARE_MAX: Final = 1 / 8

#: The sequence numbers of one row in this many are sampled to divide a run that does not fit in memory.
_ROWS_PER_SEQ_NO: Final = 64

_Blocks = Iterator[pa.RecordBatch | EncodedBlock]


@dataclass(slots=True)
class MergePlan:
    """The contents of a merged segment: the source segments in order, and the live rows of each (None if all are live).

    :func:`merged_batches` fills in ``runs`` and ``places``.
    """

    sources: tuple[LiveSegment, ...]
    live: tuple[np.ndarray | None, ...]
    #: The runs that are to become one, each as its segment's number and its first block. All others stay as they are.
    joined: Collection[tuple[int, int]] = ()
    runs: list[RunMeta] = field(default_factory=list)
    #: For each live row of the sources, its position in the merged segment (uint32). None if all keep their order.
    places: np.ndarray | None = None

    @property
    def rows(self) -> int:
        """Return the number of rows that the merged segment will have."""
        return sum(source.live_count for source in self.sources)

    @property
    def keeps_rows(self) -> bool:
        """Return True if the finished merge has dropped no row and moved none."""
        return self.places is None and not any(source.deleted for source in self.sources)


def plan_merge(sources: Sequence[LiveSegment], joined: Collection[tuple[int, int]] = ()) -> MergePlan:
    """Return the merge plan with each source's live row positions, or None for a source without deletes."""
    live = tuple(None if source.deletes is None else source.live_positions() for source in sources)
    return MergePlan(tuple(sources), live, joined)


def map_rows_to_merged(plan: MergePlan, index: int, rows: Sequence[int]) -> list[int]:
    """Map rows of the ``index``-th source segment to their rows in the merged segment. All must be live in the plan."""
    first = sum(source.live_count for source in plan.sources[:index])
    live, wanted = plan.live[index], np.array(rows, dtype=np.int64)
    places: Any = (wanted if live is None else live.searchsorted(wanted)) + first
    return list((places if plan.places is None else plan.places[places]).tolist())


def merged_schema(plan: MergePlan, layout: Layout) -> pa.Schema:
    """Return the schema of the merged segment: the union of the sources' columns.

    Many empty columns are left out. Their NULLs would fill the memory, and so make the blocks short.
    """
    schema = layout.stored_schema([source.segment.schema for source in plan.sources])
    if len(schema) <= limits.EMPTY_COLUMNS_MIN:
        return schema
    blocks = [block for source in plan.sources for block in source.segment.blocks]

    def is_empty(name: str) -> bool:
        chunks = (block.chunk_metadata(name) for block in blocks)
        return all(chunk is None or chunk.encoding is Encoding.NULL for chunk in chunks)

    needed = {f"c{column.oid}" for column in layout.definition.columns if column.missing_value} | set(
        layout.sort_sources
    )
    kept = [
        column for column in schema if column.name in needed or has_missing_value(column) or not is_empty(column.name)
    ]
    return schema if len(schema) - len(kept) < limits.EMPTY_COLUMNS_MIN else pa.schema(kept)


def has_merged_encodings(segment: Segment, layout: Layout) -> bool:
    """Return True if the segment has the encodings and the codec that a merge would give it.

    Format 5 only adds an encoding for ids that format 4 rarely holds, which is not worth converting all segments.
    """
    oldest = min(layout.segment_format, DIRECTORY_SEGMENT_FORMAT)
    return oldest <= segment.entry.format <= layout.segment_format and segment.codec == layout.merge_codec


def needs_unpacking(segment: Segment, layout: Layout) -> bool:
    """Return True if a merge has packed a segment whose table now has an index, and so reads single values."""
    return bool(layout.definition.sorted_indexes) and segment.codec == COMPACT and layout.merge_codec == DEFAULT_CODEC


def merged_batches(plan: MergePlan, schema: pa.Schema, layout: Layout, check: Callable[[], None]) -> _Blocks:
    """Yield the live rows of the merged segment as blocks, and note their order in the plan.

    At most one run is in memory. ``check`` is called before a block is read, and may raise to end the merge. Batches
    omit ``_id`` if it is just the key as a string, because building it took a third of the time.
    """
    return _Merge(plan, schema, layout, check).produce_blocks()


class _Merge:
    """Turns the blocks of a merge's sources into those of its result, run by run."""

    def __init__(self, plan: MergePlan, schema: pa.Schema, layout: Layout, check: Callable[[], None]) -> None:
        self._plan, self._layout, self._check = plan, layout, check
        self._key = find_sort_key(layout)
        segments = [source.segment for source in plan.sources]
        needed = _without_ids(schema) if _ids_are_key(plan, schema, layout) else schema
        self._schema = carried_schema([block for segment in segments for block in segment.blocks], needed, layout)
        #: The segments whose blocks can be copied.
        self._alike = {
            segment for segment in segments if has_merged_encodings(segment, layout) and segment.schema.equals(schema)
        }
        self._rows_done = 0

    def produce_blocks(self) -> _Blocks:
        parts = [
            part
            for source in self._plan.sources
            for part in _list_parts(source, self._plan.joined, columns=len(self._schema))
        ]
        if not self._key:
            return self._restore_written_order(parts)
        # The definition may have changed since the runs were chosen.
        joined = [part for part in parts if part.is_joined]
        return self._join_runs(parts) if joined and all(map(self._is_mergeable, joined)) else self._sort_runs(parts)

    def _restore_written_order(self, parts: Sequence[RunPart]) -> _Blocks:
        """Yield the blocks of a table without a sort key. Only runs from a time when it had one are reordered."""
        for is_sorted, alike in groupby(parts, lambda part: part.run.is_sorted):
            if not is_sorted:
                yield from self._keep_order([block for part in alike for block in part.blocks])
                continue
            for part in alike:
                for rows, sources in self._gather_in_written_order(part):
                    order = _order_by([rows.column(SEQ_NO)])
                    self._note_places(sources[order])
                    yield from _take_blocks(rows, order)

    def _join_runs(self, parts: Sequence[RunPart]) -> _Blocks:
        """Yield the chosen runs as one, and the runs before and after them as they are."""
        for is_joined, alike in groupby(parts, lambda part: part.is_joined):
            if is_joined:
                yield from self._note_run(self._merge_sorted(list(alike)), is_sorted=True, is_full=True)
            else:
                yield from self._sort_runs(list(alike), keeps_runs=True)

    def _sort_runs(self, parts: Sequence[RunPart], *, keeps_runs: bool = False) -> _Blocks:
        """Yield the parts as runs. Each step merges sorted parts, copies one, or sorts rows in memory."""
        planner, first = RunPlanner(parts, self._schema, self._layout, self._read), 0
        while first < len(parts):
            part, count = parts[first], 1
            is_in_order, is_large = has_current_order(part.run, self._key, self._layout), _count_windows(part) > 1
            if is_in_order and (keeps_runs or (is_large and part.run.is_full)):
                choice = RunChoice(parts=1, is_full=part.run.is_full)
            else:
                choice = planner.choose(first)
            chosen = parts[first : first + choice.parts]
            if (mergeable := self._count_mergeable(chosen, choice)) > 1:
                count = mergeable
                blocks = self._merge_sorted(chosen[:count])
                yield from self._note_run(blocks, is_sorted=True, is_full=choice.is_full and count == choice.parts)
            elif is_in_order and (is_large or choice.parts == choice.runs == 1):
                blocks = self._keep_order(part.blocks)
                yield from self._note_run(blocks, is_sorted=part.run.is_sorted, is_full=choice.is_full)
            elif is_large:
                window_choice = replace(choice, runs=max(choice.runs // _count_windows(part), 1))
                for rows, sources in self._gather_in_written_order(part):
                    yield from self._sort(rows, window_choice, sources, is_full=True)
            else:
                rows, count = self._gather(chosen)
                # Rows that were cut off by memory can be merged later, if they form series.
                is_full = choice.is_full if count == choice.parts else not choice.has_series
                yield from self._sort(rows, choice, None, is_full=is_full)
                del rows  # Its memory is needed for the next run.
            first += count

    def _is_mergeable(self, part: RunPart) -> bool:
        """Return True if a part is sorted by the key, in the types that the merged segment has."""
        stored, names = part.blocks[0].segment.schema, self._schema.names
        key = [source for source in self._key if source in names]
        has_types = all(
            name not in stored.names or stored.field(name).type == self._schema.field(name).type for name in key
        )
        return part.run.is_sorted and part.run.key == self._key and bool(key) and has_types

    def _count_mergeable(self, parts: Sequence[RunPart], choice: RunChoice) -> int:
        """Return how many leading parts to merge: all, or else as many as fit if they are too large to be sorted."""
        if choice.runs > 1 or not (choice.has_series or self._layout.definition.sort_key is not None):
            return 0
        leading = takewhile(self._is_mergeable, parts)
        count = count_mergeable(max(block.held_bytes for block in part.blocks) for part in leading)
        blocks = [block for part in parts[:count] for block in part.blocks]
        return count if count == len(parts) or _count_windows(RunPart(blocks, parts[0].run)) > 1 else 0

    def _merge_sorted(self, parts: Sequence[RunPart]) -> _Blocks:
        """Yield the rows of sorted runs in the order of the key."""
        first, key = self._rows_done, [source for source in self._key if source in self._schema.names]
        for window in merge_runs(parts, self._schema, key, self._read):
            self._note_places(window.sources + (first - self._rows_done))
            yield from _take_blocks(window.rows, window.order)

    def _note_run(self, blocks: _Blocks, *, is_sorted: bool, is_full: bool) -> _Blocks:
        """Yield the blocks, and add them to the plan as a run."""
        count = 0
        for block in blocks:
            count += 1
            yield block
            del block
        self._plan.runs.append(RunMeta(count, self._key, is_sorted=is_sorted, is_full=is_full))

    def _gather(self, parts: Sequence[RunPart]) -> tuple[GatheredRows, int]:
        """Read parts until they are all read or would exceed the memory of a run. Return the rows and the count."""
        rows = GatheredRows()
        for count, part in enumerate(parts):
            is_too_long = rows.row_count + part.row_count > bulk.run_rows() or _count_windows(part) > 1
            if count and (is_too_long or rows.held_bytes * (1 + part.row_count / rows.row_count) > bulk.run_bytes()):
                return rows, count
            for block in part.blocks:
                rows.add(self._read(block, self._schema))
        return rows, len(parts)

    def _gather_in_written_order(self, part: RunPart) -> Iterator[tuple[GatheredRows, np.ndarray]]:
        """Yield the rows of a run in ranges of sequence numbers that fit in memory. Each takes a pass over the run.

        With them come their sources for :meth:`_note_places`, which the caller must note before it asks for more.
        """
        only_seq_nos, count, done = pa.schema([self._schema.field(SEQ_NO)]), _count_windows(part), 0

        def read_seq_nos(block: SourceBlock) -> np.ndarray:
            return view_numbers(self._read(block, only_seq_nos).column(0))

        # Sample at random: a fixed step could hit the same position in every series.
        choose = np.random.default_rng(0).choice
        sizes = (block.row_count // _ROWS_PER_SEQ_NO + _SAMPLE_ROWS // 8 for block in part.blocks)
        sample = list(map(choose, map(read_seq_nos, part.blocks), sizes))
        bounds = np.quantile(np.concatenate(sample), np.arange(1, count) / count, method="lower")
        for window in range(count):
            rows, sources, first = GatheredRows(), list[np.ndarray](), -done
            for block in part.blocks:
                if len(inside := np.flatnonzero(bounds.searchsorted(read_seq_nos(block)) == window)):
                    rows.add(self._read(block, self._schema).take(from_numpy(inside, pa.int64())))
                    sources.append((inside + first).astype(np.int32))
                first += block.row_count
            if sources:
                done += rows.row_count
                yield rows, np.concatenate(sources)

    def _sort(self, rows: GatheredRows, choice: RunChoice, sources: np.ndarray | None, *, is_full: bool) -> _Blocks:
        """Yield the rows as the chosen number of runs. They stay in the order of writing if sorting gains nothing."""
        # A column that no source has is the same in all rows.
        columns = [rows.column(source) for source in self._key if source in rows.names] or [rows.column(SEQ_NO)]
        is_sorted = self._layout.definition.sort_key is not None or choice.has_series or _is_nearly_sorted(columns)
        count = min(choice.runs, rows.row_count)
        ends = [rows.row_count * (index + 1) // count for index in range(count)]
        if not is_sorted:
            columns = [rows.column(SEQ_NO)]
        elif count > 1:
            # Divide the rows into runs by their order of writing, and sort by the run's number first.
            seq_nos = view_numbers(expand(rows.column(SEQ_NO)))
            firsts = np.partition(seq_nos, ends[:-1])[ends[:-1]]
            columns.insert(0, from_numpy(firsts.searchsorted(seq_nos, side="right").astype(np.int32), pa.int32()))
        order = _order_by(columns)
        self._note_places(order if sources is None else sources[order])
        for run_rows in np.split(order, ends[:-1]):
            yield from self._note_run(_take_blocks(rows, run_rows), is_sorted=is_sorted, is_full=is_full)

    def _note_places(self, sources: np.ndarray) -> None:
        """Record the old positions of the next output rows. ``sources`` has them minus the rows produced so far."""
        first, plan = self._rows_done, self._plan
        self._rows_done += len(sources)
        if sources[0] == 0 and (np.diff(sources) == 1).all():
            return
        if plan.places is None:
            plan.places = np.arange(plan.rows, dtype=np.uint32)
        plan.places[sources + first] = np.arange(first, self._rows_done, dtype=np.uint32)

    def _keep_order(self, blocks: Sequence[SourceBlock]) -> _Blocks:
        """Yield the rows of the blocks in their order, holding two blocks in memory at a time.

        A block that has no deletes, is at least half full, and already has the target columns and encodings is copied
        byte for byte. So only the last block can be less than half full.
        """
        self._rows_done += sum(block.row_count for block in blocks)
        waiting: list[pa.RecordBatch] = []
        count = size = 0
        columns = len(self._schema)
        for block in blocks:
            stored = block.stored
            is_keepable = block.segment in self._alike and block.live is None and stored.has_valid_utf8
            stored_bytes = _weigh(held_bytes=stored.decoded_bytes, full_bytes=stored.expanded_bytes, columns=columns)
            is_large = fills_half_a_block(stored.row_count, stored_bytes, columns=columns)
            is_keepable = is_keepable and (len(blocks) == 1 or is_large)
            if is_keepable and (not count or fills_half_a_block(count, size, columns=columns)):
                if count:
                    yield from _join_into_blocks(waiting, size)
                    waiting, count, size = [], 0, 0
                yield stored.as_encoded()
                continue
            if 2 * min(count, block.row_count) > limits.SEGMENT_BLOCK_ROWS:
                # Joining them would copy all rows only to make two blocks again.
                yield from _join_into_blocks(waiting, size)
                waiting, count, size = [], 0, 0
            waiting.append(self._read(block, self._schema))
            count += waiting[-1].num_rows
            size += _measure(waiting[-1])
            if count >= limits.SEGMENT_BLOCK_ROWS or size >= bulk.block_bytes(columns) or is_keepable:
                # Make blocks of equal size, so that each is large enough for the next merge to copy unchanged.
                *full, rest = _join_into_blocks(waiting, size)
                yield from full
                waiting, count, size = [rest], rest.num_rows, _measure(rest)
        if waiting:
            yield from _join_into_blocks(waiting, size)

    def _read(self, block: SourceBlock, schema: pa.Schema) -> pa.RecordBatch:
        """Return a block's live rows with the columns of ``schema``, some of them as dictionary arrays."""
        self._check()
        if block.live is not None and block.is_piece:
            return read_columns(BlockPiece(block.stored, block.live), schema, self._layout)
        batch = read_columns(block.stored, schema, self._layout)
        return batch if block.live is None else batch.take(pa.array(block.live))


def _list_parts(source: LiveSegment, joined: Collection[tuple[int, int]], *, columns: int) -> Iterator[RunPart]:
    """Yield the sorted runs and the other blocks of a segment, as far as they have live rows."""
    segment = source.segment
    for run in segment.runs:
        blocks = []
        for index in run.blocks:
            live = None if source.deletes is None else live_rows(segment, index, source.deletes)
            stored, pieces = segment.blocks[index], [live]
            if count_pieces(stored, columns=columns) > 1:
                pieces = [
                    rows if live is None else np.intersect1d(rows, live)
                    for rows in split_positions(stored, columns=columns)
                ]
            blocks += [SourceBlock(segment, stored, rows, columns) for rows in pieces if rows is None or len(rows)]
        if not run.sorted_by:
            yield from (RunPart((block,), run.meta) for block in blocks)
        elif blocks:
            yield RunPart(blocks, run.meta, (segment.number, run.blocks.start) in joined)


def _count_windows(part: RunPart) -> int:
    """Return into how many pieces a part has to be divided in order to be sorted in memory."""
    pieces = max(-(-part.row_count // bulk.run_rows()), -(-part.held_bytes // bulk.run_bytes()))
    return min(pieces, len(part.blocks))


def _order_by(columns: Sequence[pa.Array]) -> np.ndarray:
    """Return the positions of the rows in the order of the columns."""
    order = find_order(columns)
    return np.arange(len(columns[0]), dtype=np.uint32) if order is None else order


def _is_nearly_sorted(columns: Sequence[pa.Array]) -> bool:
    """Return True if a sample shows that sorting by the columns leaves the rows close to where they are."""
    sample = from_numpy(np.arange(0, len(columns[0]), len(columns[0]) // _SAMPLE_ROWS + 1), pa.int64())
    order = find_order([expand(column.take(sample)) for column in columns])
    return order is None or float(np.abs(order - np.arange(len(order))).mean()) < _MOVED_SHARE_MAX * len(order)


def _take_blocks(rows: GatheredRows, order: np.ndarray) -> Iterator[pa.RecordBatch]:
    """Yield the rows at the positions ``order`` as blocks of equal length, unless long rows need shorter ones."""
    for positions in np.array_split(order, -(-len(order) // limits.SEGMENT_BLOCK_ROWS)):
        yield from _halve_to_fit(rows.take(positions))


def _halve_to_fit(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Split a batch until each piece fits in a block. Sorting may have put all long rows next to each other."""
    if batch.num_rows == 1 or _measure(batch) <= bulk.block_bytes(batch.num_columns):
        yield batch
    else:
        yield from _halve_to_fit(batch.slice(0, batch.num_rows // 2))
        yield from _halve_to_fit(batch.slice(batch.num_rows // 2))


def _measure(batch: pa.RecordBatch) -> int:
    """Return the bytes that a batch counts towards the size of a block."""
    sizes = [(expanded_bytes(column), column) for column in batch.columns]
    held_bytes = sum(min(size, column.nbytes) if is_dictionary(column) else size for size, column in sizes)
    return _weigh(held_bytes=held_bytes, full_bytes=sum(size for size, _ in sizes), columns=batch.num_columns)


def _weigh(*, held_bytes: int, full_bytes: int, columns: int) -> int:
    """Return the bytes that rows count towards a block, given their size with dictionaries and without."""
    return max(held_bytes, full_bytes * bulk.block_bytes(columns) // bulk.expanded_block_bytes())


def _join_into_blocks(batches: Sequence[pa.RecordBatch], size_bytes: int) -> Iterator[pa.RecordBatch]:
    """Join batches, which measure ``size_bytes``, and split them like :func:`split_into_blocks`."""
    columns = [concatenate(parts) for parts in zip(*(batch.columns for batch in batches), strict=True)]
    joined = pa.RecordBatch.from_arrays(columns, names=batches[0].schema.names)
    rows = _rows_per_block(joined, size_bytes)
    return (joined.slice(first, rows) for first in range(0, joined.num_rows, rows))


def _ids_are_key(plan: MergePlan, schema: pa.Schema, layout: Layout) -> bool:
    """Return True if the ids of all sources are made by the table's recipe, which the merged segment can record."""
    searches = (source.segment.key_search for source in plan.sources)
    return can_derive_ids(schema, layout) and all(search and search.recipe == layout.key_recipe for search in searches)


def _without_ids(schema: pa.Schema) -> pa.Schema:
    return schema.remove(schema.get_field_index(ID))


def split_into_blocks(table: pa.Table) -> Iterator[pa.RecordBatch]:
    """Split a table into equal, contiguous batches that respect the row and byte limits of a block."""
    rows = _rows_per_block(table, table.nbytes)
    for first in range(0, table.num_rows, rows):
        yield from table.slice(first, rows).combine_chunks().to_batches()


def _rows_per_block(data: pa.Table | pa.RecordBatch, size_bytes: int) -> int:
    """Return the length of the fewest equal blocks that hold rows of this total size."""
    rows, columns = data.shape
    bytes_a_row = size_bytes // max(rows, 1) + 1
    rows_max = min(limits.SEGMENT_BLOCK_ROWS, max(bulk.block_bytes(columns) // bytes_a_row, 1))
    blocks = -(-rows // rows_max)
    return max(-(-rows // max(blocks, 1)), 1)
