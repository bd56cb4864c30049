"""Gives a table that has few rows in a large request the form that it would have in a small one."""

from __future__ import annotations

import operator
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.protocols.decoding.batches import TableBatch, TupleBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows


def to_tuples(batch: TableBatch) -> TupleBatch | None:
    """Return a decoder's batch as tuples, or None if it is too large or has to be written as columns."""
    flat = batch.flat
    positions = batch.positions
    if flat is None or positions is None or batch.needs_columns or batch.is_repeated:
        return None
    if not 0 < len(positions) <= limits.FEW_ROWS_MAX or flat.text_bytes > limits.INGEST_INLINE_BODY_BYTES:
        return None
    if len(positions) * batch.rows.num_columns > limits.FEW_ROWS_VALUES_MAX:
        return None
    rows = expand_rows(batch.rows)
    types: dict[str, pa.DataType | None] = {}
    columns = []
    for name, array in zip(rows.schema.names, rows.columns, strict=True):
        types[name] = None if name in flat.keys else array.type
        values = _list_values(array)
        if any(map(operator.ne, values, values)):
            return None  # Only a block promises to keep the bits of a NaN, which mark a stale sample.
        columns.append(values)

    def to_batch(indexes: Sequence[int]) -> TableBatch:
        taken = np.array(indexes, np.int64)
        return replace(batch, rows=batch.rows.take(taken), positions=positions[taken])

    return TupleBatch(
        table=batch.table,
        shape=tuple(types.items()),
        list_columns=lambda: types,
        rows=list(zip(*columns, strict=True)),
        to_batch=to_batch,
        point_columns=batch.point_columns,
        has_gaps=bool(batch.point_columns) and any(None in values for values in columns),
        derived=batch.derived,
        ids=None if batch.ids is None else batch.ids.at(positions).to_pylist(),
    )


def _list_values(array: pa.Array) -> list[Any]:
    """Return the SQL values of an array. Objects stay JSON texts."""
    if isinstance(array, pa.DictionaryArray):
        distinct = array.dictionary
        array = (distinct.storage if isinstance(distinct, pa.ExtensionArray) else distinct).take(array.indices)
    elif isinstance(array, pa.TimestampArray):
        array = array.view(pa.int64())
    values: list[Any] = array.to_pylist()
    return values
