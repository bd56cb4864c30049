"""Runs Debian's PostgreSQL as a peer, with prepared statements: its full-text search with GIN, and PostGIS with GiST.

No query has to convert a column. A text is stored with its tsvector, and a point both as a geometry for polygons and as
a geography for distances.
"""

from __future__ import annotations

import contextlib
import glob
import statistics
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import psycopg

from benchmarks.common import Claim
from benchmarks.search.versions import TURNS_MAX, Query, Server, Versions
from benchmarks.series.servers import WrongData
from harness.postgres import is_postgres_installed, postgres_server

#: A request alone costs a node in Python several times what a whole search costs PostgreSQL.
_AIM: Final = 10
_TEXT_TABLES: Final = """
    CREATE TABLE texts (id int PRIMARY KEY, name text, body text, shop int, cents int, tag text,
        words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED)"""
_PLACE_TABLES: Final = """
    CREATE EXTENSION postgis;
    CREATE TABLE shops (id int PRIMARY KEY, kind int, p geometry(Point),
        sphere geography(Point) GENERATED ALWAYS AS (p::geography) STORED);
    CREATE TABLE zones (id int PRIMARY KEY, g geometry(Polygon))"""


class Peer:
    def __init__(self, name: str, connection: psycopg.Connection[Any]) -> None:
        self._name, self._connection = name, connection

    def ask(self, versions: Versions, part: str, pairs: Iterable[tuple[Query, str]]) -> Iterator[Claim]:
        """Yield a claim for each chosen query, which comes with its form for PostgreSQL."""
        for query, sql in pairs:
            titled = replace(query, title=f"{part} beside {self._name}: {query.title}")
            if versions.options.only in titled.title:
                yield self._compare(versions.ours, titled, sql, budget_s=versions.options.budget_s / 2)

    def _compare(self, ours: Server, query: Query, sql: str, *, budget_s: float) -> Claim:
        """Ask both in turns, and return the median times after the first. Raises WrongData if the answers differ."""
        spent: list[tuple[float, float]] = []
        for turn in range(TURNS_MAX):
            began, arguments = (ours.clock(), self._read_clock()), query.arguments(turn)
            found = ours.sql(query.sql, arguments)
            our_seconds = ours.clock() - began[0]
            wanted = list(map(list, self._connection.execute(sql, arguments, prepare=True)))
            spent.append((our_seconds, self._read_clock() - began[1]))
            if not query.check(found, wanted):
                raise WrongData(f"{query.title}, turn {turn}: {found!s:.500}, but the peer answers {wanted!s:.500}")
            if sum(map(sum, spent[1:])) > budget_s:
                break
        our_ms, their_ms = (1000 * statistics.median(times) for times in zip(*spent[1:], strict=True))
        return Claim(query.title, our_ms, their_ms, "CPU ms", self._name, _AIM, True)

    def _read_clock(self) -> float:
        # This is the id that Linux gives the clock of a process's processor time.
        return time.clock_gettime(~self._connection.info.backend_pid << 3 | 2)


def start_text_search(articles: Iterable[Sequence[Any]]) -> contextlib.AbstractContextManager[Peer | None]:
    """Return a server with these rows, or None if PostgreSQL is not installed."""
    if not is_postgres_installed():
        print("  PostgreSQL is left out: apt-get install --no-install-recommends postgresql")
        return contextlib.nullcontext()
    return _start_peer("PostgreSQL", _TEXT_TABLES, {"texts": articles}, ["texts USING gin (words)", "texts (shop)"])


def start_postgis(
    *, shops: Sequence[tuple[int, int, list[float]]], zones: Sequence[tuple[int, str]]
) -> contextlib.AbstractContextManager[Peer | None]:
    """Return a server with these rows, or None if PostGIS is not installed."""
    if not glob.glob("/usr/share/postgresql/*/extension/postgis.control"):
        print("  PostGIS is left out: apt-get install --no-install-recommends postgresql-15-postgis-3")
        return contextlib.nullcontext()
    points = ((number, kind, f"POINT ({x} {y})") for number, kind, (x, y) in shops)
    indexes = ["shops USING gist (p)", "shops USING gist (sphere)", "zones USING gist (g)"]
    return _start_peer("PostGIS", _PLACE_TABLES, {"shops": points, "zones": zones}, indexes)


@contextlib.contextmanager
def _start_peer(
    name: str, definitions: str, tables: Mapping[str, Iterable[Sequence[Any]]], indexes: Sequence[str]
) -> Iterator[Peer]:
    with postgres_server() as server, psycopg.connect(server.dsn, autocommit=True) as connection:
        # Workers would be missing from the measured process. They and the compiler only add processor time here.
        connection.execute("SET max_parallel_workers_per_gather = 0; SET jit = off")
        connection.execute(definitions)
        for table, rows in tables.items():
            with connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        for index in indexes:
            connection.execute(f"CREATE INDEX ON {index}")
        connection.execute(f"VACUUM ANALYZE {', '.join(tables)}")
        yield Peer(name, connection)
