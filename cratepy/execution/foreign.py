"""Asks other databases, through asyncpg on an asyncio loop beside trio. Each scan has a connection and a read-only transaction of its own."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import itertools
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from decimal import Decimal
from typing import Any, Final

import asyncpg
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import ConversionError, CrateError, RelationUnknown, RemoteFailed
from cratepy.execution.batches import batch_of
from cratepy.execution.engine.constants import constant_values
from cratepy.execution.engine.loop import LoopThread
from cratepy.execution.files.parquet_rows import raw_value
from cratepy.execution.outside import Outside
from cratepy.execution.writes.values import all_exact, column_of_raw_values
from cratepy.model.arrow import DECIMAL128_DIGITS_MAX, arrow_schema, arrow_type
from cratepy.model.canonical_texts import bytea_text
from cratepy.model.catalog_objects import ForeignTable, UserMapping
from cratepy.model.external import ForeignQuery, connection_options
from cratepy.model.names import RelationName
from cratepy.model.plan import ImportSchemaPlan, StatementContext
from cratepy.model.relations import ExternalScan, output_columns
from cratepy.model.state import ClusterState
from cratepy.model.types import (
    DATE,
    JSON,
    JSON_TEXT_KINDS,
    NUMERIC_KINDS,
    ORDERED_AS_TEXT,
    REAL,
    TEXT,
    TIMESTAMP_KINDS,
    TIMESTAMPTZ,
    TYPE_NAMES,
    DataType,
    Field,
    array_of,
    numeric,
    object_of,
)

_COLUMNS: Final = """
    SELECT table_name::text, column_name::text, data_type::text, udt_name::text, numeric_precision::int, numeric_scale::int
    FROM information_schema.columns WHERE table_schema::text = $1 AND column_name NOT LIKE '%[''%' ORDER BY 1, ordinal_position
"""
_EPOCH: Final = datetime.datetime(1970, 1, 1)
#: Types that are imported as they are. Others become texts.
_IMPORTED: Final = (
    NUMERIC_KINDS
    | TIMESTAMP_KINDS
    | JSON_TEXT_KINDS
    | ORDERED_AS_TEXT
    | {"boolean", "date", "range", "geo_point", "interval"}
)


class ForeignDatabases:
    """One per node."""

    def __init__(self, outside: Outside, state: Callable[[], ClusterState]) -> None:
        self._outside, self._state = outside, state
        self._loop = LoopThread("foreign-loop")
        self._connections = trio.Semaphore(limits.FOREIGN_CONNECTIONS_MAX)

    async def read(
        self,
        scan: ExternalScan,
        query: ForeignQuery,
        context: StatementContext,
        take: Callable[[pa.RecordBatch], Awaitable[bool]],
    ) -> None:
        values = constant_values(query.parameters, context)

        async def begin(connection: Any) -> Any:
            await connection.transaction(readonly=True).start()
            return await connection.cursor(query.sql, *map(_parameter, values, (one.type for one in query.parameters)))

        async with self._connection(query.server, query.user, f"Foreign table {scan.table}") as connection:
            cursor = await self._loop.run(begin(connection))
            while rows := await self._loop.run(cursor.fetch(limits.FOREIGN_BATCH_ROWS)):
                if not await take(await trio.to_thread.run_sync(_batch, rows, scan)):
                    return

    async def tables(self, plan: ImportSchemaPlan, user: str) -> list[ForeignTable]:
        async with self._connection(plan.server, user, f"Schema {plan.remote_schema}") as connection:
            rows = await self._loop.run(connection.fetch(_COLUMNS, plan.remote_schema))
        found = {
            table: tuple(Field(row[1], _imported(*row[2:])) for row in own)
            for table, own in itertools.groupby(rows, lambda row: row[0])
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
        state = self._state()
        mappings = {one.name.name: one.options for one in state.defined(UserMapping) if one.server == server}
        options = {
            "user": user,
            **connection_options(state.server(server).options),
            **mappings.get(user, mappings.get("public", {})),
        }
        connection = None
        async with self._connections:
            try:
                addresses = await trio.to_thread.run_sync(
                    self._outside.resolve_database, options["host"], user, abandon_on_cancel=True
                )
                connection = await self._loop.run(_connect(options, addresses))
                yield connection
            except CrateError:
                raise
            except Exception as error:  # Whatever answers there may answer anything.
                raise RemoteFailed(f"{what}, server {server}: {str(error) or type(error).__name__}") from error
            finally:
                if connection is not None:
                    self._loop.start(_close(connection))


async def _connect(options: Mapping[str, str], addresses: list[str]) -> Any:
    """Everything is given, so that nothing is taken from the node's environment. A certificate has to be for the name."""
    mode = options.get("sslmode", "verify-full" if options.get("ssl") == "true" else "prefer")
    connection = await asyncpg.connect(
        host=options["host"] if mode == "verify-full" else addresses,
        port=int(options["port"]),
        database=options.get("dbname", options["user"]),
        user=options["user"],
        password=options.get("password", ""),
        ssl=ssl.create_default_context() if mode == "verify-full" else mode,
        timeout=limits.REMOTE_TIMEOUT_S,
        server_settings={"application_name": "cratepy", "timezone": "UTC"},
    )
    await connection.set_type_codec(
        "interval",
        schema="pg_catalog",
        format="tuple",
        encoder=tuple,
        decoder=lambda parts: [*parts[:2], parts[2] // 1000],
    )
    return connection


async def _close(connection: Any) -> None:
    """A query that was given up is cancelled on the other side first."""
    await asyncio.sleep(0)
    try:
        await asyncio.wait_for(connection.close(), limits.REMOTE_TIMEOUT_S)
    finally:
        connection.terminate()


def _parameter(value: Any, kind: DataType) -> Any:
    if value is None or not (kind.is_timestamp or kind.kind in ("date", "numeric")):
        return value
    if kind.kind == "numeric":
        return Decimal(value)
    moment = _EPOCH + datetime.timedelta(milliseconds=value)
    return moment.date() if kind == DATE else moment.replace(tzinfo=datetime.UTC if kind == TIMESTAMPTZ else None)


def _batch(rows: list[Any], scan: ExternalScan) -> pa.RecordBatch:
    arrays = []
    for column in scan.columns:
        errors: dict[int, CrateError] = {}
        values = [row[f"c{column.id}"] for row in rows]
        values = values if all_exact(values, column.type.kind) else list(map(_plain, values))
        arrays.append(column_of_raw_values(values, column.type, errors).cast(arrow_type(column.type)))
        if errors:
            raise ConversionError(f"Column {column.name} of foreign table {scan.table}: {errors[min(errors)].message}")
    return batch_of(arrow_schema(output_columns(scan)), arrays, len(rows))


def _plain(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return list(map(_plain, value))
    return bytea_text(value) if isinstance(value, bytes) else raw_value(value)


def _imported(name: str, own_name: str, precision: int | None, scale: int | None) -> DataType:
    """By PostgreSQL's or CrateDB's information_schema."""
    if name == "ARRAY" or name.endswith("_array"):
        element = _imported(own_name[1:] if name == "ARRAY" else name.removesuffix("_array"), "", None, None)
        return TEXT if element.named else JSON if element.element else array_of(element)
    if name in ("object", "geo_shape", "float_vector"):
        return array_of(REAL) if name == "float_vector" else object_of((), "ignored")
    if name == "numeric" and precision and 0 <= (scale or 0) <= precision <= DECIMAL128_DIGITS_MAX:
        return numeric(precision, scale or 0)
    known = TYPE_NAMES.get(name, TEXT)
    return known if known.kind in _IMPORTED else TEXT
