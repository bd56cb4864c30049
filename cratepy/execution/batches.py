"""Measures, slices, compacts and builds Arrow record batches in the execution representation.

A ``string_view`` column of a sliced or filtered batch still holds every byte of the original batch, and Arrow IPC
writes all of them: eight slices of a 64k-row batch would send its strings eight times. Batches are therefore compacted
before they leave the process (to another node or a spill file), and sizes count only the bytes that the rows refer to.
All functions are pure and take 1–10 ns per value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.plan.relations import OutputColumn
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_schema, to_arrow
from cratepy.types.fixed_width import is_fixed_width, view_numbers
from cratepy.types.memory_checks import reserve
from cratepy.types.value_sizes import value_bytes

#: The rows of a result whose sizes are averaged to estimate its memory.
RESULT_SAMPLE_ROWS: Final = 16
#: Rows of a batch on a data stream.
STREAM_BATCH_ROWS: Final = 8_192
#: Batches are joined until they have this many bytes, or are this many, before their rows are split among the nodes.
JOINED_BATCH_BYTES_MAX: Final = 4 * limits.MIB
JOINED_BATCHES_MAX: Final = 32
#: No queue on the way to a client takes another batch after one of this size.
RESULT_BYTES_AHEAD: Final = limits.MIB
#: A larger batch on a data stream is split. This is far below TRANSPORT_FRAME_BYTES_MAX.
STREAM_BATCH_BYTES: Final = 8 * limits.MIB
#: Strings of up to this many bytes are stored inline in their 16-byte view (Arrow columnar format, "Variable-size
#: Binary View").
_INLINE_BYTES: Final = 12
#: A column is compacted if its buffers exceed the bytes that its rows refer to by more than this factor.
_SLACK: Final = 1.5
#: A batch with buffers up to this size is measured and sent as it is. Inspecting it (50 µs) would cost more than the
#: extra bytes.
_SMALL_BYTES: Final = 8 * limits.KIB
#: The approximate size of a small Python object, including its slot in a list.
_OBJECT_BYTES: Final = 40
#: Allocates copies that are freed a moment later. The C library reuses their pages, whereas Arrow's own allocator
#: returns them to the system on a small node, and then pays a page fault for each.
_TRANSIENT_POOL: Final = pa.system_memory_pool()


def batch_bytes(batch: pa.RecordBatch) -> int:
    """Return the number of bytes that the batch's rows refer to, excluding unused parts of shared buffers.

    If the batch's buffers are small, return their total size instead, however many rows share those bytes.
    """
    held: int = batch.get_total_buffer_size()
    if held <= _SMALL_BYTES:
        return held
    return sum(map(array_bytes, batch.columns))


def fills_read_ahead(batch: pa.RecordBatch) -> bool:
    """Return True if a batch of a result is so large that no other should be produced while it waits for its reader."""
    return batch.get_total_buffer_size() >= RESULT_BYTES_AHEAD and batch_bytes(batch) >= RESULT_BYTES_AHEAD


def reserve_for_rows(name: str, batch: pa.RecordBatch, *, kept_bytes: int = 0) -> int:
    """Estimate and return the size of the batch as Python objects, after checking that the node has memory for it.

    ``kept_bytes`` is the size of earlier rows that the caller will copy again, which also need memory. Small batches
    are not checked. Raises CircuitBreaking.
    """
    size = batch_bytes(batch) + _OBJECT_BYTES * batch.num_rows * batch.num_columns
    if size >= limits.LARGE_VALUE_BYTES:
        reserve(name, size, work_bytes=kept_bytes)
    return size


def estimate_rows_bytes(rows: Sequence[Sequence[Any]]) -> int:
    """Estimate the memory of rows of SQL values from a few of them."""
    if not rows:
        return 0
    sample = rows[:: len(rows) // RESULT_SAMPLE_ROWS + 1]
    return sum([sum(map(value_bytes, row), _OBJECT_BYTES * len(row)) for row in sample]) * len(rows) // len(sample)


def copied_bytes(array: pa.Array) -> int:
    """Return a fast upper estimate of the bytes that a copy of the array needs.

    For strings this is several times faster than `array_bytes`, because it does not subtract short strings that are
    stored inline in their views.
    """
    return 16 * len(array) + int(_view_lengths(array).sum()) if _is_view(array.type) else array_bytes(array)


def widest_row_bytes(batch: pa.RecordBatch) -> int:
    """Estimate the size of the widest row by adding up the longest string or list of each column.

    Return 0 for a small batch.
    """
    if batch.get_total_buffer_size() <= _SMALL_BYTES:
        return 0
    total = 0
    for column in batch.columns:
        if _is_view(column.type):
            total += int(_view_lengths(column).max(initial=0))
        elif pa.types.is_list(column.type) and (lengths := np.diff(column.offsets.to_numpy())).any():
            total += array_bytes(column) * int(lengths.max()) // int(lengths.sum())
    return total


def split_batch(batch: pa.RecordBatch, rows_max: int = 0, bytes_max: int = 0) -> Iterator[pa.RecordBatch]:
    """Split a batch into slices of about ``bytes_max`` bytes and at most ``rows_max`` rows, each with at least one row.

    A limit of 0 means the default limit for streams between nodes.
    """
    rows = batch.num_rows
    if rows == 0:
        return
    step, bytes_max = rows_max or STREAM_BATCH_ROWS, bytes_max or STREAM_BATCH_BYTES
    size = batch_bytes(batch)
    if size > bytes_max:
        step = max(1, min(step, rows * bytes_max // size))
    if rows <= step:
        yield batch
        return
    for start in range(0, rows, step):
        yield batch.slice(start, step)


class BatchJoiner:
    """Joins consecutive batches, so that the fixed cost of a batch is paid less often."""

    def __init__(self) -> None:
        self._held: list[pa.RecordBatch] = []
        self._bytes = 0

    def add(self, batch: pa.RecordBatch) -> bool:
        """Hold a batch, and return True if it is time to :meth:`take` the rows."""
        if batch.get_total_buffer_size() >= JOINED_BATCH_BYTES_MAX:
            batch = compact(batch)  # Each batch of a grouping holds the strings of all its groups.
        self._held.append(batch)
        self._bytes += batch.get_total_buffer_size()  # Unused bytes count, because they stay in memory too.
        return self._bytes >= JOINED_BATCH_BYTES_MAX or len(self._held) >= JOINED_BATCHES_MAX

    def take(self) -> pa.RecordBatch | None:
        """Return the held rows as one batch and forget them, or return None if no batch is held."""
        held, self._held, self._bytes = self._held, [], 0
        return pa.concat_batches(held, _TRANSIENT_POOL) if len(held) > 1 else next(iter(held), None)


def compact(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Return the same rows with view columns copied so that their buffers hold no unused bytes.

    The batch is returned unchanged if little would be saved.
    """
    if batch.get_total_buffer_size() <= _SMALL_BYTES:
        return batch
    given = batch.columns
    columns = list(map(_compact_array, given))
    if all(new is old for new, old in zip(columns, given, strict=True)):
        return batch
    return batch_of(batch.schema, columns, batch.num_rows)


def serialize_plain(batch: pa.RecordBatch) -> pa.Buffer:
    """Serialize a batch as an uncompressed Arrow IPC message."""
    return compact(batch).serialize(_TRANSIENT_POOL)


def serialize_compressed(batch: pa.RecordBatch) -> pa.Buffer:
    """Serialize a batch as an LZ4-compressed Arrow IPC message. The message itself names the codec for the reader."""
    sink = pa.BufferOutputStream(_TRANSIENT_POOL)
    with pa.ipc.new_stream(
        sink, batch.schema, options=pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)
    ) as writer:
        writer.write_batch(compact(batch))
    _schema, message = pa.ipc.MessageReader.open_stream(sink.getvalue())
    return message.serialize()


def select_and_rename(batch: pa.RecordBatch, columns: Sequence[int], names: Sequence[str]) -> pa.RecordBatch:
    """Return a batch with the columns at the given indexes, renamed to ``names``."""
    schema = pa.schema([pa.field(name, batch.schema.field(i).type) for i, name in zip(columns, names, strict=True)])
    return batch_of(schema, [batch.column(i) for i in columns], batch.num_rows)


def batch_of(schema: pa.Schema, columns: Sequence[pa.Array], rows: int) -> pa.RecordBatch:
    """Build a batch from arrays, preserving the row count even if there are no columns."""
    if columns:
        return pa.RecordBatch.from_arrays(list(columns), schema=schema)
    return pa.RecordBatch.from_struct_array(pa.StructArray.from_buffers(pa.struct([]), rows, [None]))


def distinct_values(values: pa.Array) -> tuple[pa.Array, np.ndarray]:
    """Return the distinct values, including NULL, and each input value's index among them.

    Floats are equal if their bits are equal.
    """
    kind = values.type
    plain = values.cast(pa.large_string()) if kind == pa.string_view() else values
    if pa.types.is_floating(kind):
        plain = values.view(pa.int64() if kind == pa.float64() else pa.int32())
    encoded = plain.dictionary_encode(null_encoding="encode")
    distinct = encoded.dictionary.view(kind) if pa.types.is_floating(kind) else encoded.dictionary.cast(kind)
    return distinct, view_numbers(encoded.indices)


def batch_of_rows(rows: Sequence[Sequence[Any]], columns: tuple[OutputColumn, ...]) -> pa.RecordBatch:
    """Build a batch from rows of SQL values. Meant for few rows: it takes about a microsecond per value."""
    arrays = [to_arrow([row[i] for row in rows], column.type) for i, column in enumerate(columns)]
    return batch_of(arrow_schema(columns), arrays, len(rows))


def _is_view(data_type: pa.DataType) -> bool:
    """Return True for Arrow's string view and binary view types."""
    return pa.types.is_string_view(data_type) or pa.types.is_binary_view(data_type)


def _has_views(data_type: pa.DataType) -> bool:
    """Return True if the type is a string or binary view, or a (nested) list of them."""
    return _is_view(data_type) or (pa.types.is_list(data_type) and _has_views(data_type.value_type))


def _view_bytes(array: pa.Array) -> int:
    """Return the total length of the values of a view array that are too long to be stored inline."""
    lengths = _view_lengths(array)
    return int((lengths * (lengths > _INLINE_BYTES)).sum(dtype=np.int64))


def _view_lengths(array: pa.Array) -> np.ndarray:
    """Return the length in bytes of each value of a string or binary view array."""
    views = np.frombuffer(array.buffers()[1] or b"", dtype=np.int32)
    return views[array.offset * 4 : (array.offset + len(array)) * 4 : 4]


def array_bytes(array: pa.Array) -> int:
    """Return the bytes that the rows of the array refer to; bytes that several rows share count for each of them."""
    kind = array.type
    if is_fixed_width(kind):
        return len(array) * int(kind.byte_width)
    if _is_view(kind):
        return 16 * len(array) + _view_bytes(array)
    if pa.types.is_list(kind):
        first, end = _find_element_range(array)
        return 4 * len(array) + (array_bytes(array.values.slice(first, end - first)) if end > first else 0)
    return (
        len(array) * max(1, array.type.bit_width // 8)
        if pa.types.is_primitive(array.type) and array.type != pa.null()
        else array.nbytes
    )


def _find_element_range(lists: pa.Array) -> tuple[int, int]:
    """Return where the elements of a list array begin and end in its child array."""
    offsets = lists.offsets if len(lists) else None
    return (0, 0) if offsets is None else (offsets[0].as_py(), offsets[-1].as_py())


def _compact_array(array: pa.Array) -> pa.Array:
    """Return a compact copy of a view array whose buffers hold many bytes that its rows do not refer to.

    A list of views is trimmed to the elements that its rows refer to, which are then compacted in the same way. Any
    other array is returned unchanged.
    """
    data_type = array.type
    if not _has_views(data_type):
        return array
    if pa.types.is_list(data_type):
        # A cast or a slice keeps the whole child array, so trim it to the range that the lists refer to.
        first, end = _find_element_range(array)
        used = array.values.slice(first, end - first)
        values = _compact_array(used)
        if values is used and len(used) == len(array.values):
            return array
        offsets = pc.subtract(array.offsets, pa.scalar(first, array.offsets.type))
        return pa.ListArray.from_arrays(offsets, values, type=data_type, mask=array.is_null())
    held = sum(buffer.size for buffer in array.buffers()[1:] if buffer is not None)
    if held <= _SLACK * (16 * len(array) + _view_bytes(array)):
        return array
    contiguous = pa.large_string() if pa.types.is_string_view(data_type) else pa.large_binary()
    return array.cast(contiguous).cast(data_type)
