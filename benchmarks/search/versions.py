"""Runs this version beside the earlier one, sends both the same work in turns, and compares answers and times."""

from __future__ import annotations

import contextlib
import itertools
import math
import operator
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import orjson

from benchmarks.common import Claim
from benchmarks.search.options import Options
from benchmarks.series.servers import WrongData
from benchmarks.size.asking import Session
from harness.installs import InstalledCluster
from harness.processes import Cluster, checked_out
from harness.processor_time import make_node_clock, wait_until_idle

#: Release 0.5.0.
EARLIER: Final = os.environ.get("BENCH_COMMIT", "b03299c8")
#: The aim for work that should cost what it did.
UNCHANGED: Final = 1.05
#: A query's turns are numbered from 0 up to this.
TURNS_MAX: Final = 200
#: These turns load code and fill caches.
_WARM_UP_TURNS: Final = 4
_TIMED_TURNS_MIN: Final = 2
_REQUEST_ROWS: Final = 2_000

Rows = list[list[Any]]


def have_same_rows(ours: Rows, earlier: Rows) -> bool:
    """Return True if the answers differ at most in their order."""
    return sorted(map(repr, ours)) == sorted(map(repr, earlier))


@dataclass(frozen=True)
class Query:
    title: str
    sql: str
    #: Returns the parameters for a turn. They differ from turn to turn, so that no cache has the answer.
    arguments: Callable[[int], Sequence[Any]]
    #: The most processor time that it should take, as a multiple of the earlier version's.
    aim: float = UNCHANGED
    #: Returns True if our answer is right, given the earlier version's.
    check: Callable[[Rows, Rows], bool] = operator.eq


class Server:
    """One node of one version."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        (self.node,) = cluster.nodes
        self.session = Session(self.node.url, ())
        #: Returns the processor seconds of the node.
        self.clock = make_node_clock(self.node)

    def sql(self, statement: str, args: Sequence[Any] = ()) -> Rows:
        return self._post({"stmt": statement, "args": args})["rows"]

    def bulk(self, statement: str, rows: Sequence[Sequence[Any]]) -> None:
        """Run a statement that writes one row for each of ``rows``."""
        if any(result["rowcount"] != 1 for result in self._post({"stmt": statement, "bulk_args": rows})["results"]):
            raise WrongData(f"{statement} has not written every row")

    def restart(self) -> None:
        self.session.close()
        self._cluster.stop()
        self._cluster.start()
        self.node.wait_for_copies(120)
        self.clock = make_node_clock(self.node)

    def _post(self, body: dict[str, Any]) -> Any:
        return orjson.loads(self.session.send("/_sql", orjson.dumps(body, option=orjson.OPT_SERIALIZE_NUMPY)))


class Versions:
    """The two servers. Methods raise WrongData if one refuses a statement, or if their answers disagree."""

    def __init__(self, options: Options, *, ours: Server, earlier: Server) -> None:
        self.options, self.ours, self.earlier = options, ours, earlier
        self.both = (ours, earlier)

    def sql(self, statement: str) -> None:
        for server in self.both:
            server.sql(statement)

    def create(self, table: str, columns: str, *, shards: int = 1) -> None:
        self.sql(f"CREATE TABLE {table} ({columns}) CLUSTERED INTO {shards} SHARDS WITH (number_of_replicas = 0)")

    def load(
        self,
        title: str,
        table: str,
        rows: Iterable[Sequence[Any]],
        *,
        aim: float = UNCHANGED,
        is_merged: bool = False,
        budget_s: float = math.inf,
    ) -> Claim:
        """Insert rows until they end or the budget is spent, and return the cost of making a thousand searchable."""
        began, count, unsent = self.read_idle_clocks(), 0, iter(rows)
        while batch := list(itertools.islice(unsent, _REQUEST_ROWS)):
            for server in self.both:
                server.bulk(f"INSERT INTO {table} VALUES ({', '.join('?' * len(batch[0]))})", batch)
            count += len(batch)
            if self._count_seconds() - sum(began) > budget_s:
                break
        for server in self.both:
            server.node.sql(f"REFRESH TABLE {table}", timeout_s=3_600)
            if is_merged:
                server.node.sql(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)", timeout_s=3_600)
            server.session.close()  # The server may have closed the idle connection. The next request opens another.
        return self.claim_since(began, f"{title}, 1,000 rows", count=count / 1000, aim=aim)

    def ask(
        self, part: str, queries: Iterable[Query], *, update: Callable[[Server, int], None] | None = None
    ) -> Iterator[Claim]:
        """Yield a claim for each chosen query. ``update`` changes rows before each turn, and is not timed."""
        for query in queries:
            title = f"{part}{' during updates' if update else ''}: {query.title}"
            if self.options.only in title:
                yield self.time(
                    title,
                    lambda server, turn, query=query: server.sql(query.sql, query.arguments(turn)),
                    aim=query.aim,
                    check=query.check,
                    prepare=update,
                )

    def time(
        self,
        title: str,
        work: Callable[[Server, int], Rows],
        *,
        aim: float = UNCHANGED,
        check: Callable[[Rows, Rows], bool] = operator.eq,
        prepare: Callable[[Server, int], None] | None = None,
    ) -> Claim:
        """Repeat work on both servers until the budget is spent, and return the mean processor time of a turn."""
        spent: dict[Server, list[float]] = {server: [] for server in self.both}
        until, has_rows, untimed = self._count_seconds() + self.options.budget_s, False, 1
        for turn in range(TURNS_MAX):
            answers = {}
            for server in self.both[:: 1 if turn % 2 else -1]:
                if prepare is not None:
                    prepare(server, turn)
                began = server.clock()
                answers[server] = work(server, turn)
                spent[server].append(server.clock() - began)
            ours, earlier = answers[self.ours], answers[self.earlier]
            if not check(ours, earlier):
                raise WrongData(f"{title}, turn {turn}: {ours!s:.500}, but {EARLIER} answers {earlier!s:.500}")
            has_rows |= bool(ours)
            untimed = min(_WARM_UP_TURNS, turn + 1 - _TIMED_TURNS_MIN)
            if untimed > 0 and has_rows and self._count_seconds() > until:
                break
        if not has_rows:
            raise WrongData(f"{title} never finds a row")
        return _make_claim(title, [sum(times[untimed:]) / len(times[untimed:]) for times in spent.values()], aim)

    def read_idle_clocks(self) -> list[float]:
        """Return the processor seconds of each server, once its work in the background has ended."""
        for server in self.both:
            wait_until_idle(server.clock)
        return [server.clock() for server in self.both]

    def claim_since(self, began: Sequence[float], title: str, *, count: float, aim: float = UNCHANGED) -> Claim:
        """Return the cost of one of ``count`` pieces of work since a call of :meth:`read_idle_clocks`."""
        ended = self.read_idle_clocks()
        return _make_claim(title, [(end - start) / count for start, end in zip(began, ended, strict=True)], aim)

    def _count_seconds(self) -> float:
        return sum(server.clock() for server in self.both)


@contextlib.contextmanager
def start_versions(options: Options) -> Iterator[Versions]:
    with _start_server(None, options) as ours, _start_server(EARLIER, options) as earlier:
        yield Versions(options, ours=ours, earlier=earlier)


@contextlib.contextmanager
def _start_server(commit: str | None, options: Options) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="bench-") as temporary:
        directory = Path(temporary)
        if options.is_installed:
            cluster: Cluster = InstalledCluster(directory, size=1, commit=commit)
        else:
            cluster = Cluster(directory, size=1)
            if commit is not None:
                cluster.nodes[0].prefix = checked_out(commit, directory / "source")
        with cluster:
            server = Server(cluster)
            with contextlib.closing(server.session):
                yield server
            cluster.discard()


def _make_claim(title: str, seconds: Sequence[float], aim: float) -> Claim:
    return Claim(title, 1000 * seconds[0], 1000 * seconds[1], "CPU ms", EARLIER, aim, True)
