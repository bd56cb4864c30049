"""Serves ``POST /_upload/<table>`` with an Arrow IPC stream as the body.

A table that is created gets no declared types. Its columns are added like any new column, so that later frames with
wider values widen them or are refused, and are never rounded.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import Final

import pyarrow as pa

from cratepy.errors import BadRequest, CrateError
from cratepy.functions.catalog.pg_functions import split_qualified_name
from cratepy.model.catalog.names import quoted_name
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import Request
from cratepy.protocols.http.statements import has_query_flag
from cratepy.protocols.ingest.arrow_streams import find_nanoseconds, read_stream
from cratepy.protocols.ingest.batches import OnDuplicate, TableBatch, TableTemplate
from cratepy.server.ingest.endpoint import Call, Endpoint, Reply
from cratepy.server.ingest.tables import find_table, session_catalog

_PATH: Final = "/_upload/"
_CONTENT_TYPE: Final = "application/vnd.apache.arrow.stream"
_JSON: Final = "application/json; charset=UTF-8"


def is_stream_upload(request: Request) -> bool:
    """Return True if the request uploads an Arrow stream, and not a file."""
    content_type = request.headers.get("content-type", "")
    return request.path.startswith(_PATH) and content_type.partition(";")[0].strip().lower() == _CONTENT_TYPE


async def _insert(call: Call) -> Reply:
    """Write the rows of the stream, and reply as ``/_sql`` does."""
    session, clock = call.session, call.session.services.clock
    started, catalog = clock.monotonic(), session_catalog(session)
    parts = split_qualified_name(call.request.path.removeprefix(_PATH))
    name = catalog.new_name(parts) if (found := catalog.find(parts)) is None else found.name
    policy = call.query.get("on_conflict", OnDuplicate.FAIL)
    if policy not in tuple(OnDuplicate):
        raise BadRequest(f"on_conflict has to be one of {', '.join(OnDuplicate)}")
    rows, warnings = await call.decode(partial(_decode, bytes_max=call.body_bytes_max))
    template = _make_template(rows.schema, call.query.get("time_column"))
    batch = TableBatch(table=name, template=template, rows=rows, on_duplicate=OnDuplicate(policy))
    outcome = await call.write([batch])
    if has_query_flag(call.request.query, "refresh") and (table := find_table(session, name)) is not None:
        await session.services.execution.refresh_best_effort([table.uuid])
    if outcome.errors:
        error = type(outcome.errors[0][1])(outcome.describe("row"))
        return _describe_error(call.request, error.http_status if error.http_status < 500 else 400, error)
    count, duration_ms = outcome.written - outcome.skipped, (clock.monotonic() - started) * 1000
    body = replies.count_body(count, duration_ms, with_types=False, warnings=(*warnings, *outcome.warnings))
    return Reply(200, body, _JSON)


def _decode(body: bytes, *, bytes_max: int) -> tuple[pa.RecordBatch, list[str]]:
    """Return the rows of a stream, and a warning for each column that has more digits than a timestamp can store."""
    rows = read_stream(body, bytes_max=bytes_max)
    return rows, [f'The nanoseconds of column "{name}" are cut off' for name in find_nanoseconds(rows)]


def _make_template(schema: pa.Schema, time_column: str | None) -> TableTemplate:
    """Return the template for a stream, which is partitioned if the client names a time column."""
    if time_column is None:
        return TableTemplate(columns="")
    if time_column not in schema.names or not pa.types.is_timestamp(schema.field(time_column).type):
        raise BadRequest("time_column has to name a timestamp column of the stream")
    return TableTemplate(columns=f"{quoted_name(time_column)} TIMESTAMPTZ(6)", time_column=time_column)


def _describe_error(_request: Request, status: int, error: CrateError) -> Reply:
    return Reply(status, replies.error_body(error), _JSON)


INSERT: Final = Endpoint(
    handle=_insert, describe_error=_describe_error, methods=("POST", "PUT"), body_bytes_max=sys.maxsize
)
