"""Runs Debian's PostGIS as a peer, with GiST indexes and prepared statements.

Each point is stored as a geometry for polygons, and as a geography for distances, so that no query casts a column.
"""

from __future__ import annotations

import contextlib
import glob
import statistics
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

import psycopg

from benchmarks.common import Claim
from benchmarks.search.versions import TURNS_MAX, Query, Server
from benchmarks.series.servers import WrongData
from harness.postgres import postgres_server

#: A request alone costs a node in Python several times what a whole search costs PostGIS.
_AIM: Final = 10
_SETUP: Final = (
    "CREATE EXTENSION postgis",
    # Workers would be missing from the measured process. They and the compiler only add processor time here.
    "SET max_parallel_workers_per_gather = 0",
    "SET jit = off",
    """CREATE TABLE shops (id int PRIMARY KEY, kind int, p geometry(Point),
    sphere geography(Point) GENERATED ALWAYS AS (p::geography) STORED)""",
    "CREATE TABLE zones (id int PRIMARY KEY, g geometry(Polygon))",
)


class Postgis:
    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection = connection

    def compare(self, ours: Server, query: Query, sql: str, *, budget_s: float) -> Claim:
        """Ask both in turns, and return the median times after the first. Raises WrongData if the answers differ."""
        spent: list[tuple[float, float]] = []
        for turn in range(TURNS_MAX):
            began, arguments = (ours.clock(), self._read_clock()), query.arguments(turn)
            found = ours.sql(query.sql, arguments)
            our_seconds = ours.clock() - began[0]
            wanted = list(map(list, self._connection.execute(sql, arguments, prepare=True)))
            spent.append((our_seconds, self._read_clock() - began[1]))
            if not query.check(found, wanted):
                raise WrongData(f"{query.title}, turn {turn}: {found!s:.500}, but PostGIS answers {wanted!s:.500}")
            if sum(map(sum, spent[1:])) > budget_s:
                break
        our_ms, their_ms = (1000 * statistics.median(times) for times in zip(*spent[1:], strict=True))
        return Claim(query.title, our_ms, their_ms, "CPU ms", "PostGIS", _AIM, True)

    def _read_clock(self) -> float:
        # This is the id that Linux gives the clock of a process's processor time.
        return time.clock_gettime(~self._connection.info.backend_pid << 3 | 2)


@contextlib.contextmanager
def start_postgis(
    *, shops: Sequence[tuple[int, int, list[float]]], zones: Sequence[tuple[int, str]]
) -> Iterator[Postgis | None]:
    """Yield a server with these rows, or None if PostGIS is not installed."""
    if not glob.glob("/usr/share/postgresql/*/extension/postgis.control"):
        print("  PostGIS is left out: apt-get install --no-install-recommends postgresql-15-postgis-3")
        yield None
        return
    with postgres_server() as server, psycopg.connect(server.dsn, autocommit=True) as connection:
        for statement in _SETUP:
            connection.execute(statement)
        points = ((number, kind, f"POINT ({x} {y})") for number, kind, (x, y) in shops)
        for table, rows in (("shops", points), ("zones", zones)):
            with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        for table, column in (("shops", "p"), ("shops", "sphere"), ("zones", "g")):
            connection.execute(f"CREATE INDEX ON {table} USING gist ({column})")
        connection.execute("VACUUM ANALYZE shops, zones")
        yield Postgis(connection)
