"""Holds rows of time series without repeating the labels of a series in each of its rows.

An agent sends the same series again and again, each time with a new time and value. The columns that describe the
series are most of the bytes, and whoever has seen a series once does not need them again:

    series_ids  fingerprints │ points             │ read_series, only on demand
                             │ time      value    │ series_id  metric  labels
    17          0x5e…        │ 12:00:00  0.5      │ 17         load1   {"host": "a"}
    42          0x9b…        │ 12:00:00  0.1      │ 42         load1   {"host": "b"}
    17          0x5e…        │ 12:00:15  0.7      │ 17         load1   {"host": "a"}

The decoders of agents' protocols make such rows, and they keep this form on their way to the shard.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pyarrow as pa

from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesRows:
    """Rows whose columns are divided into those of their series and those of each point."""

    #: The ``series_id`` of each row (int64), which is the part of the primary key that names its series.
    series_ids: np.ndarray
    #: A second hash for each row (int64), of the values of all its series columns. Rows that agree in both numbers are
    #: taken to agree in those columns. The id alone is not enough: a metric of OTLP can change its description.
    fingerprints: np.ndarray
    #: The columns that differ from row to row, such as the time and the value.
    points: pa.RecordBatch
    #: Returns the series columns of the rows at some indexes (int64), including the column of the id.
    read_series: Callable[[np.ndarray], pa.RecordBatch]
    #: The names and types of those columns, if they are known without reading any. No type is a dictionary.
    series_schema: pa.Schema | None = None

    @property
    def num_rows(self) -> int:
        return len(self.series_ids)

    def take(self, indexes: np.ndarray) -> SeriesRows:
        """Return the rows at the indexes (int64), without reading their series."""
        return SeriesRows(
            series_ids=self.series_ids[indexes],
            fingerprints=self.fingerprints[indexes],
            points=self.points.take(indexes),
            read_series=lambda wanted: self.read_series(indexes[wanted]),
            series_schema=self.series_schema,
        )

    def to_batch(self) -> pa.RecordBatch:
        """Return ordinary rows, with the series columns first."""
        series = self.read_series(np.arange(self.num_rows))
        schema = pa.schema([*series.schema, *self.points.schema])
        return pa.RecordBatch.from_arrays([*series.columns, *self.points.columns], schema=schema)
