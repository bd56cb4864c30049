"""Reports the delta points that a table has skipped although they differ from the stored ones.

A table of metrics without ``point_id`` in its key holds one point for each series and microsecond. A point that it
skips was either sent again or is lost, and only the stored row can tell which. That row is read in the sender's
session, so a sender without DQL gets a warning instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import BadRequest, CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.names import quoted_name
from cratepy.protocols.decoding.batches import Outcome, TableBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.lost_records import count_as_lost, find_lost
from cratepy.telemetry.ingest.tables import find_table
from cratepy.types.data_types import BIGINT, TIMESTAMPTZ_MICROS, array_of

_KEY: Final = ("series_id", "time")
_VALUES: Final = ("start_time", "value", "int_value", "count", "sum")
_REASON: Final = "The table has another delta point of this series in this microsecond, and its key lacks point_id"
_WARNING: Final = (
    "Points were skipped because their keys exist. Unless they were sent twice they are lost, because the table's key "
    "lacks point_id"
)


async def report_lost_deltas(session: Session, batch: TableBatch, outcome: Outcome) -> None:
    """Count the delta points of a written batch as refused that the table holds with other values."""
    if not (points := await trio.to_thread.run_sync(_list_deltas, batch)):
        return
    names = [*_KEY, *(name for name in _VALUES if name in batch.rows.schema.names)]
    try:
        stored = await _read_points(session, batch, names, points)
    except CrateError:
        outcome.warnings.append(_WARNING)
        return
    lost = await trio.to_thread.run_sync(find_lost, points, stored, len(_KEY))
    count_as_lost(batch, outcome, lost, BadRequest(_REASON))


def _list_deltas(batch: TableBatch) -> dict[int, tuple[Any, ...]]:
    """Return the key and the values of each delta point by its position. Times are in microseconds."""
    rows = expand_rows(batch.rows)
    if "temporality" not in rows.schema.names or batch.positions is None:
        return {}
    indexes = np.flatnonzero([temporality == "delta" for temporality in rows["temporality"].to_pylist()])
    arrays = (rows[name].take(indexes) for name in (*_KEY, *_VALUES) if name in rows.schema.names)
    columns = [(array.view(pa.int64()) if pa.types.is_timestamp(array.type) else array).to_pylist() for array in arrays]
    return dict(zip(batch.positions[indexes].tolist(), zip(*columns, strict=True), strict=True))


async def _read_points(
    session: Session, batch: TableBatch, names: Sequence[str], points: dict[int, tuple[Any, ...]]
) -> Sequence[Sequence[Any]]:
    """Return the stored rows that have the series of one of the points and the time of one. Raises CrateError."""
    outputs = ", ".join(f'"{name}"::timestamptz(6)' if name.endswith("time") else f'"{name}"' for name in names)
    text = (
        f"SELECT {outputs} FROM {quoted_name(batch.table.schema, batch.table.name)}"
        f' WHERE series_id = ANY($1) AND "time" = ANY($2) LIMIT {limits.INGEST_RECORDS_MAX}'
    )
    compiled = await session.compile(text, (array_of(BIGINT), array_of(TIMESTAMPTZ_MICROS)))
    if (table := find_table(session, batch.table)) is not None:
        await session.services.execution.freshness.refresh([table.uuid])
    keys = await trio.to_thread.run_sync(
        tuple, (sorted({point[index] for point in points.values()}) for index in (0, 1))
    )
    return await collect_rows(await session.execute(compiled, keys))
