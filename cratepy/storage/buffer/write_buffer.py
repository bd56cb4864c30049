"""Holds the rows that are in the translog but not yet in a segment.

Buffered rows can be read by id immediately (``get`` is real-time). The buffer also records which older rows its writes
replaced or deleted; searches see the rows and those deletes from the next refresh on. A buffer outlives refreshes.

One thread writes, under the shard's write lock, and any thread may read, so a row must be complete before its id points
to it. Row numbers start at 0 and never change. Small batches are merged into larger chunks so that thousands of one-row
batches neither slow down a scan nor waste memory. Tuple rows stay tuples until a scan or a segment needs them.

Deletes and the rows of small batches are indexed in a dict by id. The rows of large batches
(:class:`~cratepy.storage.rows.ids.IdArray`) are in an ``IdIndex``, where a row is valid unless it is marked
dead. If both have an id, the dict entry is newer.

Samples that arrive as rows of series are kept in the buffer's *head* (:mod:`cratepy.storage.head`). They are rows of
the buffer like the others, which are called *ordinary*, and their numbers begin at ``FIRST_HEAD_ROW``. A lookup asks
the head first, and goes on unless it has a live row.
"""

from __future__ import annotations

import bisect
import itertools
import operator
from array import array
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Union

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.resources.work_budget import spend_work
from cratepy.storage.buffer.id_index import ROW_BYTES as INDEXED_ROW_BYTES
from cratepy.storage.buffer.id_index import IdIndex
from cratepy.storage.buffer.key_hashes import KeyHashes
from cratepy.storage.head.head_rows import HeadRows
from cratepy.storage.head.series_head import PreparedRows, SeriesHead
from cratepy.storage.head.time_bounds import TimeBounds
from cratepy.storage.io.hashing import hash_id, hash_ids
from cratepy.storage.rows.cells import CellReader, cast_stored_column, cell_reader
from cratepy.storage.rows.ids import IdArray, ids_at
from cratepy.storage.rows.missing_values import fill_missing
from cratepy.storage.rows.tuple_rows import CONVERSION_ERRORS, VALUE_BYTES, TupleBlock, TupleRow, TupleRows
from cratepy.storage.segment.blocks import (
    ID,
    PRIMARY_TERM,
    SEQ_NO,
    SYSTEM_FIELDS,
    SYSTEM_TYPES,
    VERSION,
    Block,
    conform_to_schema,
)
from cratepy.storage.segment.wanted_keys import WantedIds, parse_key
from cratepy.support.records import dataclass
from cratepy.types.data_types import TEXT
from cratepy.types.fixed_width import from_numpy

#: The row number that stands for an id that the buffer does not know.
UNKNOWN: Final = -1
#: A deleted id maps to this value minus the seq_no of the delete. It overrides any row in the segments.
_TOMBSTONES: Final = -2
#: The number that the first row of the head has in the buffer. The quotas keep both kinds of rows far below so many.
FIRST_HEAD_ROW: Final = 2**30

#: The number of chunks of one size class that are merged into one of the next. Takes 60 µs for one-row chunks.
_JOINED_CHUNKS: Final = 32
_NEVER_JOINED: Final = 2
#: Chunks of this many rows are not merged, because the copy would cost more than it saves later.
_JOINED_ROWS_MAX: Final = 256
#: Estimated memory per row (its id in the dict, the list and the arrays). Per-batch and per-column estimates follow
#: below.
_ROW_BYTES: Final = 250
#: Estimated memory per row of a large batch, in the arrays and the index. The id itself counts as payload.
_ARRAY_ROW_BYTES: Final = 24 + 8 + INDEXED_ROW_BYTES
_BATCH_BYTES: Final = 600
_COLUMN_BYTES: Final = 350
#: The time in nanoseconds for taking any rows from a column of a chunk, and for each row.
_TAKE_NS: Final = 10_000
_TAKE_ROW_NS: Final = 100
#: With more rows than these for each chunk, numbers and ids are taken as arrays.
_TAKEN_ROWS_MIN: Final = 32


@dataclass(frozen=True, slots=True)
class _Constant:
    """A sequence in which all ``count`` elements have the same value."""

    value: int
    count: int

    def __getitem__(self, _row: int) -> int:
        return self.value

    def __len__(self) -> int:
        return self.count


#: What holds a row of the buffer.
BufferBlock = Block | TupleBlock | HeadRows
#: One integer per row. For a batch this is usually a range or a constant.
Numbers = Union["array[int]", np.ndarray, range, _Constant]


def _concat(parts: Sequence[Numbers]) -> np.ndarray:
    """Concatenate integer sequences into one int64 array."""
    same = [part for part in parts if isinstance(part, _Constant)]
    if len(same) == len(parts) and len({part.value for part in same}) == 1:
        return np.full(sum(map(len, same)), same[0].value, dtype=np.int64)
    ranges = [part for part in parts if isinstance(part, range)]
    if len(ranges) == len(parts) and all(earlier.stop == next_.start for earlier, next_ in itertools.pairwise(ranges)):
        return np.arange(ranges[0].start, ranges[-1].stop, dtype=np.int64)
    return np.concatenate([array_of(part) for part in parts])


def array_of(numbers: Numbers) -> np.ndarray:
    """Return the numbers as an int64 array, expanding a range or a repeated constant."""
    if isinstance(numbers, range):
        return np.arange(numbers.start, numbers.stop, dtype=np.int64)
    if isinstance(numbers, _Constant):
        return np.full(numbers.count, numbers.value, dtype=np.int64)
    return np.asarray(numbers, dtype=np.int64)


def _slice_numbers(numbers: Numbers, start: int, stop: int) -> np.ndarray:
    """Return some of the numbers as an int64 array. An ``array`` is copied, because it cannot grow while viewed."""
    return array_of(_Constant(numbers.value, stop - start) if isinstance(numbers, _Constant) else numbers[start:stop])


@dataclass(frozen=True, slots=True)
class RowVersions:
    """The seq_no, primary term and version of each row in a chunk.

    The fields are of type ``array`` if rows are appended one by one.

    For a batch these are usually a range or a constant, and are kept in that form. Building three arrays per batch and
    concatenating them later took a fifteenth of a replay.
    """

    seq_nos: Numbers
    primary_terms: Numbers
    versions: Numbers

    def append(self, version_info: tuple[int, int, int]) -> None:
        """Append one row's (seq_no, primary_term, version). The fields must be of type ``array``."""
        seq_nos, primary_terms, versions = self.seq_nos, self.primary_terms, self.versions
        assert type(seq_nos) is array
        assert type(primary_terms) is array
        assert type(versions) is array
        seq_nos.append(version_info[0])
        primary_terms.append(version_info[1])
        versions.append(version_info[2])

    def append_new(self, seq_nos: range, primary_term: int) -> None:
        """Do what :meth:`append` does for several rows of version 1."""
        added = list(seq_nos), [primary_term] * len(seq_nos), [1] * len(seq_nos)
        for numbers, more in zip((self.seq_nos, self.primary_terms, self.versions), added, strict=True):
            assert type(numbers) is array
            numbers.fromlist(more)

    def numbers_of(self, source: str) -> Numbers:
        """Return the values of ``_seq_no``, ``_primary_term`` or ``_version``."""
        return self.seq_nos if source == SEQ_NO else self.versions if source == VERSION else self.primary_terms

    @staticmethod
    def of_batch(first_seq_no: int, primary_term: int, versions: Sequence[int] | int, count: int) -> RowVersions:
        """Create the row versions of a batch with consecutive seq_nos.

        A single number in ``versions`` applies to all rows.
        """
        return RowVersions(
            range(first_seq_no, first_seq_no + count),
            _Constant(primary_term, count),
            _Constant(versions, count) if isinstance(versions, int) else np.array(versions, dtype=np.int64),
        )

    @staticmethod
    def concat(parts: Sequence[RowVersions]) -> RowVersions:
        return RowVersions(
            _concat([part.seq_nos for part in parts]),
            _concat([part.primary_terms for part in parts]),
            _concat([part.versions for part in parts]),
        )


@dataclass(frozen=True, slots=True)
class _Chunks:
    """The buffered rows in order, as parallel lists with one entry per chunk.

    The whole object is replaced when chunks are merged. ``starts`` is appended to last, because readers rely on it.
    """

    starts: list[int]
    blocks: list[Block | TupleBlock]
    ids: list[list[str] | IdArray]
    id_readers: list[CellReader]
    row_versions: list[RowVersions]

    def read_cells(self, rows: np.ndarray, make_reader: Callable[[int], CellReader]) -> list[Any]:
        """Return a value for each row, from the reader that ``make_reader`` gives for the index of the row's chunk."""
        starts = np.array(self.starts[:], dtype=np.int64)
        found: np.ndarray = starts.searchsorted(rows, side="right") - 1
        indexes = found.tolist()
        readers = {index: make_reader(index) for index in set(indexes)}
        return list(map(operator.call, map(readers.__getitem__, indexes), (rows - starts[found]).tolist()))

    def split(self, first: int, end: int) -> Iterator[tuple[int, int, int]]:
        """Yield the index of each chunk with some of the rows ``first`` to ``end``, and their range in that chunk."""
        starts = self.starts
        index = bisect.bisect_right(starts, first) - 1
        while first < end:
            stop = min(end, starts[index + 1]) if index + 1 < len(starts) else end
            yield index, first - starts[index], stop - starts[index]
            first, index = stop, index + 1

    def group(self, rows: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
        """Yield the index of each chunk that holds some of the ascending ``rows``, and their positions in it."""
        starts = self.starts[:]
        cuts: np.ndarray = np.append(rows.searchsorted(starts), len(rows))
        for index in np.flatnonzero(cuts[1:] > cuts[:-1]).tolist():
            yield index, rows[cuts[index] : cuts[index + 1]] - starts[index]

    def column(self, field: pa.Field, index: int, start: int, stop: int) -> pa.Array:
        """Return a column of the rows ``start`` to ``stop`` of one chunk, with the field's type."""
        name = field.name
        if name == ID:
            return IdArray.of(self.ids[index][start:stop]).array
        if name in SYSTEM_TYPES:
            return from_numpy(_slice_numbers(self.row_versions[index].numbers_of(name), start, stop), field.type)
        values = self.blocks[index].slice_column(name, start, stop)
        if values is None:
            return fill_missing(field, stop - start)
        return values if values.type == field.type else cast_stored_column(values, field.type)


class WriteBuffer:
    """The in-memory rows and deletes of a shard copy since its last segment was built.

    ``rows_by_id`` holds the live rows of small batches, and the tombstones.
    """

    __slots__ = (
        "_chunks",
        "_index",
        "_unindexed",
        "buffered_bytes",
        "dead",
        "frozen_deletes",
        "head",
        "key_hashes",
        "last_seq_no",
        "refreshed_dead",
        "refreshed_since",
        "row_count",
        "rows_by_id",
        "segment_deletes",
        "time_bounds",
    )

    def __init__(self) -> None:
        self.rows_by_id: dict[str, int] = {}
        self._index = IdIndex()
        #: The hashes that the primary keeps for unique indexes, by their signature and their first row.
        self.key_hashes: dict[tuple[str, int], KeyHashes] = {}
        #: The first row number and the id hashes of each batch that is not indexed yet; see ``add``.
        self._unindexed: list[tuple[int, np.ndarray]] = []
        #: The number of ordinary rows, including dead ones.
        self.row_count = 0
        #: None until the first rows of series are added.
        self.head: SeriesHead | None = None
        #: What the primary knows about the times of all rows that are not in that head.
        self.time_bounds: TimeBounds | None = None
        #: Rows of this buffer that were replaced or deleted.
        self.dead = BitMap()
        #: The rows that were dead at the last refresh, and the time of the first refresh. If the buffer was frozen by
        #: then, they include the rows that the next buffer had replaced or deleted.
        self.refreshed_dead = BitMap()
        self.refreshed_since: float | None = None
        #: Rows of the frozen buffer (the one being written to a segment) that were replaced or deleted since it was
        #: frozen.
        self.frozen_deletes: list[int] = []
        #: The rows that were replaced or deleted since the last refresh, by segment number.
        self.segment_deletes: dict[int, list[int]] = {}
        self.buffered_bytes = 0
        #: The seq_no of the last operation in the buffer; set when it is frozen.
        self.last_seq_no = -1
        self._chunks = _Chunks([], [], [], [], [])

    @property
    def is_empty(self) -> bool:
        """Return True if the buffer has no rows and no deletes."""
        return not self.row_count and not self.rows_by_id and self.head is None

    @property
    def head_row_count(self) -> int:
        return 0 if self.head is None else self.head.row_count

    @property
    def ordinary_bytes(self) -> int:
        """Return the part of ``buffered_bytes`` that is not the head's."""
        return self.buffered_bytes - (0 if self.head is None else self.head.held_bytes)

    def make_successor(self) -> WriteBuffer:
        """Return the empty buffer that takes the writes once this one is frozen."""
        successor = WriteBuffer()
        bounds = self.time_bounds
        # Bounds that lack some of the ordinary rows are dropped, and computed again from the segments.
        if bounds is not None and self.head is not None and bounds.included_rows == self.row_count:
            successor.time_bounds = bounds.with_head(self.head)
        return successor

    def add_to_head(self, head: SeriesHead, prepared: PreparedRows, *, first_seq_no: int, primary_term: int) -> None:
        """Append rows of series whose keys have no live row. ``head`` is the buffer's, or becomes that."""
        assert self.head is None or self.head is head
        before = head.held_bytes
        head.append(prepared, first_seq_no=first_seq_no, primary_term=primary_term)
        self.head = head
        self.buffered_bytes += head.held_bytes - before

    def add(
        self,
        ids: Sequence[str],
        rows: pa.RecordBatch | TupleRow,
        *,
        first_seq_no: int,
        primary_term: int,
        versions: Sequence[int] | int,
        payload_bytes: int,
        is_looked_up: bool = True,
    ) -> None:
        """Append rows. If an id repeats, the last row wins. The caller marks the replaced rows dead afterwards.

        A single number in ``versions`` applies to all rows. If ``is_looked_up`` is False, indexing may be deferred
        until :meth:`index_pending_rows`. Replaying a log of inserts needs no lookups, and indexing took a third of its
        time.
        """
        if isinstance(rows, TupleRow):
            version = versions if isinstance(versions, int) else versions[0]
            self.add_row(ids[0], rows, (first_seq_no, primary_term, version), payload_bytes)
            return
        # Store the rows before their ids become visible to readers.
        count, first = len(ids), self.row_count
        self.row_count += count
        chunks = self._chunks
        chunks.blocks.append(Block(rows))
        # A new array does not keep the Python strings that the caller's may have made.
        kept = IdArray(ids.array, hashes=ids.hashes, recipe=ids.recipe) if isinstance(ids, IdArray) else list(ids)
        chunks.ids.append(kept)
        chunks.id_readers.append(_id_reader(kept))
        chunks.row_versions.append(RowVersions.of_batch(first_seq_no, primary_term, versions, count))
        chunks.starts.append(first)
        self.buffered_bytes += payload_bytes + _BATCH_BYTES + rows.num_columns * _COLUMN_BYTES
        if isinstance(ids, IdArray):
            if is_looked_up:
                self.index_pending_rows()
                self._index.add(first, ids.hashes)
            else:
                self._unindexed.append((first, ids.hashes))
            if self.rows_by_id:
                known = self.rows_by_id.keys() & ids.texts
                if known:
                    self.rows_by_id.update((text, first + row) for row, text in enumerate(ids.texts) if text in known)
            self.buffered_bytes += count * _ARRAY_ROW_BYTES
        else:
            self.rows_by_id.update(zip(ids, range(first, first + count), strict=True))
            self.buffered_bytes += count * _ROW_BYTES
        self._join_chunks()

    def index_pending_rows(self) -> None:
        """Index the rows that were added without indexing. The writer must call this before any lookup by id."""
        for first, hashes in self._unindexed:
            self._index.add(first, hashes)
        self._unindexed.clear()

    def add_row(self, id: str, row: TupleRow, version_info: tuple[int, int, int], payload_bytes: int) -> None:
        """Append one tuple row. ``version_info`` is its (seq_no, primary_term, version)."""
        number = self.row_count
        self.row_count = number + 1
        chunks = self._chunks
        last = chunks.blocks[-1] if chunks.blocks else None
        values = row.values
        # Store the row before its id becomes visible to readers.
        if type(last) is TupleBlock and last.schema is row.schema:
            last.rows.append(values)
            chunks.ids[-1].append(id)  # type: ignore[union-attr]  # the ids of a TupleBlock are a list
            chunks.row_versions[-1].append(version_info)
        else:
            last = TupleBlock(row.schema)
            last.rows.append(values)
            chunks.blocks.append(last)
            chunks.ids.append([id])
            chunks.id_readers.append(_id_reader(chunks.ids[-1]))
            chunks.row_versions.append(RowVersions(*(array("q", (value,)) for value in version_info)))
            chunks.starts.append(number)
        self.rows_by_id[id] = number
        self.buffered_bytes += payload_bytes + _ROW_BYTES + len(values) * VALUE_BYTES

    def add_new_rows(self, rows: TupleRows, *, first_seq_no: int, primary_term: int, payload_bytes: int) -> None:
        """Append consecutive tuple rows of version 1."""
        self.add_row(*rows.at(0), (first_seq_no, primary_term, 1), payload_bytes)
        chunks, first, ids = self._chunks, self.row_count, rows.ids[1:]
        block, block_ids = chunks.blocks[-1], chunks.ids[-1]
        assert type(block) is TupleBlock
        assert type(block_ids) is list
        # Store the rows before their ids become visible to readers.
        block.rows += rows.values[1:]
        block_ids += ids
        chunks.row_versions[-1].append_new(range(first_seq_no + 1, first_seq_no + len(rows)), primary_term)
        self.row_count += len(ids)
        self.rows_by_id.update(zip(ids, itertools.count(first)))
        self.buffered_bytes += len(ids) * (_ROW_BYTES + len(rows.values[0]) * VALUE_BYTES)

    def record_refresh(self, deletes: Mapping[int, Sequence[int]], dead: BitMap, *, now: float) -> None:
        """Record that scans see these earlier copies of ``segment_deletes`` and ``dead``. Call under the write lock."""
        later = ((number, rows[len(deletes.get(number, ())) :]) for number, rows in self.segment_deletes.items())
        self.segment_deletes = {number: rows for number, rows in later if rows}
        self.refreshed_dead = dead
        if self.refreshed_since is None:
            self.refreshed_since = now

    # --- lookup by id ---

    def find(self, id: str) -> int | None:
        """Return the live row number of an id, a negative number if the id was deleted, or None if the buffer does not
        know it.
        """
        if self.head is not None and (in_head := self._find_in_head(self.head, id)) is not None:
            return in_head
        return self._find_ordinary(id)

    def may_know_any(self, ids: Sequence[str]) -> bool:
        """Return False if :meth:`find` returns None for each of a few ids."""
        if self.head is not None:
            return any(self.find(row_id) is not None for row_id in ids)
        return not self.rows_by_id.keys().isdisjoint(ids) or self._index.may_have_any(map(hash_id, ids))

    def _find_ordinary(self, id: str) -> int | None:
        row = self.rows_by_id.get(id)
        if row is not None or not self._index.row_count:
            return row
        id_hash, seen = hash_id(id), UNKNOWN
        while True:
            newest = UNKNOWN
            for candidate in self._index.find(id_hash):
                if self.id_of(candidate) == id:
                    newest = candidate
                    break
            if newest != UNKNOWN and newest not in self.dead:
                return newest
            row = self.rows_by_id.get(id)
            if row is not None or newest == seen:
                return row
            # A writer adds the new row before marking the old one dead, so any newer row is visible by now.
            seen = newest

    def _find_in_head(self, head: SeriesHead, id: str) -> int | None:
        """Return the number of the head's live row with this id, or None."""
        if (key := parse_key(id, head.key_shape)) is None or not head.may_have_key(key):
            return None
        rows = head.find_keys(list(np.array(key, np.int64)[:, None]))[1]
        if not len(rows) or (row := FIRST_HEAD_ROW + int(rows[0])) in self.dead:
            return None
        return row

    def find_many_in_head(self, wanted: WantedIds) -> tuple[np.ndarray, np.ndarray]:
        """Return the positions of the wanted ids that have a live row in the head, and the numbers of those rows."""
        head = self.head
        if head is None or not (keys := wanted.keys(head.key_shape)).count:
            return np.empty(0, np.int64), np.empty(0, np.int64)
        found, rows = head.find_keys(keys.columns)
        rows = rows + FIRST_HEAD_ROW
        if dead := self.dead:
            is_live = np.fromiter((row not in dead for row in rows.tolist()), bool, len(rows))
            found, rows = found[is_live], rows[is_live]
        return keys.positions[found], rows

    def _read_head(self, rows: np.ndarray | Sequence[int]) -> HeadRows:
        assert self.head is not None
        return HeadRows(self.head, np.asarray(rows) - FIRST_HEAD_ROW)

    @property
    def has_index(self) -> bool:
        """Return True if any rows are in the index of large batches."""
        return self._index.row_count > 0

    def has_any_hash(self, hashes: np.ndarray) -> bool:
        """Return True if that index may have a row with any of these id hashes."""
        return len(self._index.find_many(hashes)[0]) > 0

    def find_many(self, ids: IdArray) -> np.ndarray:
        """Return, for each id, its live row number, UNKNOWN, or another negative number if it was deleted (int64).

        This ignores the head. Call :meth:`find_many_in_head` before it, and prefer the rows which that has found.
        """
        found: np.ndarray = np.full(len(ids), UNKNOWN, dtype=np.int64)
        if self._index.row_count:
            positions, rows = self._index.find_many(ids.hashes)
            if len(positions):
                self._resolve_hash_matches(found, ids, positions, rows)
        if self.rows_by_id:
            known = map(self.rows_by_id.get, ids.texts, itertools.repeat(UNKNOWN))
            newer = np.fromiter(known, dtype=np.int64, count=len(ids))
            found = np.where(newer == UNKNOWN, found, newer)
        return found

    def _resolve_hash_matches(self, found: np.ndarray, ids: IdArray, positions: np.ndarray, rows: np.ndarray) -> None:
        """Verify hash matches against the actual ids and store the live row numbers in ``found``.

        Each of ``rows`` has the same hash as the id at the corresponding entry of ``positions``.
        """
        found[positions] = rows
        is_dead = np.fromiter(map(self.dead.__contains__, rows.tolist()), dtype=bool, count=len(rows))
        for position in positions[is_dead | ~self._match_ids(rows, ids.take(positions))].tolist():
            # The row was replaced or deleted, possibly just now, or this is a hash collision.
            other = self.find(ids.texts[position])
            found[position] = UNKNOWN if other is None else other

    def _match_ids(self, rows: np.ndarray, ids: IdArray) -> np.ndarray:
        """Return a mask that says whether each of these rows outside the head has the id at the same index."""
        chunks = self._chunks
        if len(rows) > _TAKEN_ROWS_MIN * len(chunks.starts):
            order = rows.argsort()
            stored = [IdArray.of(ids_at(chunks.ids[index], at)).array for index, at in chunks.group(rows[order])]
            if pa.concat_arrays(stored).equals(ids.take(order).array):
                return np.ones(len(rows), dtype=bool)
        return np.fromiter(map(operator.eq, self.read_system_column(ID, rows), ids), dtype=bool, count=len(rows))

    def id_of(self, row: int) -> str:
        """Return the id of the row at this position in the buffer."""
        if row >= FIRST_HEAD_ROW:
            return str(self._read_head([row]).reader(ID, TEXT)(0))
        chunks = self._chunks
        at = bisect.bisect_right(chunks.starts, row) - 1
        row_id: str = chunks.id_readers[at](row - chunks.starts[at])
        return row_id

    def read_system_column(self, source: str, rows: np.ndarray) -> list[Any]:
        """Return the value of a system column for each of many rows, of which those of the head come last."""
        if self.head is not None and len(rows) and rows[-1] >= FIRST_HEAD_ROW:
            count = int(np.count_nonzero(rows < FIRST_HEAD_ROW))
            of_head: list[Any] = self._read_head(rows[count:]).column_with_dictionary(source).to_pylist()
            return self.read_system_column(source, rows[:count]) + of_head
        chunks = self._chunks
        if source == ID:
            return chunks.read_cells(rows, chunks.id_readers.__getitem__)
        return chunks.read_cells(rows, lambda index: _number_reader(chunks.row_versions[index].numbers_of(source)))

    def read_numbers(self, source: str, rows: np.ndarray) -> np.ndarray:
        """Return the ``_seq_no``, ``_primary_term`` or ``_version`` of ascending rows (int64)."""
        chunks = self._chunks
        if self.head is not None or len(rows) <= _TAKEN_ROWS_MIN * len(chunks.starts):
            return np.array(self.read_system_column(source, rows), dtype=np.int64)
        parts = []
        for index, positions in chunks.group(rows):
            first, last = int(positions[0]), int(positions[-1])
            numbers = _slice_numbers(chunks.row_versions[index].numbers_of(source), first, last + 1)
            parts.append(numbers[positions - first])
        return np.concatenate(parts)

    def read_column(self, make_reader: Callable[[BufferBlock], CellReader], rows: np.ndarray) -> list[Any]:
        """Return a value for each of many ascending rows, from the reader that ``make_reader`` gives for its block."""
        if self.head is not None and len(rows) and rows[-1] >= FIRST_HEAD_ROW:
            count = int(rows.searchsorted(FIRST_HEAD_ROW))
            read = make_reader(self._read_head(rows[count:]))
            return self.read_column(make_reader, rows[:count]) + list(map(read, range(len(rows) - count)))
        chunks = self._chunks
        return chunks.read_cells(rows, lambda index: make_reader(chunks.blocks[index]))

    def version_info(self, row: int) -> tuple[int, int, int]:
        """Return the (seq_no, primary_term, version) of a row."""
        if row >= FIRST_HEAD_ROW:
            assert self.head is not None
            rows = np.array([row - FIRST_HEAD_ROW])
            return int(self.head.read_seq_nos(rows)[0]), int(self.head.read_primary_terms(rows)[0]), 1
        chunks = self._chunks
        chunk_index = bisect.bisect_right(chunks.starts, row) - 1
        numbers, position = chunks.row_versions[chunk_index], row - chunks.starts[chunk_index]
        return int(numbers.seq_nos[position]), int(numbers.primary_terms[position]), int(numbers.versions[position])

    def delete(self, ids: Sequence[str], first_seq_no: int) -> None:
        """Record tombstones with consecutive seq_nos. The caller marks the previous rows of the ids dead afterwards."""
        known = len(self.rows_by_id)
        self.rows_by_id.update(zip(ids, itertools.count(_TOMBSTONES - first_seq_no, -1)))
        self.buffered_bytes += _ROW_BYTES * (len(self.rows_by_id) - known)

    def last_seq_no_of(self, id: str) -> int | None:
        """Return the seq_no of the last operation on an id outside the head, or None if there is none."""
        row = self._find_ordinary(id)
        if row is None:
            return None
        return self.version_info(row)[0] if row >= 0 else _TOMBSTONES - row

    def _join_chunks(self) -> None:
        """Merge the last ``_JOINED_CHUNKS`` chunks if they have the same size class and schema.

        No row is copied more than twice.
        """
        chunks = self._chunks
        while len(chunks.blocks) >= _JOINED_CHUNKS:
            size_class = _size_class(chunks.blocks[-1])
            if size_class == _NEVER_JOINED or _size_class(chunks.blocks[-_JOINED_CHUNKS]) != size_class:
                return
            last = chunks.blocks[-_JOINED_CHUNKS:]
            schema = last[0].schema
            if any(_size_class(block) != size_class or not block.schema.equals(schema) for block in last):
                return
            try:
                joined = Block(pa.concat_batches([block.batch for block in last]))
            except CONVERSION_ERRORS:
                return  # The rows are logged and must be applied. Building a segment reports the error.
            # Blocks of tuples were never counted with the overhead of a batch.
            batch_count = sum(not isinstance(block, TupleBlock) for block in last)
            self.buffered_bytes -= (batch_count - 1) * (_BATCH_BYTES + len(schema) * _COLUMN_BYTES)
            ids = _concat_ids(chunks.ids[-_JOINED_CHUNKS:])
            # Build new lists, so that concurrent readers can keep using the old ones.
            chunks = self._chunks = _Chunks(
                chunks.starts[: -_JOINED_CHUNKS + 1],
                [*chunks.blocks[:-_JOINED_CHUNKS], joined],
                [*chunks.ids[:-_JOINED_CHUNKS], ids],
                [*chunks.id_readers[:-_JOINED_CHUNKS], _id_reader(ids)],
                [*chunks.row_versions[:-_JOINED_CHUNKS], RowVersions.concat(chunks.row_versions[-_JOINED_CHUNKS:])],
            )

    def locate(self, row: int) -> tuple[BufferBlock, int]:
        """Return the block that holds a row, and the row's position in that block."""
        if row >= FIRST_HEAD_ROW:
            return self._read_head([row]), 0
        chunks = self._chunks
        index = bisect.bisect_right(chunks.starts, row) - 1
        return chunks.blocks[index], row - chunks.starts[index]

    def group_by_block(self, rows: np.ndarray) -> Iterator[tuple[BufferBlock, np.ndarray]]:
        """Yield each block that holds some of the ascending ``rows``, and their positions in it."""
        count = int(rows.searchsorted(FIRST_HEAD_ROW))
        yield from self._group_ordinary_rows(rows[:count])
        if count < len(rows):
            yield self._read_head(rows[count:]), np.arange(len(rows) - count)

    def _group_ordinary_rows(self, rows: np.ndarray) -> Iterator[tuple[Block | TupleBlock, np.ndarray]]:
        chunks = self._chunks
        return ((chunks.blocks[index], positions) for index, positions in chunks.group(rows))

    def system_value(self, row: int, source: str) -> Any:
        """Return the value of a system column (``_id``, ``_seq_no``, ``_version`` or ``_primary_term``) for a row."""
        if source == ID:
            return self.id_of(row)
        if source == SEQ_NO:
            return self.version_info(row)[0]
        if source == VERSION:
            return self.version_info(row)[2]
        assert source == PRIMARY_TERM
        return self.version_info(row)[1]

    def live_rows(self) -> np.ndarray:
        """Return the numbers of the live ordinary rows in ascending order (int64)."""
        if not (dead := self.dead | self.refreshed_dead):
            return np.arange(self.row_count, dtype=np.int64)
        alive: np.ndarray = np.ones(self.row_count, dtype=bool)
        alive[np.asarray(dead.to_array())[: dead.rank(FIRST_HEAD_ROW - 1)]] = False
        return np.flatnonzero(alive)

    def list_dead_head_rows(self) -> np.ndarray:
        """Return the ascending dead rows of the head, counted from its first row (int64)."""
        dead = self.dead | self.refreshed_dead
        return np.array(dead.to_array(), np.int64)[dead.rank(FIRST_HEAD_ROW - 1) :] - FIRST_HEAD_ROW

    def table(self, live: np.ndarray, schema: pa.Schema) -> pa.Table:
        """Return the ordinary rows ``live`` as a table with ``schema`` (table columns, then system columns).

        Rows that lack a column get its missing value. Dead rows are not converted, so they cannot cause an error.
        """
        is_all = len(live) == self.row_count
        columns = pa.schema([schema.field(i) for i in range(len(schema) - len(SYSTEM_FIELDS))])
        if is_all:
            batches = [block.batch for block in self._chunks.blocks if block.row_count]
        else:
            batches = [block.take(positions) for block, positions in self._group_ordinary_rows(live)]
        rows = pa.Table.from_batches([conform_to_schema(batch, columns) for batch in batches], columns)
        row_versions = RowVersions.concat(self._chunks.row_versions)
        system = [
            pa.chunked_array([IdArray.of(ids).array for ids in self._chunks.ids], pa.string()),
            pa.array(row_versions.seq_nos),
            pa.array(row_versions.primary_terms),
            pa.array(row_versions.versions),
        ]
        if not is_all:
            system = [column.take(pa.array(live)) for column in system]
        return pa.table([*rows.columns, *system], schema=schema)

    def take(self, rows: np.ndarray, schema: pa.Schema) -> pa.RecordBatch:
        """Return some table columns of a few ordinary rows, which ascend."""
        batches = []
        for block, positions in self._group_ordinary_rows(rows):
            spend_work(len(block.schema) * (_TAKE_NS + _TAKE_ROW_NS * len(positions)))
            batches.append(block.take(positions))
        alike = itertools.groupby(batches, lambda batch: batch.schema)
        return pa.concat_batches([conform_to_schema(pa.concat_batches(list(same)), schema) for _, same in alike])

    def has_only_ids_of(self, recipe: object) -> bool:
        """Return True if all ids are known to be what this key recipe makes of their rows."""
        return all(isinstance(ids, IdArray) and ids.recipe == recipe for ids in self._chunks.ids)

    def hashes(self) -> np.ndarray:
        """Return the id hash of every row, dead ones included, in row order (uint64)."""
        parts = [ids.hashes if isinstance(ids, IdArray) else hash_ids(ids) for ids in self._chunks.ids]
        return np.concatenate(parts)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yield all values, those of dead rows included, with the types that they were written with.

        The head's series and its points are in separate batches.
        """
        yield from [block.batch for block in self._chunks.blocks if block.row_count]
        for table in () if self.head is None else (self.head.series, self.head.points):
            count = table.row_count
            for first in range(0, count, limits.SEGMENT_BLOCK_ROWS):
                yield table.take(np.arange(first, min(first + limits.SEGMENT_BLOCK_ROWS, count)))

    def schemas(self, first: int = 0, end: int | None = None) -> list[pa.Schema]:
        """Return the schemas of all ordinary rows, or of those from ``first`` to ``end``, without repetitions."""
        chunks = self._chunks
        found: list[pa.Schema] = []
        for index, _, _ in chunks.split(first, self.row_count if end is None else end):
            schema = chunks.blocks[index].schema
            if not found or not schema.equals(found[-1]):
                found.append(schema)
        return found

    def column(self, field: pa.Field, first: int, end: int) -> pa.Array:
        """Return a table or system column of the rows ``first`` to ``end``, dead ones included, with the field's type.

        Rows that lack the column get its missing value.
        """
        chunks = self._chunks
        parts = [chunks.column(field, *part) for part in chunks.split(first, end)]
        return parts[0] if len(parts) == 1 else pa.concat_arrays(parts)


def _id_reader(ids: list[str] | IdArray) -> CellReader:
    return cell_reader(ids.array, TEXT) if isinstance(ids, IdArray) else ids.__getitem__


def _number_reader(numbers: Numbers) -> CellReader:
    return numbers.item if isinstance(numbers, np.ndarray) else numbers.__getitem__


def _concat_ids(parts: Sequence[list[str] | IdArray]) -> list[str] | IdArray:
    """Concatenate ids into an `IdArray` if all inputs are such arrays, and otherwise into a list."""
    arrays = [part for part in parts if isinstance(part, IdArray)]
    if len(arrays) < len(parts):
        return [text for part in parts for text in part]
    return IdArray(
        pa.concat_arrays([part.array for part in arrays]), hashes=np.concatenate([part.hashes for part in arrays])
    )


def _size_class(block: Block | TupleBlock) -> int:
    """Return 0, 1 or ``_NEVER_JOINED`` according to the block's row count. Only chunks of one class are merged."""
    rows = block.row_count
    if rows < _JOINED_CHUNKS:
        return 0
    return 1 if rows < _JOINED_ROWS_MAX else _NEVER_JOINED
