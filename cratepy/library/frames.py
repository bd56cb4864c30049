"""Encodes data frames and other tables as Arrow IPC streams that are small enough for one request each.

``encode_streams`` converts an input such as ``[{"a": 1}, {"a": 2}]`` to Arrow columns, simplifies their types, and cuts
the rows into streams. Data in memory is converted before the first stream is made, so a refused value writes no row.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.library.arrow_columns import simplify_batch
from cratepy.library.exceptions import DataError
from cratepy.library.python_values import CONVERSION_ERRORS, convert_objects, name_offset
from cratepy.limits import MIB

#: The Arrow data in one request of an insert, unless one row is larger.
LIBRARY_INSERT_BYTES: Final = 16 * MIB
#: An unnamed pandas index that reaches this value is stored as data. It is too large to be row numbers.
LIBRARY_ROW_NUMBER_MAX: Final = 1_000_000_000


def encode_streams(data: Any, warnings: list[str]) -> Iterator[tuple[bytes, int]]:
    """Yield streams that together hold the rows of the data, each with its number of rows, and add to ``warnings``.

    Columns without rows give one stream, which creates their table. An empty list has no columns, and gives none.
    Raises DataError, or TypeError if the data is no table.
    """
    reader = _open_reader(data, warnings)
    if isinstance(data, list) and not data:
        return
    _check_names(reader.schema.names)
    empty = pa.record_batch([pa.nulls(0, field.type) for field in reader.schema], schema=reader.schema)
    schema = simplify_batch(empty, warnings).schema
    batches: list[pa.RecordBatch] = []
    size = 0
    for batch in reader:
        for part in _split_batch(simplify_batch(batch, warnings)):
            if batches and size + part.nbytes > LIBRARY_INSERT_BYTES:
                yield _encode_stream(schema, batches)
                batches, size = [], 0
            batches.append(part)
            size += part.nbytes
    yield _encode_stream(schema, batches)


def _open_reader(data: Any, warnings: list[str]) -> pa.RecordBatchReader:
    """Return the rows of a data frame, an Arrow object, a dict of columns or a list of dicts as Arrow batches."""
    if _is_instance(data, "polars", "LazyFrame"):
        data = data.collect()
    if _is_instance(data, "pandas", "DataFrame"):
        data = _build_table([*_find_index_columns(data, warnings), *data.items()], warnings)
    elif _is_instance(data, "polars", "DataFrame"):
        data = _build_table(((series.name, series) for series in data.get_columns()), warnings)
    elif isinstance(data, Mapping):
        data = _build_table(data.items(), warnings)
    elif isinstance(data, list) and all(issubclass(item_class, Mapping) for item_class in set(map(type, data))):
        names = dict.fromkeys(itertools.chain.from_iterable(data))
        data = _build_table(((name, [row.get(name) for row in data]) for name in names), warnings)
    if not hasattr(data, "__arrow_c_stream__"):
        raise TypeError(
            "insert takes a data frame of pandas or Polars, an Arrow table, a dict of columns or a list of dicts, "
            f"not a {type(data).__name__}"
        )
    return pa.RecordBatchReader.from_stream(data)


def _is_instance(value: Any, module: str, name: str) -> bool:
    """Return True if the value has a class of a package, without importing that package."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _find_index_columns(frame: Any, warnings: list[str]) -> list[tuple[Any, Any]]:
    """Return the levels of the index of a pandas frame, except row numbers and copies of a column.

    Filtering leaves gaps in the row numbers, which then look like ids. They are left out with a warning.
    """
    index = frame.index
    if index.names == [None] and not len(index) and index.dtype.kind in "iuO":
        return []
    if index.names == [None] and index.dtype.kind in "iu" and not index.hasnans:
        if index.min() >= 0 and index.max() < LIBRARY_ROW_NUMBER_MAX:
            if index.min() > 0 or index.max() + 1 != index.nunique():
                warnings.append(
                    "The index is taken for row numbers and left out. To store it, name it with rename_axis"
                )
            return []
    levels = []
    for number, name in enumerate(index.names):
        level = index.get_level_values(number).to_series(index=index)
        if name is None:  # These are the names that reset_index gives.
            levels.append(("index" if index.nlevels == 1 and "index" not in frame else f"level_{number}", level))
        elif name not in frame or not level.equals(frame[name]):
            levels.append((name, level))
    return levels


def _build_table(columns: Iterable[tuple[Any, Any]], warnings: list[str]) -> pa.Table:
    """Convert pairs of a name and the values of a column. Raises DataError."""
    names, arrays = list[str](), list[Any]()
    for label, values in columns:
        names.append(name := _format_name(label))
        try:
            arrays.append(_convert_column(name, values, warnings))
        except DataError:
            raise
        except CONVERSION_ERRORS as error:
            raise DataError(str(error), name) from error
        if len(arrays[-1]) != len(arrays[0]):
            raise DataError(f'it has {len(arrays[-1]):,} values, but "{names[0]}" has {len(arrays[0]):,}', name)
    return pa.table(arrays, names=names)


def _format_name(label: Any) -> str:
    """Return the name for the label of a column, as pyarrow writes it."""
    if isinstance(label, tuple):
        return str(tuple(map(_format_name, label)))
    return label.decode() if isinstance(label, bytes) else str.__str__(label) if isinstance(label, str) else str(label)


def _check_names(names: list[str]) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise DataError(f"{count} columns have this name", name)


def _convert_column(name: str, values: Any, warnings: list[str]) -> pa.Array | pa.ChunkedArray:
    """Convert a column as a whole if it has a type, and otherwise by the classes of its values."""
    is_pandas = any(_is_instance(values, "pandas", class_name) for class_name in ("Series", "Index", "Categorical"))
    if is_pandas:
        values = _prepare_series(values)
        if values.dtype != object:
            return pa.array(values, from_pandas=True)
    elif _is_instance(values, "polars", "Series"):
        if (array := _export_series(values)) is not None:
            return array
    elif isinstance(values, np.ndarray):
        if values.ndim == 1 and values.dtype.kind not in "OSU":  # pyarrow would cut strings at their first NUL.
            return pa.array(values)
        values = values.tolist() if values.ndim == 1 else values
    elif isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    elif hasattr(values, "__arrow_array__") or hasattr(values, "__arrow_c_array__"):
        return pa.array(values)
    elif isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
        raise TypeError(f"a column has to be a list or an array of values, not a {type(values).__name__}")
    objects = values.to_list() if hasattr(values, "to_list") else list(values)
    return convert_objects(name, objects, is_nan_null=is_pandas, warnings=warnings)


def _prepare_series(values: Any) -> Any:
    """Return a column of pandas as a series that pyarrow reads exactly, or as one of objects."""
    pandas = sys.modules["pandas"]
    series = pandas.Series(values, dtype=values.dtype, copy=False)
    if isinstance(series.dtype, pandas.SparseDtype):
        return series.sparse.to_dense()
    if isinstance(series.dtype, pandas.CategoricalDtype) and series.dtype.categories.dtype == object:
        return series.astype(object)
    if not isinstance(series.dtype, pandas.DatetimeTZDtype):
        return series
    offsets = series.dt.tz_localize(None) - series.dt.tz_convert(None)
    largest = offsets.iloc[offsets.abs().argmax()].to_pytimedelta() if offsets.notna().any() else None
    return series.dt.tz_convert(name_offset(largest))


def _export_series(series: Any) -> pa.ChunkedArray | None:
    """Return a column of Polars as Arrow, or None if Arrow has no type for it. Objects would come as addresses."""
    polars = sys.modules["polars"]
    if series.dtype == polars.Object:
        return None
    with contextlib.suppress(pa.ArrowInvalid, polars.exceptions.PolarsError):
        is_wide = str(series.dtype) in ("Int128", "UInt128")
        return pa.chunked_array(series.cast(polars.Decimal(38, 0)) if is_wide else series)
    return None


def _split_batch(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Halve a batch until each part fits a request or has one row."""
    if batch.nbytes <= LIBRARY_INSERT_BYTES or batch.num_rows <= 1:
        yield batch
    else:
        yield from _split_batch(batch[: batch.num_rows // 2])
        yield from _split_batch(batch[batch.num_rows // 2 :])


def _encode_stream(schema: pa.Schema, batches: list[pa.RecordBatch]) -> tuple[bytes, int]:
    sink, table = pa.BufferOutputStream(), pa.Table.from_batches(batches, schema).combine_chunks()
    with pa.ipc.new_stream(sink, schema) as writer:
        writer.write_table(table)
    return sink.getvalue().to_pybytes(), table.num_rows
