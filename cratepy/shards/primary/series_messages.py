"""Encodes rows of time series for a primary on another node, with the columns of each series once.

    series                                    │ points
    _id   _fingerprint  metric  labels        │ _series  time      value
    17    0x5e…         load1   {"host":"a"}  │ 0        12:00:00  0.5
    42    0x9b…         load1   {"host":"b"}  │ 1        12:00:00  0.1
                                              │ 0        12:00:15  0.7

Both are Arrow IPC streams. The primary reads the columns of only those series that its shard does not know.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.model.series_rows import SeriesRows
from cratepy.shards.primary.write_requests import decode_rows, encode_rows
from cratepy.storage.head.series_keys import SeriesIds, find_series_schema
from cratepy.storage.translog.series_records import RecordLayout
from cratepy.storage.translog.series_references import encode_references
from cratepy.types.fixed_width import from_numpy, view_numbers

_ID, _FINGERPRINT, _SERIES = "_id", "_fingerprint", "_series"
_INT64: Final = pa.int64()


class EncodedSeries(NamedTuple):
    """The fields ``series`` and ``rows`` of a `ShardWrite`."""

    series: bytes
    points: bytes


class EncodedReferences(NamedTuple):
    """The fields ``references_schema`` and ``rows`` of a `ShardWrite`."""

    schema: bytes
    body: bytes


def refer_to_series(ids: SeriesIds) -> EncodedReferences:
    """Encode rows for a primary that probably has their series (:mod:`cratepy.storage.translog.series_references`)."""
    layout = RecordLayout.join(ids.key, find_series_schema(ids.rows), ids.rows.points.schema)
    return EncodedReferences(layout.schema.serialize().to_pybytes(), encode_references(ids.rows))


def encode_series_rows(rows: SeriesRows) -> EncodedSeries:
    """Encode rows. This reads the labels of all their series, so it belongs on a worker thread."""
    firsts, codes = _number_series(rows)
    series = rows.read_series(firsts)
    series = series.append_column(_ID, from_numpy(rows.series_ids[firsts], _INT64))
    series = series.append_column(_FINGERPRINT, from_numpy(rows.fingerprints[firsts], _INT64))
    points = rows.points.append_column(_SERIES, from_numpy(codes, pa.int32()))
    return EncodedSeries(encode_rows(series), encode_rows(points))


def _number_series(rows: SeriesRows) -> tuple[np.ndarray, np.ndarray]:
    """Return a row of each distinct series, and the index of each row's series among those (int32)."""
    ascending = np.sort(rows.series_ids)
    if (ascending[1:] != ascending[:-1]).all():
        # A scrape has each series once. Its labels are cheapest to read in the order of the request.
        return np.arange(rows.num_rows), np.arange(rows.num_rows, dtype=np.int32)
    order = np.lexsort((rows.fingerprints, rows.series_ids))
    ids, fingerprints = rows.series_ids[order], rows.fingerprints[order]
    is_first: np.ndarray = np.ones(len(order), bool)
    is_first[1:] = (ids[1:] != ids[:-1]) | (fingerprints[1:] != fingerprints[:-1])
    codes: np.ndarray = np.empty(len(order), np.int32)
    codes[order] = is_first.cumsum() - 1
    return order[is_first], codes


def decode_series_rows(encoded: EncodedSeries) -> SeriesRows:
    """Reverse :func:`encode_series_rows`, without copying the labels."""
    series, points = decode_rows(encoded.series), decode_rows(encoded.points)
    codes = view_numbers(points[_SERIES])
    columns = series.drop_columns([_ID, _FINGERPRINT])
    return SeriesRows(
        series_ids=view_numbers(series[_ID])[codes],
        fingerprints=view_numbers(series[_FINGERPRINT])[codes],
        points=points.drop_columns([_SERIES]),
        read_series=lambda indexes: columns.take(codes[indexes]),
        series_schema=columns.schema,
    )
