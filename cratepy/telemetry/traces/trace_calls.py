"""Runs the handler of a request for traces: finds the table of spans, limits the memory and compresses the reply."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from cratepy import limits
from cratepy.errors import BodyTooLarge, CircuitBreaking, MissingPrivilege
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.protocols.decoding.batches import table_name
from cratepy.protocols.node.capabilities import Capability
from cratepy.telemetry.api.api_calls import ApiCall, open_call, run_step
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.telemetry.ingest.otlp import choose_schema
from cratepy.telemetry.ingest.remote_read import describe_relation
from cratepy.telemetry.traces.parameters import TraceParameters
from cratepy.telemetry.traces.queries import TraceQueries
from cratepy.telemetry.traces.span_tables import SpanTable

#: The memory that every request for traces reserves for its statements and for one slice of rows.
TRACES_CALL_BYTES: Final = 2 * limits.MIB
_DEFAULT_TABLE: Final = "spans"

#: Returns the JSON body of a reply.
Handler = Callable[[TraceQueries, TraceParameters], Awaitable[bytes]]


async def answer(call: Call, handler: Handler, *, schema: str | None = None, table: str | None = None) -> Reply:
    """Answer a request, whose path may have named a schema and a table. Raises CrateError."""
    api = await open_call(call, None)
    parameters = TraceParameters(api.parameters, now_us=call.session.services.clock.wall_ms() * 1000)
    name = table_name(
        schema or parameters.text("schema") or choose_schema(call), table or parameters.text("table") or _DEFAULT_TABLE
    )

    def reserve(size_bytes: int) -> None:
        try:
            call.allowance.take(size_bytes)
        except BodyTooLarge:
            raise CircuitBreaking(
                f"The reply needs more than the {call.allowance.bytes_max:,} bytes of memory that this node allows "
                "for it. Ask for fewer traces, or raise memory.limit."
            ) from None

    async def build() -> Reply:
        api.annotations.clear()
        reserve(TRACES_CALL_BYTES)
        body = await handler(TraceQueries(api, await _open_table(api, name), reserve), parameters)
        return await run_step(lambda: api.reply_with(body), is_quick=len(body) <= limits.PROMQL_API_INLINE_REPLY_BYTES)

    return await call.build_reply(build)


async def _open_table(api: ApiCall, name: RelationName) -> SpanTable:
    """Describe a table or view of spans. One that the first span has yet to create counts as empty."""
    catalog = api.catalog
    if not catalog.access.may("DQL", name.schema, name.name):
        shown = quoted_name(name.schema, name.name)
        raise MissingPrivilege(
            f"Missing 'DQL' privilege on {shown} for user '{catalog.access.user}'. "
            "To read another table or view, put /schemas/<schema>/tables/<table> before /api."
        )
    if name.name == _DEFAULT_TABLE and catalog.find((name.schema, name.name)) is None:
        return SpanTable(name, {})
    has_old_nodes = api.session.services.compiler.protocol_level() < Capability.ELEMENT_TEXTS
    return SpanTable(name, await describe_relation(api.session, name), has_old_nodes=has_old_nodes)
