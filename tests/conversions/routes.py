"""Sends values by every route to a node in this process, and reports what each one stores.

A route calls what the listener of its protocol calls, without a socket. The value at position ``k`` goes into the row
with that key. A route returns without an error: a value that it refuses has no row afterwards.
"""

from __future__ import annotations

import contextlib
import csv
import json
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
import trio

from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, InternalError
from cratepy.execution.multi_step import collect_rows
from cratepy.model.plan.parameter_columns import ParameterColumns
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.protocols.http.arrow_results import convert_column
from cratepy.protocols.postgres.binary import binary_encoder
from cratepy.runtime.clock import SystemClock
from cratepy.server.http.arguments import BulkArguments, argument_types, convert_arguments, get_target_types
from cratepy.server.postgres.portals import PreparedStatement, decode_parameters
from cratepy.server.statement_services import StatementServices
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.line_protocol.batches import decode_lines
from cratepy.types.arrow import to_arrow
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, TEXT, DataType
from cratepy.types.registry import type_oid
from tests.named_limits import limits

Rows = Sequence[tuple[int, Any]]


class Sending(NamedTuple):
    """Values of the type ``source``, with their keys, for the column ``v`` of a table."""

    session: Session
    folder: Path
    table: str
    source: DataType
    rows: Rows
    column: str = "v"


@contextlib.asynccontextmanager
async def open_session(folder: Path) -> AsyncIterator[Session]:
    """Run a node without listeners for clients, and give a session of its superuser."""
    clock = SystemClock()
    cluster = ClusterService(ClusterOptions(data_path=folder, transport_ports=(0,), is_single_node=True), clock=clock)
    services = StatementServices(
        cluster, path=folder / "nodes" / "0", spill_path=folder, clock=clock, memory_bytes=2048 * limits.MIB
    )
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(services.execution.run)
            await nursery.start(cluster.run)
            await cluster.wait_for(lambda state: state.version > 0, timeout_s=60)
            yield Session(services.for_sessions, user="crate", aborts_transactions=False)
            nursery.cancel_scope.cancel()
    finally:
        services.store.close()


async def run(session: Session, text: str) -> list[tuple[Any, ...]]:
    """Run a statement and return its rows."""
    return await collect_rows(await session.execute(await session.compile(text)))


async def _isolate(send: Callable[[Rows], Awaitable[Any]], rows: Rows) -> None:
    """Send rows by a route on which one bad value fails them all, and then each alone if that happens."""
    try:
        await send(rows)
    except InternalError:
        raise
    except CrateError:
        for row in rows if len(rows) > 1 else ():
            await _isolate(send, [row])


def _type_sql(data_type: DataType) -> str:
    return data_type.name if data_type.element is None else f"array({data_type.element.name})"


def _literal(value: Any, source: DataType) -> str:
    if source in (BIGINT, BOOLEAN) or (source == DOUBLE and math.isfinite(value)):
        return repr(value)
    if source.element is not None:
        items = ("NULL" if item is None else _literal(item, source.element) for item in value)
        return f"[{', '.join(items)}]::{_type_sql(source)}"
    quoted = "'" + cast_to_text(value, source).replace("'", "''") + "'"
    return quoted if source == TEXT else f"{quoted}::{_type_sql(source)}"


def _insert(to: Sending, values: str = "(?, ?)") -> str:
    # A statement that fails may have written some of its rows.
    return f"INSERT INTO {to.table} (k, {to.column}) VALUES {values} ON CONFLICT DO NOTHING"


def _build_batch(to: Sending) -> pa.RecordBatch:
    keys, values = zip(*to.rows, strict=True)
    column = convert_column(to_arrow(list(values), to.source), to.source)
    return pa.record_batch({"k": pa.array(keys, pa.int64()), "v": column})


async def _stage(to: Sending) -> str:
    """Store the values in a table of their own type, and return its name."""
    name = "staged_" + "".join(filter(str.isalnum, to.source.name))
    columns = f"k BIGINT PRIMARY KEY, v {_type_sql(to.source)}"
    await run(to.session, f"CREATE TABLE IF NOT EXISTS {name} ({columns}) CLUSTERED INTO 1 SHARDS")
    await to.session.execute_bulk(await to.session.compile(f"INSERT INTO {name} VALUES (?, ?)"), list(to.rows))
    if len(to.rows) > 1:
        await run(to.session, f"REFRESH TABLE {name}")
    return name


async def by_literals(to: Sending) -> None:
    async def send(rows: Rows) -> None:
        await run(to.session, _insert(to, ", ".join(f"({k}, {_literal(v, to.source)})" for k, v in rows)))

    await _isolate(send, to.rows)


async def by_query(to: Sending) -> None:
    """Cast a stored column."""

    async def send(rows: Rows) -> None:
        keys = f"= {rows[0][0]}" if len(rows) == 1 else f"BETWEEN {rows[0][0]} AND {rows[-1][0]}"
        query = f"SELECT k, v FROM {staged} WHERE k {keys}"
        await run(to.session, f"INSERT INTO {to.table} (k, v) ({query}) ON CONFLICT DO NOTHING")

    staged = await _stage(to)
    await _isolate(send, to.rows)


async def by_rewrite(to: Sending, column: str) -> None:
    """Create the table with a column of the values' own type, and change that to ``column``.

    Unlike the other routes, this raises the error of a refused value, and leaves the old values in the table.
    """
    columns = f"k BIGINT PRIMARY KEY, v {_type_sql(to.source)}"
    await run(to.session, f"CREATE TABLE {to.table} ({columns}) CLUSTERED INTO 1 SHARDS")
    await by_literals(to)
    await run(to.session, f"ALTER TABLE {to.table} ALTER COLUMN v TYPE {column} USING v::{column}")


async def by_http_arguments(to: Sending) -> None:
    for row in to.rows:
        with contextlib.suppress(CrateError):
            compiled = await to.session.compile(_insert(to), types := argument_types(row))
            await to.session.execute(compiled, convert_arguments(row, types, get_target_types(compiled, types)))


async def by_http_bulk(to: Sending, *, is_mixed: bool = False) -> None:
    async def send(rows: Rows) -> None:
        arguments = BulkArguments(rows)
        if is_mixed:  # Values of several JSON types suggest no SQL type.
            arguments.types = (arguments.types[0], None)
        compiled = await to.session.compile(_insert(to), arguments.types)
        await to.session.execute_bulk(compiled, arguments.convert(get_target_types(compiled, arguments.types)))

    await _isolate(send, to.rows)


async def by_parameters(to: Sending, *, is_binary: bool) -> None:
    """Bind the values by column, or one row by itself. A string has no declared type, and any other value has."""
    oid = 0 if to.source == TEXT and not is_binary else type_oid(to.source)
    statement = PreparedStatement("", _insert(to), (type_oid(BIGINT), oid), to.session.services.cluster.state)
    encode = binary_encoder(to.source) if is_binary else lambda value: cast_to_text(value, to.source).encode()
    formats = (0, int(is_binary))

    async def send(rows: Rows) -> None:
        compiled = await statement.prepare(to.session)
        columns = [b"%d" % key for key, _ in rows], [encode(value) for _, value in rows]
        if len(rows) == 1:
            values = decode_parameters(statement.get_decoders(formats), [column[0] for column in columns])
            await to.session.execute(compiled, values)
        else:
            decoded = [read(one) for read, one in zip(statement.make_column_decoders(formats), columns, strict=True)]
            await to.session.execute_bulk(compiled, ParameterColumns(decoded, len(rows)))

    await _isolate(send, to.rows)


async def _copy(to: Sending, path: Path) -> None:
    await run(to.session, f"COPY {to.table} FROM '{path}' RETURN SUMMARY")  # It does not fail if all rows do.


async def by_csv(to: Sending) -> None:
    with (path := to.folder / "rows.csv").open("w", newline="") as file:
        csv.writer(file, quoting=csv.QUOTE_NONNUMERIC, lineterminator="\n").writerows([("k", "v"), *to.rows])
    await _copy(to, path)


async def by_json(to: Sending) -> None:
    (path := to.folder / "rows.json").write_text("".join(json.dumps({"k": k, "v": v}) + "\n" for k, v in to.rows))
    await _copy(to, path)


async def by_parquet(to: Sending) -> None:
    pq.write_table(pa.table(_build_batch(to)), path := to.folder / "rows.parquet")
    await _copy(to, path)


async def by_arrow(to: Sending) -> Collection[int]:
    """Insert a batch, as the endpoints for Arrow streams and for all agents do. Return the refused positions."""
    compiled = await to.session.compile(f"INSERT INTO {to.table} (k, v) VALUES (?, ?)", is_ingest=True)
    return (await to.session.insert_batch(compiled, _build_batch(to))).errors


async def by_line_protocol(to: Sending) -> None:
    """Parse lines as the endpoint for InfluxDB's clients does, and insert their fields."""

    def spell(value: Any) -> str:
        if to.source == TEXT:
            return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
        return f"{value}i" if to.source == BIGINT else repr(value)

    body = "".join(f"m k={key}i,v={spell(value)}\n" for key, value in to.rows).encode()
    compiled = await to.session.compile(f"INSERT INTO {to.table} (k, v) VALUES (?, ?)", is_ingest=True)
    for batch in decode_lines(body, schema="doc", unit_ns=1, now_ns=0)[0]:
        await to.session.insert_batch(compiled, expand_rows(batch.rows).select(["k", "v"]))


async def by_object_key(to: Sending) -> None:
    """Send the values in bulk as the key ``v`` of the column ``o``."""
    rows = [(key, {"v": value}) for key, value in to.rows]
    await by_http_bulk(to._replace(rows=rows, column="o"))


def _is_json(source: DataType, value: Any) -> bool:
    if source.element is not None:
        return all(item is None or _is_json(source.element, item) for item in value)
    return source in (TEXT, BIGINT, BOOLEAN) or (source == DOUBLE and Decimal(value).is_finite())


class Route(NamedTuple):
    send: Callable[[Sending], Awaitable[Any]]
    #: Says whether the route has a way to write a value of a type.
    carries: Callable[[DataType, Any], bool] = lambda _source, _value: True


ROUTES = {
    "literals": Route(by_literals),
    "query": Route(by_query),
    "HTTP arguments": Route(by_http_arguments, _is_json),
    "HTTP bulk": Route(by_http_bulk, _is_json),
    "mixed HTTP bulk": Route(partial(by_http_bulk, is_mixed=True), _is_json),
    "object keys": Route(by_object_key, _is_json),
    "text parameters": Route(partial(by_parameters, is_binary=False)),
    "binary parameters": Route(partial(by_parameters, is_binary=True)),
    "CSV": Route(by_csv, lambda source, _value: source == TEXT),
    "JSON": Route(by_json, _is_json),
    "Parquet": Route(by_parquet),
    "Arrow": Route(by_arrow),
    "line protocol": Route(by_line_protocol, lambda source, _value: source in (TEXT, BIGINT, DOUBLE, BOOLEAN)),
}
