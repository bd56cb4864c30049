"""Hash-partitions rows by key columns, so that equal keys go to the same partition on every node and in every process.

Nodes must agree on the hash, so the one from the engine's hash tables is not used. It is either our own (integers as
they are and xxHash64 of other values, mixed across columns) or Spark's. Keys that are compared with each other have the
same type, because the planner casts them. NULLs hash equally, as do 0.0 and -0.0, and all NaNs.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.execution.batches import BatchJoiner
from cratepy.storage.chunks import column_cache
from cratepy.storage.io.hashing import splitmix64
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import to_numpy

_NULL_HASH: Final = np.uint64(0x9E3779B97F4A7C15)
_MULTIPLIER: Final = np.uint64(0xC2B2AE3D27D4EB4F)
_HALF: Final = np.uint64(32)
_SAMPLE_ROWS: Final = 1_024
#: Up to this many partitions, looking for the rows of each is faster than sorting the rows by partition.
_SCANNED_PARTITIONS_MAX: Final = 8

#: The non-empty partitions of a batch, as (partition number, batch).
Parts = list[tuple[int, pa.RecordBatch]]
Split = Callable[[pa.RecordBatch], Parts]
#: Splits a batch, given the 32-bit hash of each row's keys. It may leave rows out, or put them in several partitions.
Route = Callable[[pa.RecordBatch, np.ndarray], Parts]


@dataclass(frozen=True, slots=True)
class Partitioning:
    """How to hash-partition a fragment's output into ``count`` partitions."""

    #: The ids of the output columns to hash.
    keys: tuple[int, ...]
    count: int
    #: True if the engine's threads compute Spark's ``xxhash64`` as a last column, because our hash costs a Python call
    #: per string.
    by_engine: bool = False
    #: Without a route, the partition is the remainder of a 64-bit hash, which is how earlier versions compute it.
    route: Route | None = None
    #: True if the batches of a stream are joined before they are split, because each part becomes a message.
    joins_batches: bool = False

    def splitter(self, ids: Sequence[int]) -> Split:
        """Return a function that partitions batches whose columns have these ids."""
        if (route := self.route) is not None:
            if self.by_engine:
                return lambda batch: route(*_take_engine_hashes(batch))
            keys = tuple(map(ids.index, self.keys))
            return lambda batch: route(batch, _hash_to_32_bits(batch, keys))
        if self.by_engine:
            return partial(_split_by_last_column, count=self.count)
        return partial(partition_batch, keys=tuple(map(ids.index, self.keys)), count=self.count)


class JoinedStream:
    """Joins the batches of a stream before they are split. Otherwise the parts would shrink as the cluster grows."""

    def __init__(self, batches: AsyncIterator[pa.RecordBatch]) -> None:
        self._batches = batches
        self._has_ended = False

    def __aiter__(self) -> JoinedStream:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        joiner = BatchJoiner()
        while not self._has_ended:
            batch = await anext(self._batches, None)
            self._has_ended = batch is None
            if batch is not None and joiner.add(batch):
                break
        if (joined := joiner.take()) is None:
            raise StopAsyncIteration
        return joined


def join_and_split(batches: Sequence[pa.RecordBatch], split: Split) -> Parts:
    """Partition batches that are all at hand, after joining them as :class:`JoinedStream` does."""
    joiner, parts = BatchJoiner(), Parts()
    for count, batch in enumerate(batches, 1):
        if joiner.add(batch) or count == len(batches):
            parts += split(joiner.take())
    return parts


def hash_rows(batch: pa.RecordBatch, keys: tuple[int, ...]) -> np.ndarray[Any, Any]:
    """Return a 64-bit hash of each row's key columns. ``keys`` are column indexes."""
    total = np.zeros(batch.num_rows, dtype=np.uint64)
    for key in keys:
        total = splitmix64((total * _MULTIPLIER) ^ _hash_column(batch.column(key)))
    return total


def _hash_to_32_bits(batch: pa.RecordBatch, keys: tuple[int, ...]) -> np.ndarray:
    """Return a 32-bit hash of each row's key columns, in a quarter of the passes over them that `hash_rows` takes."""
    total: np.ndarray | None = None
    for array in map(batch.column, keys):
        if pa.types.is_integer(array.type) or pa.types.is_timestamp(array.type):
            numbers, is_valid = to_numpy(array)
            words: np.ndarray = numbers.astype(np.int64, copy=False).view(np.uint64)
            words = words if is_valid is None else np.where(is_valid, words, _NULL_HASH)
        else:
            words = _hash_column(array)
        total = words * _MULTIPLIER if total is None else ((total >> _HALF) + total + words) * _MULTIPLIER
    assert total is not None
    total ^= total >> _HALF
    total *= _NULL_HASH
    total >>= _HALF
    return total.astype(np.uint32)


def _hash_column(array: Any) -> np.ndarray[Any, Any]:
    """Return a 64-bit hash for each value of an Arrow array. All NULLs get the same hash."""
    kind = array.type
    if pa.types.is_null(kind):
        return np.full(len(array), _NULL_HASH)
    if pa.types.is_dictionary(kind):
        array, kind = array.dictionary_decode(), kind.value_type
    if pa.types.is_integer(kind):
        found = _hash_integers(array.cast(pa.int64()).fill_null(0))
    elif pa.types.is_boolean(kind):
        found = _hash_integers(array.cast(pa.int8()).cast(pa.int64()).fill_null(0))
    elif pa.types.is_timestamp(kind):
        found = _hash_integers(array.cast(pa.int64()).fill_null(0))
    elif pa.types.is_date32(kind):
        found = _hash_integers(array.cast(pa.int32()).cast(pa.int64()).fill_null(0))
    elif pa.types.is_floating(kind):
        found = _hash_floats(array)
    else:
        found = _hash_objects(array)
    if array.null_count:
        found = np.where(array.is_null().to_numpy(zero_copy_only=False), _NULL_HASH, found)
    return found


def _hash_integers(array: Any) -> np.ndarray[Any, Any]:
    return splitmix64(array.to_numpy(zero_copy_only=False).astype(np.int64).view(np.uint64))


def _hash_floats(array: Any) -> np.ndarray[Any, Any]:
    """Return a 64-bit hash for each float, treating both zeros as equal and all NaNs as equal."""
    values = array.cast(pa.float64()).fill_null(0.0).to_numpy(zero_copy_only=False) + 0.0
    values = np.where(np.isnan(values), np.nan, values)
    return splitmix64(values.view(np.uint64))


def _hash_objects(array: Any) -> np.ndarray[Any, Any]:
    """Hash strings by their bytes, decimals by their value whatever the scale, and others by their ``repr``."""
    digest = xxhash.xxh64_intdigest
    if pa.types.is_string(array.type) or pa.types.is_string_view(array.type):
        return _hash_strings(array)
    if pa.types.is_decimal(array.type):
        values = (digest(_decimal_bytes(value)) for value in array.to_pylist())
    else:
        values = (digest(repr(value).encode()) for value in array.to_pylist())
    return np.fromiter(values, dtype=np.uint64, count=len(array))


def _decimal_bytes(value: Any) -> bytes:
    """Encode a decimal so that equal numbers of different scale give the same bytes."""
    return b"" if value is None else format(value.normalize() + 0, "f").encode()


def partition_batch(batch: pa.RecordBatch, keys: tuple[int, ...], count: int) -> Parts:
    """Split a batch by the hash of its keys, and return the non-empty partitions. Row order is preserved."""
    if count == 1 or batch.num_rows == 0:
        return [(0, batch)] if batch.num_rows else []
    return split_by_partition(batch, hash_rows(batch, keys) % np.uint64(count), count)


def _split_by_last_column(batch: pa.RecordBatch, count: int) -> Parts:
    """Split a batch by the remainder of the engine's hash in its last column, which is dropped."""
    batch, hashes = _take_engine_hashes(batch)
    return split_by_partition(batch, hashes % np.uint32(count), count)


def _take_engine_hashes(batch: pa.RecordBatch) -> tuple[pa.RecordBatch, np.ndarray]:
    """Return a batch without its last column, and the high 32 bits of the engine's hashes in that column."""
    last = batch.num_columns - 1
    return batch.remove_column(last), (batch.column(last).to_numpy().view(np.uint64) >> _HALF).astype(np.uint32)


def choose_partitions(hashes: np.ndarray, count: int) -> np.ndarray:
    """Return the partition for each 32-bit hash. It depends on the high bits, and needs no division."""
    scaled = hashes >> np.uint32(16)
    scaled *= np.uint32(count)
    scaled >>= np.uint32(16)
    return scaled


def split_by_partition(batch: pa.RecordBatch, targets: np.ndarray, count: int, rows: np.ndarray | None = None) -> Parts:
    """Split a batch into its non-empty partitions, given the partition of each row, or of each of ``rows``."""
    # NumPy compares narrow integers faster, and sorts them by radix.
    targets = targets.astype(np.min_scalar_type(count))
    if count <= _SCANNED_PARTITIONS_MAX:
        members = [np.flatnonzero(targets == target) for target in range(count)]
    else:
        order = np.argsort(targets, kind="stable")
        members = np.split(order, np.searchsorted(targets[order], np.arange(1, count)))
    if rows is not None:
        return [
            (target, take_rows(batch, rows[target_rows]))
            for target, target_rows in enumerate(members)
            if len(target_rows)
        ]
    return [
        (target, batch if len(target_rows) == batch.num_rows else take_rows(batch, target_rows))
        for target, target_rows in enumerate(members)
        if len(target_rows)
    ]


def take_rows(batch: pa.RecordBatch, rows: np.ndarray[Any, Any]) -> pa.RecordBatch:
    """Return the batch's rows at these indexes."""
    return pa.RecordBatch.from_arrays([take(column, rows) for column in batch.columns], schema=batch.schema)


def take(array: Any, rows: np.ndarray[Any, Any]) -> Any:
    """Return the array's elements at these indexes.

    Unlike Arrow's take, this supports string views and lists of them.
    """
    if pa.types.is_list(array.type) and pa.types.is_string_view(array.type.value_type):
        plain = array.cast(pa.list_(pa.string())).take(pa.array(rows))
        return plain.cast(array.type)
    return column_cache.take_rows(array, rows)


def _hash_strings(array: Any) -> np.ndarray[Any, Any]:
    """Hash each string. Repeated strings are hashed once, because a Python call per row costs three times as much as
    deduplicating.
    """
    texts = array.cast(pa.binary()).fill_null(b"")
    sample = texts[:_SAMPLE_ROWS]
    encoded = texts.dictionary_encode() if 2 * len(sample.unique()) <= len(sample) else None
    hashed = (texts if encoded is None else encoded.dictionary).to_pylist()
    digests = np.fromiter(map(xxhash.xxh64_intdigest, hashed), dtype=np.uint64, count=len(hashed))
    return digests if encoded is None else digests[encoded.indices.to_numpy()]
