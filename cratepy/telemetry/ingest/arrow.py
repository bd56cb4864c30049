"""Serves ``POST /_upload/<table>`` with an Arrow IPC stream as the body.

The types of a table that is created count as inferred. A later stream with wider values therefore widens a column or is
refused, and is never rounded.
"""

from __future__ import annotations

import sys
from contextlib import nullcontext
from functools import partial
from typing import Final

import msgspec
import pyarrow as pa

from cratepy.errors import BadRequest, CrateError
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.key_columns import assign_columns
from cratepy.functions.catalog.pg_functions import split_qualified_name
from cratepy.model.catalog.dump_hints import format_dumped_type, format_hint, format_source_hint
from cratepy.model.catalog.inferred_types import may_reference, types_by_keys
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.source_keys import KeyMatch, choose_source_key, match_keys, propose_name
from cratepy.protocols.decoding.batches import OnDuplicate, TableBatch, TableTemplate, shorten
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import Request
from cratepy.protocols.http.statements import has_query_flag
from cratepy.telemetry.decoders.arrow.streams import find_nanoseconds, read_stream
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply
from cratepy.telemetry.ingest.tables import check_may_write, find_table, session_catalog
from cratepy.types.data_types import is_undetermined

_PATH: Final = "/_upload/"
_CONTENT_TYPE: Final = "application/vnd.apache.arrow.stream"
_JSON: Final = "application/json; charset=UTF-8"


def is_stream_upload(request: Request) -> bool:
    """Return True if the request uploads an Arrow stream, and not a file."""
    content_type = request.headers.get("content-type", "")
    return request.path.startswith(_PATH) and content_type.partition(";")[0].strip().lower() == _CONTENT_TYPE


async def _insert_atomically(call: Call) -> Reply:
    """Do what :func:`_insert` does, and let any error end the session's transaction, if it has one."""
    try:
        return await _insert(call)
    except Exception:
        if call.session.transaction.is_enabled:
            call.session.fail(BadRequest("The upload has failed"))
        raise


async def _insert(call: Call) -> Reply:
    """Write the rows of the stream, and reply as ``/_sql`` does."""
    session, clock = call.session, call.session.services.clock
    started, catalog = clock.monotonic(), session_catalog(session)
    parts = split_qualified_name(call.request.path.removeprefix(_PATH))
    name = catalog.new_name(parts) if (found := catalog.find(parts)) is None else found.name
    policy = call.query.get("on_conflict", OnDuplicate.FAIL)
    if policy not in tuple(OnDuplicate):
        raise BadRequest(f"on_conflict has to be one of {', '.join(OnDuplicate)}")
    if (table := find_table(session, name)) is None:
        check_may_write(session, name.schema)
    rows, warnings = await call.decode(partial(_decode, call=call), predict=None)
    cluster = session.services.execution.cluster
    early = None if table is None else EarlyColumns(cluster, table.uuid, name, session.author)
    matched, keys = await _match_columns(early, rows), rows.schema.names
    rows = rows.rename_columns([matched.columns[key] for key in keys])
    warnings += matched.warnings.values()
    time_column = matched.columns[call.query["time_column"]] if "time_column" in call.query else None
    build_template = partial(_build_template, rows, keys, time_column)
    times = (time_column or "",) if table is None else _list_partitioning_columns(table)
    batch = TableBatch(
        table=name, build_template=build_template, rows=rows, on_duplicate=OnDuplicate(policy), time_columns=times
    )
    with nullcontext() if early is None else early.writing():
        outcome = await call.write([batch])
    if outcome.errors and session.transaction.is_enabled:
        position, first = outcome.errors[0]
        outcome.is_complete, outcome.written = False, 0
        session.transaction.check(first)
        raise first.with_message(f"The upload was rolled back: row {position}: {shorten(_name_column(first).message)}")
    await session.transaction.commit_implicit()
    if has_query_flag(call.request.query, "refresh") and (table := find_table(session, name)) is not None:
        await session.services.execution.freshness.refresh_after_write(table.uuid)
    if outcome.errors:
        outcome.errors = [(row, _name_column(error)) for row, error in outcome.errors]
        error = type(outcome.errors[0][1])(outcome.describe("row"))
        return _describe_error(call.request, error.http_status if error.http_status < 500 else 400, error)
    if (table := find_table(session, name)) is not None:
        known = {column.name for column in table.columns}
        warnings += [
            f'Column "{name}" has no value, so it is not added' for name in rows.schema.names if name not in known
        ]
    count, duration_ms = outcome.written - outcome.skipped, (clock.monotonic() - started) * 1000
    body = replies.count_body(count, duration_ms, with_types=False, warnings=(*warnings, *outcome.warnings))
    return Reply(200, body, _JSON)


async def _match_columns(early: EarlyColumns | None, rows: pa.RecordBatch) -> KeyMatch:
    """Return the table's column for each column of the stream, whose name may have dots."""
    from cratepy.execution.external.arrow_columns import infer_column_type

    proposed = {key: propose_name(key) for key in rows.schema.names}
    if early is None:
        return match_keys(None, proposed)
    return await assign_columns(early, proposed, lambda key: infer_column_type(rows.column(key)))


def _name_column(error: CrateError) -> CrateError:
    """Return the error of a row with the name of the column that has caused it, if that is known."""
    return error if error.column is None else error.with_message(f'column "{error.column}": {error.message}')


def _decode(body: bytes, *, call: Call) -> tuple[pa.RecordBatch, list[str]]:
    """Return the rows of a stream, and warnings about digits that no column stores."""
    rows = read_stream(body, bytes_max=call.body_bytes_max, allowance=call.allowance)
    time_column = call.query.get("time_column")
    if time_column is not None:
        if time_column not in rows.schema.names or not pa.types.is_timestamp(rows.schema.field(time_column).type):
            raise BadRequest("time_column has to name a timestamp column of the stream")
    return rows, [f'The nanoseconds of column "{name}" are cut off' for name in find_nanoseconds(rows)]


def _list_partitioning_columns(table: TableDefinition) -> tuple[str, ...]:
    """Return the columns that decide a row's partition, directly or through a generated column."""
    texts = [
        column.generated_sql for column in table.columns if column.name in table.partitioned_by and column.generated_sql
    ]
    sources = (column.name for column in table.columns if any(may_reference(text, column.name) for text in texts))
    return (*table.partitioned_by, *sources)


def _build_template(rows: pa.RecordBatch, keys: list[str], time_column: str | None) -> TableTemplate:
    """Return the layout of a table for the rows, whose columns had the names ``keys`` in the stream.

    A column that can only be NULL is left for a later stream to add.
    """
    from cratepy.execution.external.arrow_columns import infer_column_type

    definitions = []
    for key, name, array in zip(keys, rows.schema.names, rows.columns, strict=True):
        source = format_source_hint(choose_source_key(key, name))
        if name == time_column:
            definitions.append(f"{quoted_name(name)} TIMESTAMPTZ(6){source}")
        elif not is_undetermined(kind := infer_column_type(array)):
            paths = msgspec.json.encode([keys for keys, _ in types_by_keys(kind)]).decode()
            definitions.append(f"{quoted_name(name)} {format_dumped_type(kind)}{format_hint('guessed', paths)}{source}")
    if not definitions:
        names = shorten(", ".join(map(quoted_name, rows.schema.names)))
        raise BadRequest(
            f"A table cannot be created for a stream whose columns hold only NULLs and empty lists: {names}. "
            "Create the table first, or give the columns types"
        )
    return TableTemplate(columns=", ".join(definitions), time_column=time_column)


def _describe_error(_request: Request, status: int, error: CrateError) -> Reply:
    return Reply(status, replies.error_body(error), _JSON, replies.sqlstate_header(error))


INSERT: Final = Endpoint(
    handle=_insert_atomically,
    describe_error=_describe_error,
    methods=("POST", "PUT"),
    body_bytes_max=sys.maxsize,
    uses_sql_session=True,
    protocol="arrow",
)
