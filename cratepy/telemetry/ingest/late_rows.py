"""Warns a sender of rows whose time has already expired into a rollup.

Such a row may be a retry of one that retention has removed, and then counts twice. The table cannot tell that from a
row that is merely late, so it stores both.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.model.catalog.expiry import Boundary
from cratepy.protocols.decoding.batches import TIME_COLUMN, Batch, TupleBatch
from cratepy.protocols.decoding.decoded_rows import get_point_columns
from cratepy.types import lazy_compute as pc

LATE_ROWS: Final = "Rows of these times have already expired into a rollup. Any that were sent before count twice there"
_NS_PER_TICK: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}


def has_late_rows(batch: Batch, expired: Boundary) -> bool:
    """Return True if a row lies before the boundary. The table may have another name for the batch's ``time``."""
    if isinstance(batch, TupleBatch):
        columns = batch.list_columns()
        name = expired.column if expired.column in columns else TIME_COLUMN
        if (kind := columns.get(name)) is None or not pa.types.is_timestamp(kind):
            return False
        index = list(columns).index(name)
        first = min([row[index] for row in batch.rows if row[index] is not None], default=None)
    else:
        points = get_point_columns(batch.rows)
        name = expired.column if expired.column in points.schema.names else TIME_COLUMN
        if name not in points.schema.names:
            return False
        times = points.column(name)
        times = times.dictionary if pa.types.is_dictionary(times.type) else times
        if not pa.types.is_timestamp(kind := times.type):
            return False
        first = pc.min(times).value
    return first is not None and bool(first * _NS_PER_TICK[kind.unit] < expired.before_us * 1000)
