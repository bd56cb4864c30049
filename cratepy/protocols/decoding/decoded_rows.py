"""Defines the two forms of a decoder's rows, and the few operations that the writer needs on both.

Most rows are an Arrow batch. The rows of time series are a `DecodedSeries`, which has only the columns of its points at
hand. Both have a length, a ``schema``, and the methods ``take`` and ``slice``.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.series_rows import SeriesRows
from cratepy.protocols.decoding.series import fingerprint_column
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import view_numbers

#: The series column that holds the id.
SERIES_ID: Final = "series_id"


@dataclass(frozen=True, slots=True, kw_only=True)
class DecodedSeries(SeriesRows):
    """Rows of time series with the names and types of a decoder. The write path turns them into stored columns."""

    #: All columns, in the order in which a new table gets them.
    schema: pa.Schema
    #: The names of the series columns. A column that is NULL in all rows may be here without being in the schema.
    series_columns: frozenset[str]
    #: The memory that ``read_series`` holds on to.
    series_bytes: int

    def __len__(self) -> int:
        return self.num_rows

    @property
    def num_columns(self) -> int:
        return len(self.schema)

    def take(self, indexes: np.ndarray) -> DecodedSeries:
        """Return the rows at the indexes (int64), without reading their series."""
        return replace(
            self,
            series_ids=self.series_ids[indexes],
            fingerprints=self.fingerprints[indexes],
            points=self.points.take(indexes),
            read_series=lambda wanted: self.read_series(indexes[wanted]),
        )

    def slice(self, start: int, count: int) -> DecodedSeries:
        """Return up to ``count`` consecutive rows, without reading their series."""
        return self.take(np.arange(start, min(start + count, self.num_rows)))

    def to_batch(self) -> pa.RecordBatch:
        """Return ordinary rows. Those of one series share its strings through a dictionary."""
        return SeriesRows.to_batch(self).select(self.schema.names)


type Rows = pa.RecordBatch | DecodedSeries


def expand_rows(rows: Rows) -> pa.RecordBatch:
    """Return rows as an Arrow batch. That can take microseconds for each series, so it belongs on a worker thread."""
    return rows.to_batch() if isinstance(rows, DecodedSeries) else rows


def get_point_columns(rows: Rows) -> pa.RecordBatch:
    """Return the columns that can be read at no cost, which include the times."""
    return rows.points if isinstance(rows, DecodedSeries) else rows


def measure_held_bytes(rows: Rows) -> int:
    """Return the memory that the rows take as they are."""
    size: int = get_point_columns(rows).get_total_buffer_size()
    if isinstance(rows, DecodedSeries):
        size += rows.series_ids.nbytes + rows.fingerprints.nbytes + rows.series_bytes
    return size


def divide_columns(batch: pa.RecordBatch, series_columns: Collection[str]) -> DecodedSeries:
    """Return ordinary rows as rows of time series. This suits a decoder that has built all columns anyway."""
    names = batch.schema.names
    series = batch.select([name for name in names if name in series_columns])
    fingerprints: np.ndarray = np.zeros(batch.num_rows, np.int64)
    for name, values in zip(series.schema.names, series.columns, strict=True):
        if name != SERIES_ID:
            fingerprints ^= fingerprint_column(name, values)
    return DecodedSeries(
        series_ids=view_numbers(batch[SERIES_ID]),
        fingerprints=fingerprints,
        points=batch.select([name for name in names if name not in series_columns]),
        read_series=series.take,
        schema=batch.schema,
        series_columns=frozenset(series_columns),
        series_bytes=series.get_total_buffer_size(),
    )
