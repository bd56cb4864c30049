"""Serves ``POST /_upload/<table>``, which creates a table from the file in the request body or appends the file to it.

The query string holds options for ``read_file``.

An upload runs as ordinary SQL, which ``_load`` builds. The body is registered under a temporary address, so ``POST
/_upload/sales.csv`` becomes ``CREATE TABLE "sales" AS SELECT * FROM read_file('upload://<id>', …)``. If the table
exists, it becomes an INSERT, and the file's columns are matched to the table's by name.
"""

from __future__ import annotations

import contextlib
import re
from dataclasses import replace
from functools import partial
from typing import Final
from urllib.parse import parse_qsl

import trio

from cratepy.errors import BadRequest, ColumnUnknown, RelationAlreadyExists, RequestTimeout
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.key_columns import assign_columns
from cratepy.execution.writes.schema_evolution import has_source_keys
from cratepy.functions.catalog.pg_functions import split_qualified_name
from cratepy.model.catalog.inferred_types import declared_type
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.source_keys import match_keys
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.table_text import type_text
from cratepy.model.plan.external import FileTable
from cratepy.model.plan.plans import QueryPlan
from cratepy.model.plan.relations import ExternalScan
from cratepy.model.plan.walk import operators
from cratepy.protocols.http.requests import Request
from cratepy.protocols.http.statements import has_query_flag
from cratepy.protocols.log_reader.context import is_log_table
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.statements.session.nested_statements import run_text
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.telemetry.ingest.tables import create_table, session_catalog
from cratepy.types.data_types import DataType, TypeKind, is_undetermined

#: The number of rows in the preview of an upload.
UPLOAD_PREVIEW_ROWS: Final = 10
#: How long an upload waits for its node to learn of a table that another upload has just created.
UPLOAD_TABLE_WAIT_S: Final = 5.0

UPLOAD_PATH: Final = "/_upload/"
_EXTENSIONS: Final = re.compile(
    r"(?<=.)(?:\.(?:csv|tsv|psv|tab|txt|dat|log|json|jsonl|ndjson|geojson|parquet|pq|xlsx?|gz|gzip|zst|zstd))+\Z",
    re.IGNORECASE,
)
_CSV_NAME: Final = re.compile(r"\.[ctp]sv(?:\.\w+)?\Z", re.IGNORECASE)
#: The options that ``read_file`` has beyond those of COPY FROM.
_QUERY_OPTIONS: Final = ("sample_size", "normalize_names", "types", "guessed_types")
_LOGS_NAME: Final = RelationName("otel", LOGS.name)


async def upload(session: Session, request: Request) -> Result:
    """Insert the rows of the file in the request's body into a table, which is created if it does not exist.

    This needs the privileges of CREATE TABLE AS or INSERT. With the flag ``preview``, write nothing and return the
    first rows as they would be read.
    """
    if request.method not in ("POST", "PUT") or request.headers.get("content-type", "").startswith("multipart/"):
        raise BadRequest("The body of a POST or PUT has to be the file itself: curl --data-binary @file")
    catalog = session_catalog(session)
    parts, warnings = _resolve_table_name(request.path.removeprefix(UPLOAD_PATH), catalog)
    try:
        return await _load(session, request, parts, warnings)
    except RelationAlreadyExists:
        # Another upload has created the table first. The master can say so before this node knows the table.
        name = catalog.new_name(parts)
        with contextlib.suppress(RequestTimeout):
            await session.services.cluster.wait_for(
                lambda state: name in state.list_relation_names(name.schema), timeout_s=UPLOAD_TABLE_WAIT_S
            )
        if session_catalog(session).find(parts) is None:
            raise
    return await _load(session, request, parts, warnings)


async def _load(session: Session, request: Request, parts: tuple[str, ...], warnings: tuple[str, ...]) -> Result:
    """Create or extend the table with the file's rows. If this raises RelationAlreadyExists, no row was written."""
    services, catalog = session.services, session_catalog(session)
    uri, options = f"upload://{services.clock.new_id()}", dict(parse_qsl(request.query, keep_blank_values=True))
    for name in ("preview", "types"):
        if options.get(name) in ("", "true", "false"):  # These are flags of the request, not options of read_file.
            del options[name]
    options.setdefault("sample_size", "-1")
    types = {name.removeprefix("types."): options.pop(name) for name in list(options) if name.startswith("types.")}
    if _CSV_NAME.search(request.path):
        options.setdefault("auto_detect", "true")  # An option of CSV keeps the file from being taken for a log.
    is_preview = has_query_flag(request.query, "preview")
    with contextlib.ExitStack() as stack:
        services.uploads[uri] = request.body
        stack.callback(services.uploads.pop, uri)
        table = None if catalog.find(parts) is None else catalog.table(parts, "INSERT")
        detect_logs = partial(
            _holds_log_records, request.body, options, table or catalog.new_name(parts), has_types=bool(types)
        )
        if await trio.to_thread.run_sync(detect_logs):
            options["log_records"] = "true"
            if table is None and not is_preview:
                await session.compile(_build_read_query(uri, options, types))  # A bad file creates no table.
                table = await create_table(session, catalog.new_name(parts), LOGS.build_template())
        if table is None:
            query = _build_read_query(uri, options, types)
            head, dummy_source = f"CREATE TABLE {quoted_name(*parts)} AS", "SELECT 1 AS a"
        else:
            early = EarlyColumns(services.execution.cluster, table.uuid, table.name, session.author)
            stack.enter_context(early.writing())
            query, targets, column_warnings = await _match_columns(
                session, table, uri, options, types, None if is_preview else early
            )
            warnings += tuple(column_warnings)
            into = f"{quoted_name(table.name.schema, table.name.name)} ({', '.join(map(quoted_name, targets))})"
            head, dummy_source = f"INSERT INTO {into}", f"VALUES ({', '.join('?' * len(targets))})"
        if is_preview:
            # This reports a bad table name, unknown columns and missing privileges without reading the file again.
            await session.compile(f"{head} {dummy_source}")
            result = await run_text(session, f"{query} LIMIT {UPLOAD_PREVIEW_ROWS}")
            rows = await collect_rows(result)
            await session.transaction.commit_implicit()
            return Result(columns=result.columns, rows=rows, warnings=(*warnings, *result.notices, *result.warnings))
        result = await run_text(session, f"{head} {query}")
        await session.transaction.commit_implicit()
        if table is not None:
            await services.execution.freshness.refresh_after_write(table.uuid)
    return Result(rowcount=result.rowcount, warnings=(*warnings, *result.notices, *result.warnings))


def _holds_log_records(
    body: bytes, options: dict[str, str], target: TableDefinition | RelationName, *, has_types: bool
) -> bool:
    """Return what the options say, or else True if the target is a table of logs and the file is no export of it."""
    from cratepy.execution.external.files.options import parse_copy_options
    from cratepy.execution.external.files.record_detection import holds_log_records
    from cratepy.execution.external.files.sources import make_uploaded_file

    given = parse_copy_options({name: value for name, value in options.items() if name not in _QUERY_OPTIONS}, None)
    if given.reads_log_records is not None or has_types:
        return bool(given.reads_log_records)
    if isinstance(target, TableDefinition):
        is_for_logs, columns = is_log_table(target), [column.name for column in target.columns]
    else:
        is_for_logs, columns = target == _LOGS_NAME, list(LOGS.columns)
    return is_for_logs and holds_log_records(make_uploaded_file(body), replace(given, auto_detect=True), columns)


def _resolve_table_name(given: str, catalog: CatalogView) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Parse the table name of an upload into its components, and return them with a warning if the name was derived
    from a file name.

    ``sales.csv`` names the table ``sales``, unless the schema ``sales`` already has a table ``csv``.
    """
    parts, stem = split_qualified_name(given), _EXTENSIONS.sub("", given)
    if stem == given or (len(parts) == 2 and catalog.find(parts) is not None):
        return parts, ()
    stem_parts = split_qualified_name(stem)
    if '"' not in stem and not (len(stem_parts) == 2 and catalog.find(stem_parts) is not None):
        stem_parts = (re.sub(r"[^\w-]+", "_", stem.lower()),)
    table = quoted_name(*stem_parts)
    return stem_parts, (f"{given} is taken for the name of a file, so its rows go to the table {table}",)


async def _match_columns(
    session: Session,
    table: TableDefinition,
    uri: str,
    options: dict[str, str],
    types: dict[str, str],
    early: EarlyColumns | None,
) -> tuple[str, list[str], list[str]]:
    """Return a query that reads the file's columns as the table's types, the table's column for each, and warnings.

    Columns are matched by name. ``types`` holds the types that the client chose, which win, and is extended in place. A
    column whose type was inferred from earlier values is read so that no value changes.
    """
    files = await _describe_file(session, uri, options)
    if options.get("log_records") == "true":
        names = [c.name for c in files.columns if not c.is_hidden and (table.column(c.name) or c.name == "body")]
        return _build_read_query(uri, options, types, selected=", ".join(map(quoted_name, names))), names, []
    if files.options["format"] == "lines":
        targets, warnings = await _match_lines(session, table, files, uri, options)
    else:
        targets, warnings = await _match_keys(session, table, files, early)
    inferred: dict[str, str] = {}
    for name, column in zip(targets, map(table.column, targets.values()), strict=True):
        if column is None or name in types or is_undetermined(column.type):
            continue
        if column.is_inferred:
            inferred[name] = _type_sql(column.type)
        elif column.type.kind in (TypeKind.TEXT, TypeKind.CHARACTER):
            types[name] = "text"
        else:
            types[name] = _type_sql(declared_type(column, column.type))
    query = _build_read_query(uri, options, types, inferred, selected=", ".join(map(quoted_name, targets)))
    return query, list(targets.values()), warnings


async def _describe_file(session: Session, uri: str, options: dict[str, str]) -> FileTable:
    """Return the format and the columns of the uploaded file."""
    # A unit may be meant for the table's timestamps, which are still numbers here.
    options = {name: value for name, value in options.items() if name != "time_unit" or "time_field" in options}
    plan = (await session.compile(_build_read_query(uri, options, {}))).plan
    assert isinstance(plan, QueryPlan)
    scan = next(
        operator
        for phase in plan.phases
        for operator in operators(phase.relation)
        if isinstance(operator, ExternalScan)
    )
    assert isinstance(scan.origin, FileTable)
    return scan.origin


async def _match_keys(
    session: Session, table: TableDefinition, files: FileTable, early: EarlyColumns | None
) -> tuple[dict[str, str], list[str]]:
    """Return the table's column for each column of the file, and warnings.

    ``early`` adds or plans new columns before the rows are written. It is None for a preview, which changes nothing.
    """
    from cratepy.execution.external.files.formats.csv_header import match_table_columns

    columns = {column.source: column for column in files.columns if not column.is_hidden}
    names = match_table_columns([column.name for column in columns.values()], [column.name for column in table.columns])
    proposed, cluster = dict(zip(columns, names, strict=True)), session.services.execution.cluster
    separates = files.options["format"] == "json"
    if early is None:
        found = match_keys(table, proposed, has_source_keys=has_source_keys(cluster), separates_names=separates)
    else:
        found = await assign_columns(early, proposed, lambda key: columns[key].type, separates_names=separates)
    for key in found.new_keys if table.column_policy != "dynamic" else ():
        if key in found.warnings:
            raise ColumnUnknown(f"The key {key} has no column: {proposed[key]} belongs to another key")
    return {column.name: found.columns[key] for key, column in columns.items()}, list(found.warnings.values())


async def _match_lines(
    session: Session, table: TableDefinition, files: FileTable, uri: str, options: dict[str, str]
) -> tuple[dict[str, str], list[str]]:
    """Return the table's column for each imported column of a file of lines, and warnings.

    ``options`` is changed in place so that no part of a line is left without a column.
    """
    from cratepy.execution.external.files.detection import explain_missing_column
    from cratepy.execution.external.files.line_rows import choose_line_targets
    from cratepy.execution.external.files.log_patterns import MESSAGE
    from cratepy.execution.external.files.options import parse_copy_options

    known, warnings = [column.name for column in table.columns], list[str]()
    if table.column_policy == "dynamic":
        known.append(MESSAGE)
    elif "pattern" not in options and (notice := explain_missing_column(str(files.options["pattern"]), known)):
        options["pattern"] = ""
        files, warnings = await _describe_file(session, uri, options), [notice]
    targets = choose_line_targets(parse_copy_options(files.options, None), known)
    if MESSAGE not in targets:
        options["keep_unmatched"] = "false"
    # Where the names of groups are simplified, the table has the simple ones.
    return {
        column.name: targets[column.source] if targets.get(column.source) in known else column.name
        for column in files.columns
        if column.source in targets or (not column.is_hidden and column.origin != "content")
    }, warnings


def _type_sql(kind: DataType) -> str:
    """Return the type as SQL text for a column definition, without the object keys that have no type."""
    return type_text(kind, 0, "", {}, {})


def _build_read_query(
    uri: str,
    options: dict[str, str],
    types: dict[str, str],
    inferred: dict[str, str] | None = None,
    *,
    selected: str = "*",
) -> str:
    """Return the ``SELECT … FROM read_file(…)`` text for an upload, with its options and column types."""
    given = "".join(
        f", {quoted_name(name)} => {quote_literal(value)}{'::bigint' * (name == 'sample_size')}"
        for name, value in options.items()
    )
    for option, kinds in (("types", types), ("guessed_types", inferred or {})):
        pairs = ", ".join(f"{quoted_name(name)} = {quote_literal(kind)}" for name, kind in kinds.items())
        given += f", {option} => {{{pairs}}}"
    return f"SELECT {selected} FROM read_file('{uri}'{given})"
