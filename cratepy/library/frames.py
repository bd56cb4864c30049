"""Encodes data frames and other tables as Arrow IPC streams that are small enough for one request each."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from typing import Any

import pyarrow as pa

from cratepy import limits


def encode_streams(data: Any) -> Iterator[bytes]:
    """Yield streams that together hold the rows of the data. Raises TypeError if it is no table.

    Columns without rows give one stream, which creates their table. An empty list has no columns, and gives none.
    """
    reader = _open_reader(data)
    if isinstance(data, list) and not data:
        return
    schema = pa.schema([field.with_type(_expand_type(field.type)) for field in reader.schema])
    batches: list[pa.RecordBatch] = []
    size = 0
    for batch in reader:
        for part in _split_batch(batch.cast(schema)):
            if batches and size + part.nbytes > limits.LIBRARY_INSERT_BYTES:
                yield _encode_stream(schema, batches)
                batches, size = [], 0
            batches.append(part)
            size += part.nbytes
    yield _encode_stream(schema, batches)


def _open_reader(data: Any) -> pa.RecordBatchReader:
    """Return the rows of a data frame, an Arrow object, a dict of columns or a list of dicts as Arrow batches."""
    pandas = sys.modules.get("pandas")
    if pandas is not None and isinstance(data, pandas.DataFrame):
        is_row_number = data.index.names == [None] and data.index.dtype.kind in "iu"
        data = pa.Table.from_pandas(data if is_row_number else data.reset_index(), preserve_index=False)
    elif isinstance(data, Mapping):
        data = pa.table(dict(data))
    elif isinstance(data, list) and all(isinstance(row, Mapping) for row in data):
        names = dict.fromkeys(name for row in data for name in row)
        data = pa.table({name: [row.get(name) for row in data] for name in names})
    if not hasattr(data, "__arrow_c_stream__"):
        raise TypeError(
            "insert takes a data frame of pandas or Polars, an Arrow table, a dict of columns or a list of dicts, "
            f"not a {type(data).__name__}"
        )
    return pa.RecordBatchReader.from_stream(data)


def _expand_type(kind: pa.DataType) -> pa.DataType:
    """Return the type without views and dictionaries, because each slice of those would carry all of their values."""
    if pa.types.is_dictionary(kind):
        return _expand_type(kind.value_type)
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return pa.large_list(_expand_type(kind.value_type))
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_expand_type(field.type)) for field in kind])
    if pa.types.is_string_view(kind):
        return pa.large_string()
    return pa.large_binary() if pa.types.is_binary_view(kind) else kind


def _split_batch(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Halve a batch until each part fits a request or has one row."""
    if batch.nbytes <= limits.LIBRARY_INSERT_BYTES or batch.num_rows <= 1:
        yield batch
    else:
        yield from _split_batch(batch[: batch.num_rows // 2])
        yield from _split_batch(batch[batch.num_rows // 2 :])


def _encode_stream(schema: pa.Schema, batches: list[pa.RecordBatch]) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, schema) as writer:
        writer.write_table(pa.Table.from_batches(batches, schema).combine_chunks())
    return sink.getvalue().to_pybytes()
