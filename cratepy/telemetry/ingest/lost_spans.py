"""Reports the spans that a table has skipped because it holds another span with their key.

In Zipkin's traces, a client and its server share a span id, and a coarse clock can give both the same start. Only the
stored row can tell such a span from one that was sent again. That row is read in the sender's session, so a sender
without DQL gets a warning instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import BadRequest, CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.decoding.batches import Batch, Outcome, TableBatch, TupleBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.otlp.tables import SPANS
from cratepy.telemetry.ingest.lost_records import count_as_lost, find_lost
from cratepy.telemetry.ingest.tables import find_table, session_catalog
from cratepy.types.data_types import TEXT, TIMESTAMPTZ_MICROS, array_of

_KEY: Final = ("trace_id", "span_id", "time")
#: The columns that tell two spans with one key apart.
_VALUES: Final = ("kind", "name", "service", "status", "duration_ns")
_REASON: Final = "The table has a different span with the same trace id, span id and start"
_WARNING: Final = (
    "Spans were skipped because the table has their ids and starts. That is harmless if they were sent twice"
)


async def report_lost_spans(session: Session, written: Batch, outcome: Outcome) -> None:
    """Count the spans of a written batch as refused that the table holds with other values."""
    batch = written.to_batch(range(len(written.rows))) if isinstance(written, TupleBatch) else written
    if not session_catalog(session).access.may("DQL", batch.table.schema, batch.table.name):
        outcome.warnings.append(_WARNING)  # The query would only add a refusal to the audit log.
        return
    try:
        if (table := find_table(session, batch.table)) is None:
            return
        compared = [name for name in _VALUES if name in batch.rows.schema.names and table.column(name)]
        spans, keys = await trio.to_thread.run_sync(_list_spans, batch, compared)
        statement = (
            f'SELECT trace_id, span_id, "time"::timestamptz(6), {", ".join(compared)} '
            f"FROM {quoted_name(batch.table.schema, batch.table.name)} "
            f'WHERE trace_id = ANY($1) AND span_id = ANY($2) AND "time" BETWEEN $3 AND $4 '
            f"LIMIT {limits.INGEST_RECORDS_MAX}"
        )
        compiled = await session.compile(
            statement, (array_of(TEXT), array_of(TEXT), TIMESTAMPTZ_MICROS, TIMESTAMPTZ_MICROS)
        )
        stored = await collect_rows(await session.execute(compiled, keys, is_refreshed=True))
    except CrateError:
        outcome.warnings.append(_WARNING)
        return
    added = [index for index, name in enumerate(compared, len(_KEY)) if _may_be_added(table, name)]
    lost = await trio.to_thread.run_sync(find_lost, spans, stored, len(_KEY), added)
    count_as_lost(batch, outcome, lost, BadRequest(_REASON))


def _may_be_added(table: TableDefinition, name: str) -> bool:
    """Return True unless a column is the template's. After ``name`` is renamed, the next span adds a new one."""
    column = table.column(name)
    return column is None or column.oid != list(SPANS.columns).index(name) + 1


def _list_spans(batch: TableBatch, compared: Sequence[str]) -> tuple[dict[int, tuple[Any, ...]], list[Any]]:
    """Return the key and the compared values of each span by its position, and the arguments that find their rows."""
    assert batch.positions is not None
    rows = expand_rows(batch.rows)
    trace_ids = rows["trace_id"].to_pylist()
    span_ids = rows["span_id"].to_pylist()
    starts_us = rows["time"].view(pa.int64()).to_pylist()
    spans = zip(trace_ids, span_ids, starts_us, *(rows[name].to_pylist() for name in compared), strict=True)
    arguments = [sorted(set(trace_ids)), sorted(set(span_ids)), min(starts_us), max(starts_us)]
    return dict(zip(batch.positions.tolist(), spans, strict=True)), arguments
