"""Refuses the rows of agents whose time is further ahead than ``ingest.max_time_ahead`` allows.

This happens before any table is touched, so a refused row creates no table, column or partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import ColumnValidation, SQLParseError
from cratepy.model.catalog.retention import parse_age_ms
from cratepy.model.settings.cluster_settings import TIME_AHEAD
from cratepy.protocols.decoding.batches import TIME_COLUMN, Batch, Outcome, TableBatch, TupleBatch
from cratepy.protocols.decoding.decoded_rows import get_point_columns
from cratepy.statements.session.session import Session
from cratepy.types import lazy_compute as pc

_TICKS_PER_S: Final = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


async def refuse_future_rows(session: Session, batches: Sequence[Batch], outcome: Outcome) -> Sequence[Batch]:
    """Return the batches without the rows that lie too far in the future, and count those as refused."""
    setting = session.services.cluster.state.setting(TIME_AHEAD)
    try:
        ahead_ms = parse_age_ms(TIME_AHEAD, setting)
    except SQLParseError:
        ahead_ms = None  # SET GLOBAL stores no such value, and it must not make agents drop their data.
    if ahead_ms is None:
        return batches
    last_ms = session.services.clock.wall_ms() + ahead_ms
    is_small = (
        len(batches) <= limits.INGEST_FEW_TABLES_MAX
        and sum(len(batch.rows) for batch in batches) <= limits.INGEST_BLOCK_ROWS
    )
    if is_small and not any(_has_future_row(batch, last_ms) for batch in batches):
        return batches
    error = ColumnValidation(f"The time is more than {setting} ahead of the server's clock ({TIME_AHEAD})")

    def sift() -> list[Batch]:
        kept: list[Batch] = []
        for batch in batches:
            if isinstance(batch, TupleBatch) and _has_future_tuple(batch, last_ms):
                batch = batch.to_batch(range(len(batch.rows)))
            if isinstance(batch, TableBatch) and (is_future := _find_future_rows(batch, last_ms)).any():
                positions = np.arange(1, len(is_future) + 1) if batch.positions is None else batch.positions
                outcome.refuse(positions[is_future], error, table=batch.table)
                batch = replace(
                    batch, rows=batch.rows.take(np.flatnonzero(~is_future)), positions=positions[~is_future]
                )
                if is_future.all():
                    continue
            kept.append(batch)
        return kept

    return await trio.to_thread.run_sync(sift)


def _has_future_row(batch: Batch, last_ms: int) -> bool:
    if isinstance(batch, TupleBatch):
        return _has_future_tuple(batch, last_ms)
    return bool(_find_future_rows(batch, last_ms).any())


def _has_future_tuple(batch: TupleBatch, last_ms: int) -> bool:
    columns = batch.list_columns()
    if (kind := columns.get(TIME_COLUMN)) is None:
        return False
    place, last = list(columns).index(TIME_COLUMN), _to_ticks(last_ms, kind)
    return any((row[place] or 0) > last for row in batch.rows)


def _find_future_rows(batch: TableBatch, last_ms: int) -> np.ndarray:
    """Return which rows have a timestamp or a date after ``last_ms`` in one of the batch's columns of times."""
    is_future: np.ndarray = np.zeros(batch.rows.num_rows, np.bool_)
    points = get_point_columns(batch.rows)
    for name in set(batch.time_columns).intersection(points.schema.names):
        times = points.column(name)
        times = times.dictionary_decode() if pa.types.is_dictionary(times.type) else times
        times = times.cast(pa.timestamp("ms")) if pa.types.is_date(times.type) else times
        if pa.types.is_timestamp(times.type):
            is_later = pc.greater(times.cast(pa.int64()), _to_ticks(last_ms, times.type))
            is_future |= is_later.fill_null(False).to_numpy(zero_copy_only=False)
    return is_future


def _to_ticks(time_ms: int, kind: pa.DataType) -> int:
    return min(time_ms * _TICKS_PER_S[kind.unit] // 1000, 2**63 - 1)
