"""Decides which rows of a merge are sorted together, as one run (:mod:`cratepy.storage.segment.runs`).

A long run compresses well, but each of its blocks covers its whole time span. A run is therefore just long enough to
give each *series* ``RUN_ROWS_PER_SERIES`` rows, and at least one block. A series is a value of the key's columns before
its time: with the key (host, ts), each host is one. This measures time in the data's own sampling interval, so it suits
sparse data and backfills alike. With few series a run is one block, and sorting leaves the bounds of all blocks as they
were.

Start at ``RunPlanner.choose``. A *full* run is one that ordinary merges need not make longer.

Series are counted from their smallest hashes (Bar-Yossef and others, "Counting Distinct Elements in a Data Stream",
2002), which is exact for few series and has an error of 3 % for many.

A run can end earlier:

- A merge sorts at most 8 million rows or 256 MB, and less on a small node, so that nothing spills. Runs that are sorted
  already are merged with one block of each in memory, up to the 16 million rows of a segment. With a million series in
  a shard, each therefore gets only about ten rows in a run.
- A run that spans a day grows only while the same series continue, and only until they have 32 rows each.
- If the table declares no sort key, a run has one block, unless more blocks would give each series more rows. Random
  keys, such as UUIDs, are not sorted at all, because that would only scatter the times.
- A run of such a table also has one block if the primary key has no time, but another column of times follows the order
  of writing. Queries for the latest rows can then skip blocks by that column.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from itertools import accumulate, islice
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources import bulk
from cratepy.storage.chunks.dictionary_arrays import is_dictionary
from cratepy.storage.io.hashing import hash_array, splitmix64
from cratepy.storage.segment.block_pieces import count_pieces, measure_block
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.row_order import is_sortable
from cratepy.storage.segment.runs import RunMeta
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.series_keys import choose_time, drop_partitioning, is_time
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type
from cratepy.types.fixed_width import is_fixed_width, view_numbers

#: The number of smallest hashes from which series are counted.
_HASHES_KEPT: Final = 1_024
#: The bytes of a decoded row that a merge is expected to save by holding it as codes.
_CODED_ROW_BYTES: Final = 128
#: A run of several blocks must have this many times the rows per series of one block, unless its key is declared.
_GAIN_MIN: Final = 1.25
#: A run is full once its series have this share of ``RUN_ROWS_PER_SERIES`` rows on average.
_FULL_SHARE: Final = 0.8
#: A run that spans more than ``RUN_SPAN_MS`` settles for this share of the rows per series.
_SPARSE_SHARE: Final = 1 / 4
#: Rows continue the series of a run if at most this share of their series is new.
_NEW_SERIES_SHARE: Final = 1 / 4


@dataclass(frozen=True, slots=True)
class SourceBlock:
    """A block of a merge's source, with the positions of its live rows (None if all are live).

    An oversized block is listed once for each of its pieces, with the live rows of that piece.
    """

    segment: Segment
    stored: StoredBlock
    live: np.ndarray | None
    #: The number of columns with which the merge reads it.
    columns: int

    @property
    def is_piece(self) -> bool:
        return count_pieces(self.stored, columns=self.columns) > 1

    @property
    def row_count(self) -> int:
        return self.stored.row_count if self.live is None else len(self.live)

    @property
    def held_bytes(self) -> int:
        return estimate_held_bytes(self.stored, columns=self.columns)


@dataclass(frozen=True, slots=True)
class RunPart:
    """Rows that a merge cannot divide without reading them: a sorted run, or one block of any other run."""

    blocks: Sequence[SourceBlock]
    #: The run that the rows are in.
    run: RunMeta
    #: True if the merge was chosen in order to join this run with its neighbours.
    is_joined: bool = False

    @property
    def row_count(self) -> int:
        return sum(block.row_count for block in self.blocks)

    @property
    def held_bytes(self) -> int:
        return sum(block.held_bytes for block in self.blocks)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunChoice:
    """The next ``parts`` parts are to become ``runs`` runs of equal length."""

    parts: int
    is_full: bool
    runs: int = 1
    #: True if sorting brings rows of the same series together.
    has_series: bool = False


def find_sort_key(layout: Layout) -> tuple[str, ...]:
    """Return the sources of the table's sort key whose types can be sorted."""
    return tuple(source for source in layout.sort_sources if is_sortable(stored_type(layout.types[source])))


def find_time(layout: Layout) -> str | None:
    """Return the time of the table's series, or None unless its sort key has one that follows another column."""
    key = drop_partitioning(find_sort_key(layout), layout)
    time = choose_time(key, lambda source: stored_type(layout.types[source]))
    return time if time in key[1:] else None


def ticks_per_ms(kind: pa.DataType) -> int:
    """Return the units in a millisecond of the bounds of a column of times."""
    return 1_000 if pa.types.is_timestamp(kind) and kind.unit == "us" else 1


def estimate_held_bytes(block: StoredBlock, *, columns: int = 0) -> int:
    """Estimate the memory in which a merge holds a block, or one piece of an oversized block.

    The few columns of a narrow table are held as codes, which are about as small as their encodings.
    """
    coded_bytes = measure_block(block, columns=columns) - _CODED_ROW_BYTES * block.row_count
    return max(block.raw_bytes, coded_bytes) // count_pieces(block, columns=columns)


def count_mergeable(block_bytes: Iterable[int]) -> int:
    """Return how many leading runs can be merged at once, given the unpacked size of each one's largest block."""
    return sum(total <= bulk.run_bytes() for total in accumulate(islice(block_bytes, limits.MERGED_RUNS_MAX)))


def has_current_order(run: RunMeta, key: tuple[str, ...], layout: Layout) -> bool:
    """Return True if a merge by ``key`` would leave the rows of the run in their order, unless it lengthens the run."""
    if not key:
        return not run.is_sorted
    return run.key == key and (run.is_sorted or layout.definition.sort_key is None)


def fills_half_a_block(rows: int, size_bytes: int, *, columns: int = 1) -> bool:
    """Return True if the rows fill at least half a block, by count or by size."""
    return rows >= limits.SEGMENT_BLOCK_ROWS // 2 or size_bytes >= bulk.block_bytes(columns) // 2


def is_full_run(rows: int, series: float) -> bool:
    """Return True if a run with so many rows and series is not to be sorted again with more rows."""
    return rows / (series * limits.RUN_ROWS_PER_SERIES) >= _FULL_SHARE and fills_half_a_block(rows, 0)


class RunPlanner:
    """Divides the parts of one merge into runs. It reads only the columns that name a series.

    ``read`` returns some columns of a block's live rows.
    """

    def __init__(
        self,
        parts: Sequence[RunPart],
        schema: pa.Schema,
        layout: Layout,
        read: Callable[[SourceBlock, pa.Schema], pa.RecordBatch],
    ) -> None:
        self._parts, self._schema, self._layout, self._read = parts, schema, layout, read
        definition = layout.definition
        self._is_declared = definition.sort_key is not None
        self._sort_key = find_sort_key(layout)
        #: The columns of the key that can differ between rows.
        self._key = drop_partitioning([source for source in self._sort_key if source in schema.names], layout)
        self._time = choose_time(self._key, lambda source: schema.field(source).type)
        self._other_times = drop_partitioning([field.name for field in schema if is_time(field.type)], layout)
        self._hashes: dict[int, np.ndarray] = {}
        #: Longer runs were found to gain nothing before this part, and whether more rows could change that.
        self._gainless_end, self._is_gainless_for_good = 0, False

    def choose(self, first: int) -> RunChoice:
        """Choose how many parts from index ``first`` are sorted together, and into how many runs."""
        if self._is_finished(self._parts[first]):
            return RunChoice(parts=1, is_full=True)
        end, rows = self._fill_block(first)
        hashes = _unite([self._hash_series(index) for index in range(first, end)])
        if self._scatters_time:
            return self._describe(first, end, rows, hashes, is_cut=True)
        shortest = self._describe(first, end, rows, hashes, is_cut=False)
        if rows >= _count(hashes) * limits.RUN_ROWS_PER_SERIES and not self._has_short_rest(end, hashes):
            return shortest
        if first >= self._gainless_end:
            longest, all_rows, all_hashes = self._extend(first, end, rows, hashes)
            if self._is_declared or all_rows * _count(hashes) >= _GAIN_MIN * rows * _count(all_hashes):
                return longest
            self._gainless_end, self._is_gainless_for_good = first + longest.parts, longest.is_full
        return self._describe(first, end, rows, hashes, is_cut=self._is_gainless_for_good)

    @cached_property
    def _scatters_time(self) -> bool:
        """Return True for a default key without a time, if another column of times follows the order of writing.

        A query for the latest rows would have to read all of a long run, because only the key's time has slices.
        """
        if self._is_declared or self._time:
            return False
        return any(_has_moved(self._parts[0], self._parts[-1], source, 0) for source in self._other_times)

    def _is_finished(self, part: RunPart) -> bool:
        """Return True if the part is a full run in the current order, and still has most of its rows."""
        rows, size = part.row_count, part.held_bytes
        has_most = 2 * rows > sum(block.stored.row_count for block in part.blocks)
        is_large = has_most and fills_half_a_block(rows, size, columns=len(self._schema))
        return part.run.is_full and is_large and has_current_order(part.run, self._sort_key, self._layout)

    def _fill_block(self, first: int) -> tuple[int, int]:
        """Return the end and the row count of the parts from ``first`` that fill a block, or at least half of one."""
        end, rows = first + 1, self._parts[first].row_count
        while end < len(self._parts):
            more = self._parts[end].row_count
            is_apart = rows + more > limits.SEGMENT_BLOCK_ROWS or self._is_finished(self._parts[end])
            if rows + more > bulk.run_rows() or (is_apart and fills_half_a_block(rows, 0)):
                break
            end, rows = end + 1, rows + more
        return end, rows

    def _extend(self, first: int, end: int, rows: int, hashes: np.ndarray) -> tuple[RunChoice, int, np.ndarray]:
        """Add parts until the series have their rows or a limit is reached. Also return the rows and their hashes.

        Sorted runs are merged without being held in memory, so they may have more rows together than others.
        """
        are_sorted = all(part.run.is_sorted and part.run.key == self._sort_key for part in self._parts[first:end])
        while end < len(self._parts):
            series, part = _count(hashes), self._parts[end]
            if rows >= series * limits.RUN_ROWS_PER_SERIES and not self._has_short_rest(end, hashes):
                break
            are_sorted = are_sorted and part.run.is_sorted and part.run.key == self._sort_key
            rows_max = limits.MERGE_ROWS_MAX if are_sorted else bulk.run_rows()
            if self._is_finished(part) or rows + part.row_count > rows_max:
                break
            united = _unite([hashes, self._hash_series(end)])
            if self._is_far_apart(self._parts[first], part):
                is_continued = _count(united) - series <= _NEW_SERIES_SHARE * _count(self._hash_series(end))
                if not is_continued or rows >= series * limits.RUN_ROWS_PER_SERIES * _SPARSE_SHARE:
                    break
            end, rows, hashes = end + 1, rows + part.row_count, united
        return self._describe(first, end, rows, hashes, is_cut=end < len(self._parts)), rows, hashes

    def _has_short_rest(self, end: int, hashes: np.ndarray) -> bool:
        """Return True if the rows from part ``end`` on would give the series less than half of their rows."""
        missing = _count(hashes) * limits.RUN_ROWS_PER_SERIES / 2
        for index in range(end, len(self._parts)):
            if (missing := missing - self._parts[index].row_count) <= 0:
                return False
        return end < len(self._parts)

    def _describe(self, first: int, end: int, rows: int, hashes: np.ndarray, *, is_cut: bool) -> RunChoice:
        """Return the choice of these parts. ``is_cut`` says that no later merge will make their run longer."""
        series = _count(hashes)
        enough = rows / (series * limits.RUN_ROWS_PER_SERIES)
        return RunChoice(
            parts=end - first,
            is_full=is_cut or is_full_run(rows, series),
            runs=max(min(int(enough), -(-rows // limits.SEGMENT_BLOCK_ROWS)), 1),
            has_series=bool(self._series_sources) and rows >= 2 * series,
        )

    @cached_property
    def _series_sources(self) -> Sequence[str]:
        """Return the columns of the key that name a series: those before its time, or before a counter at its end."""
        key = self._key
        if self._time:
            return key[: key.index(self._time)]
        if not self._is_declared:
            return key[:-1]
        oldest, newest = (_find_bounds(self._parts[index], key[-1]) if key else None for index in (0, -1))
        # The last column is taken for a counter if its values rise from the oldest part to the newest.
        return key[:-1] if oldest and newest and oldest[1] <= newest[0] and oldest[0] < newest[1] else key

    def _hash_series(self, index: int) -> np.ndarray:
        """Return the smallest hashes of the series in a part."""
        if not self._series_sources:
            return np.zeros(1, np.uint64)
        if index not in self._hashes:
            schema = pa.schema(map(self._schema.field, self._series_sources))
            batches = (self._read(block, schema) for block in self._parts[index].blocks)
            self._hashes[index] = _unite([_unite([_hash_rows(batch)]) for batch in batches])
        return self._hashes[index]

    def _is_far_apart(self, first: RunPart, last: RunPart) -> bool:
        """Return True if a run of these parts would span more than ``RUN_SPAN_MS``, and far more than each does.

        The time is that of the key, or else any column of times. One that is unrelated to the order of writing has
        about the same bounds in all parts, and so never ends a run.
        """
        for source in [self._time] if self._time else [field.name for field in self._schema if is_time(field.type)]:
            ticks = limits.RUN_SPAN_MS * ticks_per_ms(self._schema.field(source).type)
            if _has_moved(first, last, source, ticks):
                return True
        return False


def _has_moved(first: RunPart, last: RunPart, source: str, ticks: int) -> bool:
    """Return True if both bounds of a column differ between two parts by more than ``ticks`` and half their span."""
    first_bounds, last_bounds = _find_bounds(first, source), _find_bounds(last, source)
    if not first_bounds or not last_bounds:
        return False
    return min(abs(first_bounds[0] - last_bounds[0]), abs(first_bounds[1] - last_bounds[1])) > max(
        ticks, (first_bounds[1] - first_bounds[0]) // 2
    )


def _find_bounds(part: RunPart, source: str) -> tuple[int, int] | None:
    """Return the minimum and maximum of a column of integers or times in a part, or None if it has none."""
    chunks = (block.stored.chunk_metadata(source) for block in part.blocks)
    bounds = [bound for chunk in chunks if chunk for bound in (chunk.minimum, chunk.maximum) if type(bound) is int]
    return (min(bounds), max(bounds)) if bounds else None


def _hash_rows(batch: pa.RecordBatch) -> np.ndarray:
    """Return a hash of each row, leaving out those that equal the row before."""
    hashes: np.ndarray = np.zeros(batch.num_rows, np.uint64)
    for column in batch.columns:
        hashes *= np.uint64(0x9E3779B97F4A7C15)
        hashes += _hash_values(column)
    return splitmix64(_drop_repeats(hashes))


def _hash_values(array: pa.Array) -> np.ndarray:
    """Return a uint64 for each value that is the same for equal values."""
    if array.null_count:
        hashes: np.ndarray = np.zeros(len(array), np.uint64)
        if array.null_count < len(array):
            hashes[array.is_valid().to_numpy(zero_copy_only=False)] = _hash_values(array.drop_null())
        return hashes
    if is_dictionary(array):
        return _hash_values(array.dictionary).take(view_numbers(array.indices))
    if is_fixed_width(array.type):
        return view_numbers(array).view(f"u{array.type.byte_width}").astype(np.uint64)
    return hash_array(array.cast(pa.string()))


def _drop_repeats(numbers: np.ndarray) -> np.ndarray:
    return numbers[np.concatenate([[True], numbers[1:] != numbers[:-1]])]


def _unite(hashes: Sequence[np.ndarray]) -> np.ndarray:
    """Return the smallest distinct hashes of several arrays, in ascending order."""
    return _drop_repeats(np.sort(np.concatenate(hashes)))[:_HASHES_KEPT].copy()


def _count(hashes: np.ndarray) -> float:
    """Estimate the number of series whose smallest hashes these are."""
    return len(hashes) if len(hashes) < _HASHES_KEPT else (_HASHES_KEPT - 1) * 2.0**64 / float(hashes[-1])
