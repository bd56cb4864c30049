"""Encodes rows of series for another node without their labels, which that node's head usually has.

  body: rows (u64) | the id of each row (i64) | the fingerprint of each row (i64) | points (Arrow IPC message)

The schema is that of a record of series. Forwarded writes and replicas both use this form, and no file has it. The
nodes share no state: a receiver that lacks a series raises UnknownSeries before it changes anything, and is then sent
the labels.
"""

from __future__ import annotations

import struct
from typing import Final, NoReturn

import numpy as np
import pyarrow as pa

from cratepy.errors import UnknownSeries
from cratepy.model.series_rows import SeriesRows
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.translog.series_records import find_layout

_COUNT: Final = struct.Struct("<Q")


def encode_references(rows: SeriesRows) -> bytes:
    """Return the body for some rows, without reading their series."""
    identities = rows.series_ids.tobytes(), rows.fingerprints.tobytes()
    return b"".join((_COUNT.pack(rows.num_rows), *identities, rows.points.serialize()))


def decode_references(body: bytes | memoryview, schema: pa.Schema) -> SeriesIds:
    """Return the rows of a body. Reading their series raises UnknownSeries, so only a head can complete them."""
    layout, data = find_layout(schema), bytes(body)
    (count,) = _COUNT.unpack_from(data)
    identities = np.frombuffer(data, np.int64, 2 * count, _COUNT.size)
    points = pa.ipc.read_record_batch(pa.py_buffer(data).slice(_COUNT.size + identities.nbytes), layout.points)
    if points.num_rows != count:
        raise pa.ArrowInvalid(f"{count} references to series have {points.num_rows} points")
    rows = SeriesRows(
        series_ids=identities[:count],
        fingerprints=identities[count:],
        points=points,
        read_series=_refuse,
        series_schema=layout.series,
    )
    return SeriesIds(rows, layout.key)


def _refuse(indexes: np.ndarray) -> NoReturn:
    raise UnknownSeries(f"the labels of {len(indexes)} series were not sent")
