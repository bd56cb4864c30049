"""Rows to partitions by the hash of key columns: equal keys meet, on every node and in every process.

In: a batch, the positions of its key columns, the number of partitions. Out: the batch's rows per partition. Nodes must agree on the hash,
so it is not that of the engine's tables: it is our own (xxHash64 of the value's bytes and a mixing of columns), or Spark's. Keys compared with each other
have one type (the planner casts). NULLs are equal to each other, as are 0.0 and -0.0, and all NaNs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.records import dataclass
from cratepy.storage import columns
from cratepy.storage.bulk_hashing import mixed

_NULL_HASH: Final = np.uint64(0x9E3779B97F4A7C15)
_MULTIPLIER: Final = np.uint64(0xC2B2AE3D27D4EB4F)
_SAMPLE_ROWS: Final = 1_024


#: Gives the partitions of a batch that have rows.
Split = Callable[[pa.RecordBatch], list[tuple[int, pa.RecordBatch]]]


@dataclass(frozen=True, slots=True)
class Partitioning:
    #: Ids of output columns.
    keys: tuple[int, ...]
    count: int
    #: The engine's threads compute Spark's ``xxhash64`` as a last column: ours costs a Python call for each text. With one partition the column stays.
    by_engine: bool = False

    def splitter(self, ids: Sequence[int]) -> Split:
        """For batches of these columns."""
        if self.by_engine and self.count > 1:
            return partial(_by_last_column, count=self.count)
        return partial(partitioned, keys=tuple(map(ids.index, self.keys)), count=self.count)


def hashes(batch: pa.RecordBatch, keys: tuple[int, ...]) -> np.ndarray[Any, Any]:
    """A 64-bit hash for each row; ``keys`` are positions of columns."""
    total = np.zeros(batch.num_rows, dtype=np.uint64)
    for key in keys:
        total = mixed((total * _MULTIPLIER) ^ _column_hashes(batch.column(key)))
    return total


def _column_hashes(array: Any) -> np.ndarray[Any, Any]:
    kind = array.type
    if pa.types.is_null(kind):
        return np.full(len(array), _NULL_HASH)
    if pa.types.is_dictionary(kind):
        array, kind = array.dictionary_decode(), kind.value_type
    if pa.types.is_integer(kind):
        found = _fixed(array.cast(pa.int64()).fill_null(0))
    elif pa.types.is_boolean(kind):
        found = _fixed(array.cast(pa.int8()).cast(pa.int64()).fill_null(0))
    elif pa.types.is_timestamp(kind):
        found = _fixed(array.cast(pa.int64()).fill_null(0))
    elif pa.types.is_date32(kind):
        found = _fixed(array.cast(pa.int32()).cast(pa.int64()).fill_null(0))
    elif pa.types.is_floating(kind):
        found = _floating(array)
    else:
        found = _objects(array)
    if array.null_count:
        found = np.where(array.is_null().to_numpy(zero_copy_only=False), _NULL_HASH, found)
    return found


def _fixed(array: Any) -> np.ndarray[Any, Any]:
    return mixed(array.to_numpy(zero_copy_only=False).astype(np.int64).view(np.uint64))


def _floating(array: Any) -> np.ndarray[Any, Any]:
    values = array.cast(pa.float64()).fill_null(0.0).to_numpy(zero_copy_only=False) + 0.0
    values = np.where(np.isnan(values), np.nan, values)
    return mixed(values.view(np.uint64))


def _objects(array: Any) -> np.ndarray[Any, Any]:
    """Text by its bytes; anything else by the text of its value."""
    digest = xxhash.xxh64_intdigest
    if pa.types.is_string(array.type) or pa.types.is_string_view(array.type):
        return _texts(array)
    if pa.types.is_decimal(array.type):
        values = (digest(_decimal_bytes(value)) for value in array.to_pylist())
    else:
        values = (digest(repr(value).encode()) for value in array.to_pylist())
    return np.fromiter(values, dtype=np.uint64, count=len(array))


def _decimal_bytes(value: Any) -> bytes:
    """One text for equal numbers of different scale."""
    return b"" if value is None else format(value.normalize() + 0, "f").encode()


def partitioned(batch: pa.RecordBatch, keys: tuple[int, ...], count: int) -> list[tuple[int, pa.RecordBatch]]:
    """The non-empty partitions of a batch, rows in their order."""
    if count == 1 or batch.num_rows == 0:
        return [(0, batch)] if batch.num_rows else []
    return _by_hashes(batch, hashes(batch, keys), count)


def _by_last_column(batch: pa.RecordBatch, count: int) -> list[tuple[int, pa.RecordBatch]]:
    """By its high half: what one node got of an exchange may be dealt out to files by the low one."""
    last = batch.num_columns - 1
    return _by_hashes(batch.remove_column(last), batch.column(last).to_numpy().view(np.uint64) >> np.uint64(32), count)


def _by_hashes(batch: pa.RecordBatch, of_rows: np.ndarray, count: int) -> list[tuple[int, pa.RecordBatch]]:
    # Narrow numbers are sorted by radix.
    targets = (of_rows % np.uint64(count)).astype(np.min_scalar_type(count))
    order = np.argsort(targets, kind="stable")
    bounds: Any = np.searchsorted(targets[order], np.arange(count + 1))
    found: list[tuple[int, pa.RecordBatch]] = []
    for target in range(count):
        start, end = int(bounds[target]), int(bounds[target + 1])
        if end == batch.num_rows and start == 0:
            return [(target, batch)]
        if end > start:
            found.append((target, taken(batch, order[start:end])))
    return found


def taken(batch: pa.RecordBatch, rows: np.ndarray[Any, Any]) -> pa.RecordBatch:
    """The rows of a batch by number."""
    return pa.RecordBatch.from_arrays([take(column, rows) for column in batch.columns], schema=batch.schema)


def take(array: Any, rows: np.ndarray[Any, Any]) -> Any:
    """Arrow's take, also for string views and lists of them."""
    if pa.types.is_list(array.type) and pa.types.is_string_view(array.type.value_type):
        plain = array.cast(pa.list_(pa.string())).take(pa.array(rows))
        return plain.cast(array.type)
    return columns.taken(array, rows)


def _texts(array: Any) -> np.ndarray[Any, Any]:
    """Where keys repeat each is hashed once: a Python call for a row costs three times as much as finding its like."""
    texts = array.cast(pa.binary()).fill_null(b"")
    sample = texts[:_SAMPLE_ROWS]
    encoded = texts.dictionary_encode() if 2 * len(sample.unique()) <= len(sample) else None
    hashed = (texts if encoded is None else encoded.dictionary).to_pylist()
    digests = np.fromiter(map(xxhash.xxh64_intdigest, hashed), dtype=np.uint64, count=len(hashed))
    return digests if encoded is None else digests[encoded.indices.to_numpy()]
