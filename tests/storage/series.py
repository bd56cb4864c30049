"""Builds tables of series and their write batches for the tests of storage."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, Final
from unittest import mock

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.series_rows import SeriesRows
from cratepy.storage.head.series_keys import SeriesIds, find_series_key
from cratepy.storage.operations import WriteBatch, WriteResult
from cratepy.storage.rows.missing_values import stored_field
from cratepy.storage.write.writer import ShardWriter
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMPTZ_MICROS, Field, object_of
from cratepy.types.fixed_width import view_numbers
from tests.storage.shards import table

SAMPLE_COLUMNS: Final = (
    ("time", TIMESTAMPTZ_MICROS),
    ("metric", TEXT),
    ("labels", object_of((Field("host", TEXT), Field("cores", BIGINT)))),
    ("series_id", BIGINT),
    ("value", DOUBLE),
)
SERIES_COLUMNS: Final = ("metric", "labels", "series_id")


def samples_table(**extra: Any) -> TableDefinition:
    """Return a table like that of remote write: ``c1`` is the time, ``c2`` to ``c4`` the series, ``c5`` the value."""
    keys = {"primary_key": ("series_id", "time"), "sort_key": ("metric", "series_id", "time")}
    return table(SAMPLE_COLUMNS, **{**keys, **extra})


def stored_rows(definition: TableDefinition, rows: Sequence[Mapping[str, Any]]) -> pa.RecordBatch:
    """Return rows that are given by the names of their columns. Columns that the first row lacks are left out."""
    columns = [column for column in definition.columns if column.name in rows[0]]
    schema = pa.schema(map(stored_field, columns))
    arrays = [pa.array([row[column.name] for row in rows], stored_field(column).type) for column in columns]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def series_batch(
    definition: TableDefinition,
    rows: pa.RecordBatch,
    series_columns: Collection[str] = SERIES_COLUMNS,
    *,
    primary_term: int = 1,
    operation: str = "",
) -> WriteBatch:
    """Return the batch that inserts stored rows as rows of series."""
    key = find_series_key(definition)
    assert key is not None
    sources = {f"c{column.oid}" for column in definition.columns if column.name in series_columns}
    series = rows.select([name for name in rows.schema.names if name in sources])
    fingerprints = [xxhash.xxh3_64_intdigest(repr(row).encode()) for row in series.to_pylist()]
    divided = SeriesRows(
        series_ids=view_numbers(rows.column(key.series)),
        fingerprints=np.array(fingerprints, np.uint64).view(np.int64),
        points=rows.select([name for name in rows.schema.names if name not in sources]),
        read_series=series.take,
        series_schema=series.schema,
    )
    ids = SeriesIds(divided, key)
    return WriteBatch(kind="insert", ids=ids, rows=divided, primary_term=primary_term, operation=operation)


def to_ordinary(batch: WriteBatch) -> WriteBatch:
    """Return a batch of series in the form that never goes into a head."""
    assert isinstance(batch.ids, SeriesIds)
    ids, rows = batch.ids.expand()
    return replace(batch, ids=ids.texts, rows=rows)


def scrape(series: Sequence[int], time: int, definition: TableDefinition | None = None) -> WriteBatch:
    """Return the batch with one sample of each series of :func:`samples_table`. Its value is the time."""
    definition = definition or samples_table()
    rows = [
        {
            "time": time,
            "metric": f"m{number % 3}",
            "labels": f'{{"host":"h{number // 3}"}}',
            "series_id": number,
            "value": float(time),
        }
        for number in series
    ]
    return series_batch(definition, stored_rows(definition, rows))


def inserting_into_heads(*further_series_columns: str) -> AbstractContextManager[Any]:
    """Return a patch under which every batch that is inserted into a table of series goes into the head."""
    write = ShardWriter.write

    def divide_and_write(writer: ShardWriter, batch: WriteBatch, *, is_awaited: bool = False) -> WriteResult:
        definition = writer._core.layout.definition
        is_plain_insert = batch.kind == "insert" and batch.expected is None and not batch.is_mirrored
        if is_plain_insert and isinstance(batch.rows, pa.RecordBatch) and find_series_key(definition) is not None:
            names = (*SERIES_COLUMNS, "tags", "attributes", "time_partition", *further_series_columns)
            batch = series_batch(
                definition, batch.rows, names, primary_term=batch.primary_term, operation=batch.operation
            )
        return write(writer, batch, is_awaited=is_awaited)

    return mock.patch.object(ShardWriter, "write", divide_and_write)
