"""Writes metrics with INSERT, as single rows and with ``executemany``, in several equivalent ways."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import asyncpg
import orjson

from benchmarks.machine_data.servers import Cost
from benchmarks.machine_data.workload import FIELDS, METRICS, metric_rows
from benchmarks.requests import clients
from benchmarks.requests.clients import PASSWORD, SUPERUSER, TIMEOUT_S, USER, Route, Statement
from benchmarks.series.servers import WrongData
from harness.answers import same
from harness.processes import Node

_BATCH_ROWS: Final = 1000


@dataclass(frozen=True)
class Spelling:
    """A way of writing and sending an INSERT. The expressions have a ``{}`` for a parameter or a literal."""

    name: str
    route: Route = Route.HTTP
    has_parameters: bool = True
    user: str = SUPERUSER
    setup: tuple[str, ...] = ()
    #: The time is sent as milliseconds, or else as a timestamp.
    has_milliseconds: bool = False
    time: str = "{}"
    tags: str = "{}"
    field: str = "{}"
    suffix: str = ""
    is_batched: bool = False

    def write(self, values: Sequence[str]) -> str:
        time, tags, *fields = values
        row = ", ".join([self.time.format(time), self.tags.format(tags), *map(self.field.format, fields)])
        return f"INSERT INTO written (ts, tags, {', '.join(FIELDS)}) VALUES ({row}){self.suffix}"


def _vary(base: Spelling) -> tuple[Spelling, ...]:
    return (
        replace(base, name="casts", time="{}::timestamptz", field="CAST({} AS double precision)"),
        replace(base, name="ON CONFLICT DO NOTHING", suffix=" ON CONFLICT DO NOTHING"),
        replace(base, name="a time zone", setup=("SET TIME ZONE 'Europe/Berlin'",)),
        replace(base, name="compatibility = postgres", setup=("SET compatibility = 'postgres'",)),
        replace(base, name="an ordinary user", user=USER),
    )


SINGLE_ROWS: Final = Spelling("parameters over HTTP", has_milliseconds=True)
SINGLE_ROW_SPELLINGS: Final = (
    SINGLE_ROWS,
    Spelling("times as text"),
    Spelling("literals over HTTP", has_parameters=False),
    Spelling("literals, simple protocol", Route.SIMPLE, has_parameters=False),
    Spelling("parameters, unnamed statement", Route.UNNAMED),
    Spelling("parameters with declared types", Route.TYPED),
    Spelling("parameters, prepared", Route.PREPARED),
    Spelling("$2::text::object", Route.PREPARED, tags="{}::text::object"),
    *_vary(SINGLE_ROWS),
)
BATCHES: Final = Spelling("plain parameters", is_batched=True)
CAST_BATCHES: Final = replace(BATCHES, name="$2::text::object", tags="{}::text::object")
BATCH_SPELLINGS: Final = (
    BATCHES,
    CAST_BATCHES,
    replace(BATCHES, name="$2::object", tags="{}::object"),
    replace(BATCHES, name="$2::jsonb", tags="{}::jsonb"),
    replace(BATCHES, name="$1::bigint", has_milliseconds=True, time="{}::bigint"),
    replace(BATCHES, name="to_timestamp", has_milliseconds=True, time="to_timestamp({}::bigint / 1000.0)"),
    *_vary(BATCHES),
)
_PARAMETERS: Final = [f"${number + 1}" for number in range(2 + len(FIELDS))]


def measure(node: Node, spelling: Spelling, *, rows: int) -> Cost:
    """Write rows into a new table, and return the cost of one, which includes making it visible. Raises WrongData.

    Single rows are sent on 16 connections, and batches of 1,000 on four.
    """
    node.sql("DROP TABLE IF EXISTS written")
    node.sql(METRICS.create.format("written"))
    refresh = partial(node.sql, "REFRESH TABLE written", timeout_s=TIMEOUT_S)
    connections, first = (4, _BATCH_ROWS) if spelling.is_batched else (16, 4)
    written, prepare = metric_rows(0, first + rows), _prepare_batches if spelling.is_batched else _prepare_single_rows
    with contextlib.ExitStack() as stack:
        prepare(stack, node, spelling, written[:first])()  # This creates the partition and loads the code.
        refresh()
        senders = [prepare(stack, node, spelling, written[first + turn :: connections]) for turn in range(connections)]
        cost = clients.measure([node.list_processes()[0].pid], senders, refresh)
    totals = f"SELECT count(tags['os']), max(ts), sum({FIELDS[-1]}) FROM written"
    wanted = [len(written), written[-1][0], sum(row[-1] for row in written)]
    if not same(found := node.sql(totals)["rows"][0], wanted):
        raise WrongData(f"{spelling.name}: the totals are {found} instead of {wanted}")
    node.sql("DROP TABLE written")
    return cost


def _prepare_single_rows(
    stack: contextlib.ExitStack, node: Node, spelling: Spelling, rows: list[list[Any]]
) -> Callable[[], int]:
    session = clients.connect(node, spelling.route, user=spelling.user, setup=spelling.setup)
    stack.callback(session.close)
    values = [[_convert_time(spelling, time), *others] for time, *others in rows]
    if spelling.has_parameters:
        statements = list(map(Statement, itertools.repeat(spelling.write(_PARAMETERS)), values))
    else:
        literals = ([f"'{time}'", f"'{orjson.dumps(tags).decode()}'", *map(str, rest)] for time, tags, *rest in values)
        statements = [Statement(spelling.write(own)) for own in literals]
    return lambda: len(list(map(session.ask, statements)))


def _prepare_batches(
    stack: contextlib.ExitStack, node: Node, spelling: Spelling, rows: list[list[Any]]
) -> Callable[[], int]:
    values = [[_convert_time(spelling, time), orjson.dumps(tags).decode(), *fields] for time, tags, *fields in rows]

    async def send() -> int:
        session = await asyncpg.connect(node.dsn, user=spelling.user, password=PASSWORD)
        for text in spelling.setup:
            await session.execute(text)
        for first in range(0, len(values), _BATCH_ROWS):
            await session.executemany(spelling.write(_PARAMETERS), values[first : first + _BATCH_ROWS])
        await session.close()
        return len(values)

    return lambda: asyncio.run(send())


def _convert_time(spelling: Spelling, time_ms: int) -> int | datetime.datetime:
    return time_ms if spelling.has_milliseconds else datetime.datetime.fromtimestamp(time_ms / 1000, datetime.UTC)
