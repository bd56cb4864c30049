"""Loads the shop into one server, and times its statements there.

All servers get the same statements with the same values in the same order, so their answers can be compared. Times are
means, because an application also waits for the rare slow call.
"""

from __future__ import annotations

import asyncio
import enum
import itertools
import statistics
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import asyncpg

from benchmarks.series.ingest import cpu_seconds
from benchmarks.shop.statements import CHANGES, OTHER_READS, READS, REPORTS, TOTALS, WRITES, Statement, Values
from benchmarks.shop.tables import Shop

CONNECTIONS: Final = 8
CHANGES_PER_SECOND: Final = 60
#: While rows change, the reader pauses this long, so that its calls are spread over several refreshes.
_PAUSE_S: Final = 0.04
#: A server is at rest if it uses less than this share of a processor for a second. It has this long to get there.
_REST_SHARE: Final = 0.1
_REST_WAIT_S: Final = 1_800


class Phase(enum.StrEnum):
    """The measurements, in the order in which they are taken."""

    READS = "reads"
    OTHER_READS = "other reads"
    REPORTS = "reports"
    CROWD = f"reads on {CONNECTIONS} connections"
    WRITES = "writes"
    CHANGING = "reads while rows change"


@dataclass(frozen=True)
class Server:
    """A running server without tables."""

    dsn: str
    is_postgres: bool = False
    has_indexes: bool = True
    #: The processes that merge in the background after a load.
    pids: Sequence[int] = ()


@dataclass
class Outcome:
    """What one server took and answered."""

    load_s: float = 0.0
    megabytes: float = 0.0
    #: The mean milliseconds of each statement.
    times: dict[Phase, dict[str, float]] = field(default_factory=dict)
    #: The rows that each call of a statement returned, unless another client was writing.
    answers: dict[str, list[list[tuple[object, ...]]]] = field(default_factory=dict)

    def mean_ms(self, phase: Phase) -> float:
        return statistics.geometric_mean(self.times[phase].values())

    def list_differences(self, other: Outcome) -> list[str]:
        """Return the statements that both servers ran, and answered differently."""
        return [name for name, rows in self.answers.items() if other.answers.get(name, rows) != rows]


def measure(server: Server, shop: Shop, directory: Path, phases: Collection[Phase], calls: int) -> Outcome:
    """Load the shop from files in ``directory``, and time about ``calls`` executions of each small statement."""
    return asyncio.run(_Measurement(server, shop, calls).run(shop.write_files(directory), phases))


class _Measurement:
    def __init__(self, server: Server, shop: Shop, calls: int) -> None:
        self._server = server
        self._shop = shop
        self._calls = calls
        self._outcome = Outcome()
        self._clients: list[asyncpg.Connection] = []

    async def run(self, files: Mapping[str, Path], phases: Collection[Phase]) -> Outcome:
        self._clients = [await asyncpg.connect(self._server.dsn) for _ in range(CONNECTIONS)]
        try:
            await self._load(files)
            for phase in Phase:
                if phase in phases:
                    self._outcome.times[phase] = await self._time_phase(phase)
        finally:
            for client in self._clients:
                client.terminate()
        return self._outcome

    async def _load(self, files: Mapping[str, Path]) -> None:
        """Copy the rows and then create the indexes, as a restore does. The time includes the later merges."""
        client, is_postgres, started = self._clients[0], self._server.is_postgres, time.perf_counter()
        for sql in self._shop.define_tables(is_postgres=is_postgres):
            await client.execute(sql)
        for table, file in files.items():
            await client.copy_to_table(table, source=file, format="csv")
        for sql in self._shop.define_indexes(is_postgres=is_postgres) if self._server.has_indexes else ():
            await client.execute(sql)
        await client.execute("VACUUM ANALYZE" if is_postgres else "ANALYZE")
        self._outcome.load_s = await self._wait_for_rest() - started
        size = "pg_database_size(current_database())" if is_postgres else 'sum(size) FROM sys.shards WHERE "primary"'
        self._outcome.megabytes = int(await client.fetchval(f"SELECT {size}")) / 1e6

    async def _wait_for_rest(self) -> float:
        """Return the time since which the server has been at rest."""
        for _ in range(_REST_WAIT_S):
            since, used_s = time.perf_counter(), cpu_seconds(self._server.pids)
            await asyncio.sleep(1)
            if cpu_seconds(self._server.pids) - used_s < _REST_SHARE:
                return since
        raise RuntimeError("the server does not come to rest")

    async def _time_phase(self, phase: Phase) -> dict[str, float]:
        match phase:
            case Phase.READS:
                return await self._time_alone(READS, self._calls)
            case Phase.OTHER_READS:
                return await self._time_alone(OTHER_READS, self._calls // 4)
            case Phase.REPORTS:
                return await self._time_alone(REPORTS, self._calls // 10)
            case Phase.CROWD:
                return {name: await self._time_crowd(name, statement) for name, statement in READS.items()}
            case Phase.WRITES:
                times = await self._time_alone(WRITES, self._calls // 2)
                await self._time_alone({"the totals after the writes": TOTALS}, 1)
                return times
            case Phase.CHANGING:
                return await self._time_beside_changes()

    async def _time_alone(self, statements: Mapping[str, Statement], calls: int) -> dict[str, float]:
        """Time each statement after half as many calls that are not timed, and keep all answers."""
        times = {}
        for name, statement in statements.items():
            client, values = self._clients[0], Values(self._shop, name)
            results = [await self._call(client, statement, values) for _ in range(calls // 2 + calls)]
            times[name] = statistics.mean(elapsed_ms for elapsed_ms, _ in results[-calls:])
            self._outcome.answers[name] = [rows for _, rows in results]
        return times

    async def _time_crowd(self, name: str, statement: Statement) -> float:
        async def repeat(number: int) -> float:
            client, values = self._clients[number], Values(self._shop, f"{name} {number}")
            results = [await self._call(client, statement, values) for _ in range(1 + self._calls // CONNECTIONS)]
            self._outcome.answers[f"{name}, on connection {number}"] = [rows for _, rows in results]
            return statistics.mean(elapsed_ms for elapsed_ms, _ in results[1:])  # The first call prepares it.

        return statistics.mean(await asyncio.gather(*map(repeat, range(CONNECTIONS))))

    async def _time_beside_changes(self) -> dict[str, float]:
        times: dict[str, list[float]] = {name: [] for name in READS}
        values = Values(self._shop, "the reader")
        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(self._change_rows())
            for _ in range(self._calls // 5):
                for name, statement in READS.items():
                    await asyncio.sleep(_PAUSE_S)
                    elapsed_ms, _ = await self._call(self._clients[0], statement, values)
                    times[name].append(elapsed_ms)
            writer.cancel()
        return {name: statistics.mean(elapsed) for name, elapsed in times.items()}

    async def _change_rows(self) -> None:
        """Write at a steady rate until cancelled. This is another application, so the reader does not wait for it."""
        client = await asyncpg.connect(self._server.dsn, server_settings={"application_name": "back office"})
        self._clients.append(client)
        values, started = Values(self._shop, "the writer"), time.perf_counter()
        for count, statement in enumerate(itertools.cycle(CHANGES), 1):
            await self._call(client, statement, values)
            await asyncio.sleep(started + count / CHANGES_PER_SECOND - time.perf_counter())

    async def _call(
        self, client: asyncpg.Connection, statement: Statement, values: Values
    ) -> tuple[float, list[tuple[object, ...]]]:
        """Return the milliseconds and the rows of one execution."""
        sql = self._shop.spell(statement.sql, is_postgres=self._server.is_postgres)
        parameters = [statement.draw(values) for _ in range(statement.batch)]
        started = time.perf_counter()
        rows = await (
            client.fetch(sql, *parameters[0]) if statement.batch == 1 else client.executemany(sql, parameters)
        )
        elapsed_ms = (time.perf_counter() - started) * 1000
        if statement.then is not None:
            later_ms, rows = await self._call(client, statement.then, values)
            elapsed_ms += later_ms
        return elapsed_ms, [tuple(row) for row in rows or ()]
