"""Runs the same statements on cratepy and PostgreSQL in alternating turns, and measures their processor time.

With short turns, other load on the machine affects both sides of a ratio alike. Processor time excludes that load
entirely.
"""

from __future__ import annotations

import contextlib
import os
import statistics
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import psutil
import psycopg
from psycopg.pq import ExecStatus

from benchmarks.common import PGBENCH_SECONDS, Claim, cratepy_node, pgbench
from harness.postgres import Postgres, postgres_server

TURNS: Final = 3
TURN_SECONDS: Final = max(1, round(PGBENCH_SECONDS / TURNS))


@dataclass(frozen=True)
class Server:
    """One of the two servers, accessed over the PostgreSQL protocol."""

    name: str
    port: int
    user: str
    database: str
    process: psutil.Process

    @property
    def is_ours(self) -> bool:
        return self.name == "cratepy"

    def connect(self) -> psycopg.Connection:
        return psycopg.connect(
            host="127.0.0.1", port=self.port, user=self.user, dbname=self.database, autocommit=True, prepare_threshold=0
        )

    def create_table(self, name: str, columns: str) -> None:
        shards = " CLUSTERED INTO 4 SHARDS WITH (number_of_replicas = 0)" if self.is_ours else ""
        with self.connect() as connection:
            connection.execute(f"CREATE TABLE {name} ({columns}){shards}".encode())

    def settle(self, table: str) -> None:
        """Bring the table to its steady state after a load: REFRESH for cratepy, VACUUM ANALYZE for PostgreSQL."""
        with self.connect() as connection:
            connection.execute((f"REFRESH TABLE {table}" if self.is_ours else f"VACUUM ANALYZE {table}").encode())

    def value(self, query: str) -> object:
        """Return the single value that the query yields."""
        with self.connect() as connection:
            row = connection.execute(query.encode()).fetchone()
        assert row is not None
        return row[0]

    def cpu_seconds(self) -> float:
        """Return the processor time of all the server's processes so far, including those that have exited."""
        while True:
            processes = [self.process, *self.process.children(recursive=True)]
            # Retry if a backend exits meanwhile; its time is then counted in its parent.
            with contextlib.suppress(psutil.NoSuchProcess):
                return sum(sum(process.cpu_times()[:4]) for process in processes)


@contextlib.contextmanager
def both_servers() -> Iterator[tuple[Server, Server]]:
    """Run an empty cratepy node and an empty PostgreSQL server."""
    with cratepy_node() as node, postgres_server() as postgres:
        assert node.process is not None
        ours = Server("cratepy", node.psql_port, "crate", "doc", psutil.Process(node.process.pid))
        yield ours, describe_postgres(postgres)


def describe_postgres(postgres: Postgres) -> Server:
    with psycopg.connect(postgres.dsn) as connection:
        postmaster = psutil.Process(connection.info.backend_pid).parent()
    assert postmaster is not None
    return Server("PostgreSQL", postgres.port, "postgres", "postgres", postmaster)


def check_same(servers: Iterable[Server], query: str) -> None:
    """Raise RuntimeError unless the query gives the same value on all servers.

    A ratio is meaningful only if both did the same work.
    """
    found = {server.name: server.value(query) for server in servers}
    if len(set(found.values())) != 1:
        raise RuntimeError(f"the two sides have not done the same: {query}: {found}")


@dataclass(frozen=True)
class Turn:
    """The result of one turn on one server: the measurement, and the number of statements or rows that share its
    processor time.
    """

    figure: float
    count: int
    #: The processor time, if the turn measured it itself to exclude setup such as connecting.
    cpu_seconds: float | None = None


def compare(
    name: str,
    servers: tuple[Server, Server],
    measure: Callable[[Server], Turn],
    *,
    unit: str,
    aim: float,
    is_upper_bound: bool,
) -> Claim:
    """Measure both servers for several turns, and return the turn with the median ratio."""
    claims = []
    for _ in range(TURNS):
        turns, cpu = [], []
        for server in servers:
            before = server.cpu_seconds()
            turn = measure(server)
            turns.append(turn)
            seconds = server.cpu_seconds() - before if turn.cpu_seconds is None else turn.cpu_seconds
            cpu.append(seconds / turn.count * 1e6)
        claim = Claim(name, turns[0].figure, turns[1].figure, unit, servers[1].name, aim, is_upper_bound)
        claims.append(replace(claim, cpu_us=(cpu[0], cpu[1])))
    return sorted(claims, key=lambda claim: claim.ratio)[TURNS // 2]


def pgbench_turn(server: Server, script: str, *, clients: int, mode: str = "prepared") -> Turn:
    """Run one turn of pgbench. The measurement is the median latency in µs for one client, and the throughput for
    several.
    """
    result = pgbench(
        server.port,
        script,
        user=server.user,
        database=server.database,
        clients=clients,
        mode=mode,
        seconds=TURN_SECONDS,
    )
    return Turn(result.p50_us if clients == 1 else result.per_second, result.statements)


class Prepared:
    """A prepared statement that is executed directly through libpq, to keep the client's overhead small."""

    def __init__(self, connection: psycopg.Connection, text: str) -> None:
        self._connection = connection.pgconn
        self._name = f"prepared_{id(self)}".encode()
        result = self._connection.prepare(self._name, text.encode())
        assert result.status == ExecStatus.COMMAND_OK, result.error_message

    def rows(self, *parameters: bytes) -> int:
        """Execute the statement, and return the number of rows returned or written."""
        result = self._connection.exec_prepared(self._name, parameters)
        if result.status not in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK):
            raise RuntimeError(result.error_message.decode())
        return result.ntuples or result.command_tuples or 0


def median_turn(server: Server, text: str, parameters: Sequence[tuple[bytes, ...]], *, rows: int) -> Turn:
    """Run one turn that measures a statement's median latency in µs.

    Every set of parameters must return ``rows`` rows.
    """
    times = []
    with server.connect() as connection:
        statement = Prepared(connection, text)
        ends = time.perf_counter() + TURN_SECONDS
        while time.perf_counter() < ends:
            for one in parameters:
                started = time.perf_counter_ns()
                found = statement.rows(*one)
                times.append((time.perf_counter_ns() - started) / 1000)
                if found != rows:
                    raise RuntimeError(f"{server.name}: {found} rows instead of {rows}: {text}")
    return Turn(statistics.median(times), len(times))


class WaitingTime:
    """Measures how long threads were runnable while the kernel ran others (the second field of their schedstat)."""

    def __init__(self, thread_ids: Iterable[int]) -> None:
        self._files = [os.open(f"/proc/{thread_id}/schedstat", os.O_RDONLY) for thread_id in thread_ids]

    def microseconds(self) -> float:
        """Return the total waiting time so far."""
        return sum(int(os.pread(file, 100, 0).split()[1]) for file in self._files) / 1000

    def close(self) -> None:
        for file in self._files:
            os.close(file)
