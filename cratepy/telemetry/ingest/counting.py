"""Adds the outcome of an agent's request to the node's counters.

A request that fails as a whole is sent again or dropped as a whole, so none of its rows counts as accepted, even if
some were written.
"""

from __future__ import annotations

from functools import partial

from cratepy.errors import CrateError
from cratepy.execution.ingest_counts import IngestCounts, IngestKey
from cratepy.model.catalog.names import RelationName
from cratepy.protocols.decoding.batches import Outcome, RefusedRows, shorten
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.statuses import reason_of


def count_rows(counts: IngestCounts, protocol: str, outcome: Outcome, call: Call) -> None:
    """Count the accepted, the repeated and the refused rows of a request that was served to its end."""
    for table, rows in outcome.written_by_table.items():
        make_key = partial(IngestKey, protocol=protocol, schema=table.schema, table=table.name)
        if retried := outcome.retried_by_table.get(table, 0):
            counts.add(make_key(outcome="repeated"), retried, user=call.session.user)
        if rows > retried:
            counts.add(make_key(outcome="accepted"), rows - retried)
    by_reason: dict[IngestKey, list[RefusedRows]] = {}
    for refused in outcome.refusals.values():
        schema, name = _name_target(refused.table, call)
        key = IngestKey(
            protocol=protocol, schema=schema, table=name, outcome="refused", reason=reason_of(refused.error)
        )
        by_reason.setdefault(key, []).append(refused)
    for key, groups in by_reason.items():
        last = max(groups, key=lambda refused: refused.position)
        example = "" if outcome.quote_row is None else shorten(outcome.quote_row(last.position))
        rows = sum(refused.count for refused in groups)
        counts.add(key, rows, user=call.session.user, error=shorten(last.error.message), example=example)


def count_failure(counts: IngestCounts, protocol: str, error: CrateError, *, status: int, call: Call | None) -> None:
    """Count a request that failed with this status. All its rows count for the table that made it fail."""
    outcome = None if call is None else call.outcome
    schema, name = ("", "") if call is None else _name_target(None if outcome is None else outcome.failed_table, call)
    key = IngestKey(
        protocol=protocol,
        schema=schema,
        table=name,
        outcome="deferred" if status >= 429 else "refused",
        reason=reason_of(error),
    )
    rows = 0 if outcome is None else outcome.total
    counts.add(key, rows, user="" if call is None else call.session.user, error=shorten(error.message))


def _name_target(table: RelationName | None, call: Call) -> tuple[str, str]:
    """Return the schema and the table of a counter. They are shortened, because an invalid name can have any length."""
    return (shorten(call.schema), "") if table is None else (shorten(table.schema), shorten(table.name))
