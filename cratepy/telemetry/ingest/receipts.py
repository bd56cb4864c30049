"""Notes the times of the metrics that agents have written to this node, so that rules can wait for late ones.

A *receipt* says, for example, that at 10:00:30 a connection wrote samples up to 10:00:00, so its sender lags by 30
seconds. Call ``Receipts.prepare`` before a write and ``add`` after it.

This runs for every request, so it looks at one batch only, and the requests of a connection share one receipt a second.
``telemetry.alerts.senders`` draws the conclusions.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final
from weakref import WeakKeyDictionary

import msgspec
import numpy as np

from cratepy import limits
from cratepy.model.catalog.names import RelationName
from cratepy.protocols.decoding.batches import TIME_COLUMN, Batch, Outcome, TupleBatch
from cratepy.protocols.decoding.decoded_rows import SERIES_ID, DecodedSeries
from cratepy.protocols.http.requests import Request
from cratepy.statements.session.session import Session
from cratepy.support.stored_times import is_recent
from cratepy.types.fixed_width import view_numbers

#: The length of the address in a receipt.
SENDER_ADDRESS_CHARS_MAX: Final = 64
#: How OpenTelemetry's SDKs begin their User-Agent.
_SDK_AGENTS: Final = ("OTel-OTLP-Exporter", "OTel OTLP Exporter")


class Receipt(msgspec.Struct, gc=False):
    """What one connection has written within a second. Nodes send these to each other."""

    arrived_ms: int
    oldest_ms: int
    newest_ms: int
    #: The lowest series ids. Requests with the same series have the same ones, which helps to recognize a sender.
    series_ids: list[int]
    #: True if the samples are all stale markers, by which Prometheus says that their target is gone.
    is_final: bool = False
    has_several_requests: bool = False
    tables: tuple[RelationName, ...] = ()
    user: str = ""
    address: str = ""
    connection: str = ""


class Deferral(msgspec.Struct, frozen=True):
    """Says that a table cannot be written, so that an agent holds rows for it. Unlike a receipt, it covers logs too."""

    table: RelationName
    user: str
    address: str
    first_ms: int
    last_ms: int


class Receipts:
    """The receipts that have not been taken yet. Without any rules nobody takes them, and the latest ones are kept."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[tuple[int, str, RelationName], Receipt] = OrderedDict()
        #: The names of the sessions' connections. A session serves many requests.
        self._connections: WeakKeyDictionary[Session, str] = WeakKeyDictionary()
        #: When this node last began to write current samples to each table.
        self.written_ms: dict[RelationName, int] = {}
        #: Some series of the senders that are overdue. A request with one of them shows that its sender is the same.
        self.missed_ids: list[int] = []
        self.deferrals: dict[RelationName, Deferral] = {}

    def prepare(self, session: Session, request: Request, batches: Sequence[Batch], now_ms: int) -> Receipt | None:
        """Return the receipt for batches that are about to be written, or None if they need none of their own."""
        if not batches or session.protocol == "rule":
            return None
        if batches[0].sent is not None or batches[0].ids is not None:
            return None  # These are log records.
        connection = self._connections.get(session)
        if connection is None:
            connection = self._connections[session] = _name_connection(session, request)
        # A proxy can send the requests of several agents over one connection.
        forwarded = request.headers.get("x-forwarded-for", "")[:SENDER_ADDRESS_CHARS_MAX]
        if connection:
            connection += forwarded
        known = self._waiting.get((now_ms // 1000, connection or session.user, batches[0].table))
        if known is not None and known.newest_ms > now_ms - 1000 and not self.missed_ids:
            known.has_several_requests = True
            return None
        for batch in batches:
            receipt = _read_batch(batch, now_ms, self.missed_ids, reads_series=known is None)
            if receipt is not None:
                break
        else:
            return None
        receipt.user = session.user
        receipt.address = forwarded or session.client_address
        receipt.connection = connection or session.user
        if receipt.newest_ms > now_ms - limits.SENDER_CURRENT_MS:
            if len(self.written_ms) >= limits.RECEIPTS_MAX:
                self.written_ms.clear()
            self.written_ms[batch.table] = now_ms
        return receipt

    def add(self, receipt: Receipt, first_table: RelationName, outcome: Outcome, now_ms: int) -> None:
        """Keep the receipt of a request that has been written."""
        if not outcome.written:
            return
        key = receipt.arrived_ms // 1000, receipt.connection, first_table
        known = self._waiting.get(key)
        if known is not None:
            known.arrived_ms = now_ms
            known.newest_ms = max(known.newest_ms, receipt.newest_ms)
            known.series_ids += set(self.missed_ids).intersection(receipt.series_ids).difference(known.series_ids)
            known.is_final &= receipt.is_final
            known.has_several_requests = True
            return
        receipt.arrived_ms = now_ms
        receipt.tables = tuple([table for table, rows in outcome.written_by_table.items() if rows])
        self._waiting[key] = receipt
        if len(self._waiting) > limits.RECEIPTS_MAX:
            self._waiting.popitem(last=False)

    def defer(self, session: Session, table: RelationName, arrived_ms: int) -> None:
        """Note that a request has failed because of an outage, and will be sent again."""
        if session.protocol != "rule" and (table in self.deferrals or len(self.deferrals) < limits.RECEIPTS_MAX):
            now_ms = session.services.clock.wall_ms()
            self.deferrals[table] = Deferral(table, session.user, session.client_address, arrived_ms, now_ms)

    def end_deferrals(self, outcome: Outcome) -> None:
        """Note that the tables of a request can be written."""
        for table in outcome.written_by_table:
            self.deferrals.pop(table, None)

    def list_deferrals(self, now_ms: int) -> list[Deferral]:
        """Return the deferrals whose agents may still try again."""
        kept_ms = 2 * limits.RULE_RESUME_MS
        current = [known for known in self.deferrals.values() if is_recent(known.last_ms, now_ms, within_ms=kept_ms)]
        self.deferrals = {known.table: known for known in current}
        return current

    def take(self) -> list[Receipt]:
        """Return the receipts, and forget them."""
        taken = list(self._waiting.values())
        self._waiting.clear()
        return taken


def _name_connection(session: Session, request: Request) -> str:
    """Return a name that is unique in the cluster, or none for an application that exports its own metrics.

    Applications come and go with each deployment, so all of a user's count as one sender.
    """
    if request.headers.get("user-agent", "").startswith(_SDK_AGENTS):
        return ""
    started_ms, number = session.connection_key
    return f"{session.services.cluster.node_id} {started_ms} {number} "


def _read_batch(batch: Batch, now_ms: int, missed_ids: Sequence[int], *, reads_series: bool) -> Receipt | None:
    """Return the times and some series of a batch, or None if it has no samples. Decoders give microseconds."""
    if isinstance(batch, TupleBatch):
        columns = batch.point_columns or tuple(batch.list_columns())
        if SERIES_ID not in columns or TIME_COLUMN not in columns or not batch.rows:
            return None
        time_index = columns.index(TIME_COLUMN)
        id_index = columns.index(SERIES_ID)
        row_times = [row[time_index] for row in batch.rows]
        row_ids = {row[id_index] for row in batch.rows}
        lowest = [*sorted(row_ids)[: limits.RECEIPT_SERIES], *row_ids.intersection(missed_ids)]
        return Receipt(now_ms, min(row_times) // 1000, max(row_times) // 1000, lowest)
    rows = batch.rows
    if not isinstance(rows, DecodedSeries) or not rows.num_rows:
        return None
    times = view_numbers(rows.points.column(TIME_COLUMN))
    receipt = Receipt(now_ms, int(times[times.argmin()]) // 1000, int(times[times.argmax()]) // 1000, [])
    ids = rows.series_ids[: limits.INGEST_BLOCK_ROWS]
    if missed_ids:
        missed = np.array(missed_ids, np.int64)
        receipt.series_ids += missed[(missed[:, None] == ids).any(axis=1)].tolist()
    if reads_series:
        if len(ids) > limits.RECEIPT_SERIES:
            ids = np.partition(ids, limits.RECEIPT_SERIES)[: limits.RECEIPT_SERIES]
        receipt.series_ids += ids.tolist()
        if "is_stale" in batch.derived:
            receipt.is_final = rows.points.column("is_stale").true_count == rows.num_rows
    return receipt
