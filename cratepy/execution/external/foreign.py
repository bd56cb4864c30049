"""Reads foreign tables through asyncpg, on an asyncio loop separate from trio. Each scan has its own connection.

CrateDB supports neither asyncpg's cursors nor its type introspection
(docs/architecture/clients.md#outgoing-connections). Rows are therefore read with DECLARE and FETCH
(``foreign_cursor``), and asyncpg converts no values.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import ConversionError, CrateError, RelationUnknown, RemoteFailed
from cratepy.execution.batches import batch_of
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.external.foreign_cursor import FetchedRows, ForeignCursor
from cratepy.execution.external.foreign_types import (
    adapt_sql,
    build_describe_sql,
    decode_column,
    describe_change,
    is_read_in_binary,
)
from cratepy.model.catalog.catalog_objects import ForeignTable, UserMapping
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.external import ForeignQuery, connection_options
from cratepy.model.plan.plans import ImportSchemaPlan, StatementContext
from cratepy.model.plan.relations import ExternalScan, output_columns
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.database_client import DatabaseAddress, connect
from cratepy.protocols.postgres.binary import binary_encoder
from cratepy.protocols.postgres.oids import PARAMETER_TYPES
from cratepy.protocols.postgres.text import text_encoder
from cratepy.resources import bulk
from cratepy.resources.memory import LEDGER, Use, make_room
from cratepy.runtime.loop_thread import LoopThread
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX, arrow_schema
from cratepy.types.data_types import (
    BIGINT,
    JSON,
    JSON_TEXT_KINDS,
    NUMERIC_KINDS,
    REAL,
    TEXT,
    TIMESTAMP_KINDS,
    DataType,
    Field,
    TypeKind,
    array_of,
    numeric,
    object_of,
    with_micros,
)
from cratepy.types.registry import ORDERED_AS_TEXT, TYPE_NAMES, type_oid
from cratepy.types.temporal import MILLIS

#: The most connections of a node to other databases.
FOREIGN_CONNECTIONS_MAX: Final = 32

_COLUMNS: Final = """
    SELECT table_name::text, column_name::text, data_type::text, udt_name::text, numeric_precision::int,
    numeric_scale::int, datetime_precision::int, character_maximum_length::int
    FROM information_schema.columns WHERE table_schema::text = $1 AND column_name NOT LIKE '%[''%' ORDER BY 1,
    ordinal_position
"""
#: Some values are read as text, whose form must not depend on the defaults of a PostgreSQL server.
_BEGIN_IN_POSTGRES: Final = (
    "BEGIN READ ONLY; SET LOCAL IntervalStyle = postgres; SET LOCAL extra_float_digits = 3; "
    "SET LOCAL bytea_output = hex"
)
#: The types that IMPORT FOREIGN SCHEMA keeps. Columns of other types are imported as text.
_IMPORTED: Final = (
    NUMERIC_KINDS
    | TIMESTAMP_KINDS
    | JSON_TEXT_KINDS
    | ORDERED_AS_TEXT
    | {TypeKind.BOOLEAN, TypeKind.DATE, TypeKind.RANGE, TypeKind.GEO_POINT, TypeKind.INTERVAL}
)


class ForeignDatabases:
    """A node's client for foreign servers. It limits the number of concurrent connections."""

    def __init__(self, outside: ExternalAccessPolicy, state: Callable[[], ClusterState]) -> None:
        self._outside, self._state = outside, state
        self._loop = LoopThread("foreign-loop")
        self._connections = trio.Semaphore(FOREIGN_CONNECTIONS_MAX)

    async def read(
        self,
        scan: ExternalScan,
        query: ForeignQuery,
        context: StatementContext,
        take: Callable[[pa.RecordBatch], Awaitable[bool]],
        *,
        warn: Callable[[str], None],
    ) -> None:
        """Run the query on the foreign server and pass its batches to ``take`` until that returns False.

        ``warn`` is called on a worker thread for each column whose declared type has changed a value.
        """
        values = compute_constants(query.parameters, context)
        async with self._connection(query.server, query.user, f"Foreign table {scan.table}") as connection:
            name, account = f"the rows of foreign table {scan.table}", LEDGER.accounts[Use.FOREIGN_SCANS]
            decode = partial(_decode_rows, scan, is_crate=_is_crate(connection), warn=warn)
            cursor = await self._loop.run(_declare_cursor(connection, query, values, name))
            try:
                while rows := await self._loop.run(cursor.fetch()):
                    with account.hold_nowait(bulk.BATCH_COPIES * rows.size_bytes):
                        batch = await trio.to_thread.run_sync(decode, rows)
                        del rows
                        if not await take(batch):
                            return
            finally:
                self._loop.call(cursor.close)

    async def import_tables(self, plan: ImportSchemaPlan, user: str) -> list[ForeignTable]:
        """Return the foreign table definitions for IMPORT FOREIGN SCHEMA, from the server's information_schema.

        Nothing is created. Raise RelationUnknown if the remote schema shows no tables, or lacks one that LIMIT TO
        names.
        """
        async with self._connection(plan.server, user, f"Schema {plan.remote_schema}") as connection:
            rows = await self._loop.run(connection.fetch(_COLUMNS, plan.remote_schema))
            is_crate = _is_crate(connection)
        found = {
            table: tuple(Field(row[1], _local_type_for(*row[2:], is_crate=is_crate)) for row in table_rows)
            for table, table_rows in itertools.groupby(rows, lambda row: row[0])
        }
        missing = set(plan.tables) - found.keys() if plan.is_limited else ()
        if missing or not found:
            raise RelationUnknown(
                f"Server {plan.server} shows no table {plan.remote_schema}.{min(missing, default='*')}"
            )
        return [
            ForeignTable(
                name=RelationName(plan.schema, table),
                server=plan.server,
                columns=columns,
                options={"schema_name": plan.remote_schema},
            )
            for table, columns in found.items()
            if (table in plan.tables) == plan.is_limited
        ]

    @contextlib.asynccontextmanager
    async def _connection(self, server: str, user: str, what: str) -> AsyncIterator[Any]:
        """Connect to a foreign server for the duration of the block, with the user's mapping or the public one.

        Errors other than CrateError, including those of the block, are raised as RemoteFailed, with ``what`` as their
        subject.
        """
        state = self._state()
        mappings = {
            mapping.name.name: mapping.options
            for mapping in state.objects_of_kind(UserMapping)
            if mapping.server == server
        }
        options = {
            "user": user,
            **connection_options(state.server(server).options),
            **mappings.get(user, mappings.get("public", {})),
        }
        address = DatabaseAddress(
            host=options["host"],
            port=int(options["port"]),
            database=options.get("dbname", options["user"]),
            user=options["user"],
            password=options.get("password", ""),
            sslmode=options.get("sslmode", "verify-full" if options.get("ssl") == "true" else "prefer"),
        )
        resolve, connection = partial(self._outside.resolve_database, user=user), None
        async with self._connections:
            try:
                connection = await self._loop.run(connect(address, resolve, timeout_s=limits.REMOTE_TIMEOUT_S))
                yield connection
            except CrateError:
                raise
            except Exception as error:  # The remote server is untrusted and may cause any exception.
                raise RemoteFailed(f"{what}, server {server}: {str(error) or type(error).__name__}") from error
            finally:
                if connection is not None:
                    self._loop.start(_close(connection))


async def _declare_cursor(connection: Any, query: ForeignQuery, values: Sequence[Any], name: str) -> ForeignCursor:
    """Begin a transaction, and open the cursor ``scan`` for the query.

    ``values`` are the query's parameters. The connection is set to pass values as undecoded bytes.
    """
    is_crate = _is_crate(connection)
    for oid in PARAMETER_TYPES:
        _pass_through(connection, oid)
    await connection.execute("BEGIN" if is_crate else _BEGIN_IN_POSTGRES)
    remote = await _describe_result(connection, build_describe_sql(query)) if query.columns else []
    for oid in set(remote) - PARAMETER_TYPES.keys():
        _pass_through(connection, oid)
    parameters = [
        None if value is None else _encode_parameter(parameter.type, value)
        for parameter, value in zip(query.parameters, values, strict=True)
    ]
    sql = adapt_sql(query, remote, values, is_crate=is_crate)
    await connection.fetch(f"DECLARE scan NO SCROLL CURSOR FOR {sql}", *parameters)
    return ForeignCursor(connection, name)


async def _describe_result(connection: Any, sql: str) -> list[int]:
    """Return the type oids of a query's result columns.

    asyncpg's public ``prepare`` is not used. It looks unknown types up in the catalog, and then refuses some of them,
    such as a composite type with a ``money`` attribute.
    """
    protocol = connection._protocol
    statement = await protocol.prepare("", sql, None, record_class=protocol.get_record_class())
    for unknown_oid in statement._init_types():
        _pass_through(connection, unknown_oid)
    return [attribute.type.oid for attribute in statement._get_attributes()]


def _is_crate(connection: Any) -> bool:
    return hasattr(connection.get_settings(), "crate_version")


def _pass_through(connection: Any, oid: int) -> None:
    """Make asyncpg send and receive values of a type as raw bytes.

    Its public ``set_type_codec`` is not used, because it would query the catalog first.
    """
    coding = (bytes, bytes, "binary") if is_read_in_binary(oid) else (bytes.decode, str.encode, "text")
    connection.get_settings().add_python_codec(oid, str(oid), "pg_catalog", [], "scalar", *coding)


def _encode_parameter(kind: DataType, value: Any) -> bytes:
    """Encode a query parameter in PostgreSQL's binary or text format, depending on its type."""
    return (binary_encoder if is_read_in_binary(type_oid(kind)) else text_encoder)(kind)(value)


async def _close(connection: Any) -> None:
    """Close an asyncpg connection, after letting the cancellation of an abandoned query reach the server."""
    await asyncio.sleep(0)
    try:
        await asyncio.wait_for(connection.close(), limits.REMOTE_TIMEOUT_S)
    finally:
        connection.terminate()


def _decode_rows(
    scan: ExternalScan, rows: FetchedRows, *, is_crate: bool, warn: Callable[[str], None]
) -> pa.RecordBatch:
    """Decode fetched rows into a batch of the scan's declared types. A nearly full node first evicts columns."""
    make_room()
    cells, remote, arrays = rows.split_columns(), rows.oids, []
    for index, column in enumerate(scan.columns):
        try:
            arrays.append(decode_column(cells[index], remote[index], column.type))
        except CrateError as error:
            raise ConversionError(f"Column {column.name} of foreign table {scan.table}: {error.message}") from error
        if change := describe_change(cells[index], remote[index], column.type, is_crate=is_crate):
            warn(f"Column {column.name} of foreign table {scan.table}: {change}")
    return batch_of(arrow_schema(output_columns(scan)), arrays, len(rows.starts))


def _local_type_for(
    name: str,
    udt_name: str,
    precision: int | None,
    scale: int | None,
    second_digits: int | None,
    length: int | None,
    *,
    is_crate: bool,
) -> DataType:
    """Return the local type for a column as described by the information_schema of PostgreSQL or CrateDB.

    A type that cannot be imported becomes text.
    """
    if udt_name == "_box":
        return TEXT  # The text of this array separates its elements with semicolons.
    if name == "ARRAY" or name.endswith("_array"):
        element_name = udt_name[1:] if name == "ARRAY" else name.removesuffix("_array")
        element = _local_type_for(element_name, "", None, None, None, None, is_crate=is_crate)
        return TEXT if element.named else JSON if element.element else array_of(element)
    if name in ("object", "geo_shape", "float_vector"):
        return array_of(REAL) if name == "float_vector" else object_of((), "ignored")
    # CrateDB reports no scale, even for NUMERIC(10,2). A NUMERIC without a precision keeps all digits.
    if name == "numeric" and precision and scale is not None and 0 <= scale <= precision <= DECIMAL128_DIGITS_MAX:
        return numeric(precision, scale)
    if name == "bit" and length and is_crate:  # CrateDB cannot cast a bit string to text.
        return DataType(TypeKind.BIT, length=length)
    if name == "character" and length:
        return DataType(TypeKind.CHARACTER, length=length)
    if name == "oid":
        return BIGINT  # It is unsigned.
    known = TYPE_NAMES.get(name, TEXT)
    if second_digits is None or second_digits > MILLIS.digits:  # The elements of an array show no precision.
        known = with_micros(known)
    return known if known.kind in _IMPORTED else TEXT
