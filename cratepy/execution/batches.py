"""Batches on their way: what they weigh, cut into pieces, freed from buffers they share, put under other names.

In and out: Arrow batches of the in-flight schema. A ``string_view`` column of a slice or of a filtered batch still holds
every byte of the batch it was made from, and Arrow IPC writes all of them: eight slices of a 64k-row batch would send its
texts eight times. So what leaves the process (a stream to another node, a spill file) is compacted first, and what is
weighed counts only the bytes its rows refer to. Pure functions, 1–10 ns a value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.result_sizes import reserve
from cratepy.model import compute as pc
from cratepy.model.arrow import arrow_schema, to_arrow
from cratepy.model.relations import OutputColumn

#: Texts up to this many bytes live inside their 16-byte view (Arrow columnar format, "Variable-size Binary View").
_INLINE_BYTES: Final = 12
#: A column is compacted if its buffers are more than this many times what its rows refer to.
_SLACK: Final = 1.5
#: A batch whose buffers are no bigger is weighed and sent as it is: looking closer costs more (50 µs) than the bytes.
_SMALL_BYTES: Final = 8 * limits.KIB
#: A small Python object with its place in a list.
_OBJECT_BYTES: Final = 40


def batch_bytes(batch: pa.RecordBatch) -> int:
    """Bytes the rows of the batch refer to, not the buffers they share with others; of a small batch what it holds."""
    held: int = batch.get_total_buffer_size()
    if held <= _SMALL_BYTES:
        return held
    return sum(array_bytes(column) for column in batch.columns)


def reserve_for_rows(name: str, batch: pa.RecordBatch, *, kept_bytes: int = 0) -> int:
    """Return the bytes of the rows as Python objects. Raises CircuitBreaking if the node has no room for them.

    ``kept_bytes`` are earlier rows that the caller will copy again, so that room has to be left for them too.
    """
    size = batch_bytes(batch) + _OBJECT_BYTES * batch.num_rows * batch.num_columns
    if size >= limits.LARGE_VALUE_BYTES:
        reserve(name, size, work_bytes=kept_bytes)
    return size


def copied_bytes(array: pa.Array) -> int:
    """Like :func:`array_bytes`, but several times faster for texts, because short ones count outside of their views."""
    return 16 * len(array) + int(_view_lengths(array).sum()) if _is_view(array.type) else array_bytes(array)


def widest_row_bytes(batch: pa.RecordBatch) -> int:
    """Estimate the bytes of the longest texts and lists of a batch together; 0 for a small batch."""
    if batch.get_total_buffer_size() <= _SMALL_BYTES:
        return 0
    total = 0
    for column in batch.columns:
        if _is_view(column.type):
            total += int(_view_lengths(column).max(initial=0))
        elif pa.types.is_list(column.type) and (lengths := np.diff(column.offsets.to_numpy())).any():
            total += array_bytes(column) * int(lengths.max()) // int(lengths.sum())
    return total


def slices(batch: pa.RecordBatch, rows_max: int = 0, bytes_max: int = 0) -> Iterator[pa.RecordBatch]:
    """The batch in pieces that a stream may carry: bounded in rows and in bytes (but at least one row each); 0: a stream's bounds."""
    rows = batch.num_rows
    if rows == 0:
        return
    step, bytes_max = rows_max or limits.STREAM_BATCH_ROWS, bytes_max or limits.STREAM_BATCH_BYTES
    size = batch_bytes(batch)
    if size > bytes_max:
        step = max(1, min(step, rows * bytes_max // size))
    if rows <= step:
        yield batch
        return
    for start in range(0, rows, step):
        yield batch.slice(start, step)


def compact(batch: pa.RecordBatch) -> pa.RecordBatch:
    """The same rows without the bytes of others in the buffers of view columns; as it is if there are few."""
    if batch.get_total_buffer_size() <= _SMALL_BYTES:
        return batch
    columns = [_compact_array(column) for column in batch.columns]
    if all(new is old for new, old in zip(columns, batch.columns, strict=True)):
        return batch
    return batch_of(batch.schema, columns, batch.num_rows)


def compressed_message(batch: pa.RecordBatch) -> pa.Buffer:
    """Its Arrow IPC message with LZ4, which the message names to its reader."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(
        sink, batch.schema, options=pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)
    ) as writer:
        writer.write_batch(compact(batch))
    _schema, message = pa.ipc.MessageReader.open_stream(sink.getvalue())
    return message.serialize()


def renamed(batch: pa.RecordBatch, columns: Sequence[int], names: Sequence[str]) -> pa.RecordBatch:
    """The columns at these positions under these names."""
    schema = pa.schema([pa.field(name, batch.schema.field(i).type) for i, name in zip(columns, names, strict=True)])
    return batch_of(schema, [batch.column(i) for i in columns], batch.num_rows)


def batch_of(schema: pa.Schema, columns: Sequence[pa.Array], rows: int) -> pa.RecordBatch:
    """A batch; without columns it still has its number of rows."""
    if columns:
        return pa.RecordBatch.from_arrays(list(columns), schema=schema)
    return pa.RecordBatch.from_struct_array(pa.StructArray.from_buffers(pa.struct([]), rows, [None]))


def batch_of_rows(rows: Sequence[Sequence[Any]], columns: tuple[OutputColumn, ...]) -> pa.RecordBatch:
    """Rows of SQL values as a batch. For a few: a microsecond a value."""
    arrays = [to_arrow([row[i] for row in rows], column.type) for i, column in enumerate(columns)]
    return batch_of(arrow_schema(columns), arrays, len(rows))


def _is_view(data_type: pa.DataType) -> bool:
    return pa.types.is_string_view(data_type) or pa.types.is_binary_view(data_type)


def _has_views(data_type: pa.DataType) -> bool:
    return _is_view(data_type) or (pa.types.is_list(data_type) and _has_views(data_type.value_type))


def _view_bytes(array: pa.Array) -> int:
    """Bytes outside the views that the rows of a view array refer to."""
    lengths = _view_lengths(array)
    return int(lengths[lengths > _INLINE_BYTES].sum(dtype=np.int64))


def _view_lengths(array: pa.Array) -> np.ndarray:
    views = np.frombuffer(array.buffers()[1] or b"", dtype=np.int32)
    return views[array.offset * 4 : (array.offset + len(array)) * 4 : 4]


def array_bytes(array: pa.Array) -> int:
    """Return the bytes that the rows of the array refer to; bytes that several rows share count for each of them."""
    if _is_view(array.type):
        return 16 * len(array) + _view_bytes(array)
    if pa.types.is_list(array.type) and _has_views(array.type):
        return 4 * len(array) + array_bytes(array.flatten())
    return (
        len(array) * max(1, array.type.bit_width // 8)
        if pa.types.is_primitive(array.type) and array.type != pa.null()
        else array.nbytes
    )


def _compact_array(array: pa.Array) -> pa.Array:
    data_type = array.type
    if not _has_views(data_type):
        return array
    if pa.types.is_list(data_type):
        # A cast or a slice keeps the whole child; cut it to what the lists refer to.
        first, end = (array.offsets[0].as_py(), array.offsets[-1].as_py()) if len(array) else (0, 0)
        values = _compact_array(array.values.slice(first, end - first))
        offsets = pc.subtract(array.offsets, pa.scalar(first, array.offsets.type))
        return pa.ListArray.from_arrays(offsets, values, type=data_type, mask=array.is_null())
    held = sum(buffer.size for buffer in array.buffers()[1:] if buffer is not None)
    if held <= _SLACK * (16 * len(array) + _view_bytes(array)):
        return array
    contiguous = pa.large_string() if pa.types.is_string_view(data_type) else pa.large_binary()
    return array.cast(contiguous).cast(data_type)
