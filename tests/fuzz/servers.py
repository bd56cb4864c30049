"""Starts the servers that the fuzzer compares, connects to them, and stops them again."""

from __future__ import annotations

import contextlib
import glob
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cratepy.model.settings.session_settings import POSTGRES
from harness.postgres import postgres_server
from harness.processes import Cluster, tail
from tests.fuzz.databases import Database, open_ours, open_postgres

#: The kinds of clusters. The last two are the names of the modules that start their nodes.
ORDINARY: Final = "ordinary"
SMALL_BATCHES: Final = "small_batches"
SMALL_BLOCKS: Final = "small_blocks"
#: The repository of each cluster that the fuzzer starts.
REPOSITORY: Final = "cold"


@contextlib.contextmanager
def postgres_dsn() -> Iterator[str | None]:
    """Yield the address of a new PostgreSQL server, or None if Debian's package is not installed."""
    if not glob.glob("/usr/lib/postgresql/*/bin/initdb"):
        yield None
        return
    with postgres_server() as server:
        yield server.dsn


@dataclass(frozen=True)
class _Nodes:
    dsns: Sequence[str]
    logs: Sequence[Path] = ()


class Servers:
    """Clusters of ``nodes`` nodes, each started on first use, and the PostgreSQL server at ``postgres``, if any.

    The node at ``ours`` stands in for all clusters. The databases in PostgreSQL begin with ``name``.
    """

    def __init__(self, postgres: str | None, *, name: str, nodes: int, ours: str | None, compatibility: str) -> None:
        self._postgres, self._name, self._nodes, self._ours = postgres, name, nodes, ours
        self.compatibility = compatibility
        self.is_postgres = compatibility == POSTGRES
        self.has_repository = ours is None
        self._stack = contextlib.ExitStack()
        self._clusters: dict[tuple[str, int], _Nodes] = {}
        self._observers: list[Database] = []

    def connect(self, kind: str, *, name: str, schema: str, node: int = 0, size: int | None = None) -> Database:
        """Open a session in the cluster of this kind, and of this ``size`` if the run's will not do.

        The number of the ``node`` wraps around.
        """
        key = kind, size or self._nodes
        if key not in self._clusters:
            self._clusters[key] = _Nodes([self._ours]) if self._ours else self._start_cluster(*key)
            self._observers.append(self.connect(kind, name=kind, schema="sys", size=size))
        nodes = self._clusters[key]
        dsn = nodes.dsns[node % len(nodes.dsns)]
        return self.close_later(open_ours(dsn, nodes.logs, name=name, schema=schema, compatibility=self.compatibility))

    def connect_postgres(self, purpose: str) -> Database | None:
        """Open an empty database in PostgreSQL, or return None if there is no such server."""
        return self.close_later(open_postgres(self._postgres, f"{self._name}_{purpose}")) if self._postgres else None

    def make_directory(self) -> Path:
        """Return a new directory, which is removed when the servers are closed."""
        return Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="fuzz-")))

    def close_later(self, database: Database) -> Database:
        self.call_later(database.connection.close)
        return database

    def call_later(self, close: Callable[[], None]) -> None:
        """Call the function when the servers are closed."""
        self._stack.callback(close)

    def list_observers(self) -> Sequence[Database]:
        """Return a session for the system tables of each cluster that runs."""
        return self._observers

    def list_log_tails(self) -> list[str]:
        return [f"{kind} {log.name}: {tail(log)}" for (kind, _), nodes in self._clusters.items() for log in nodes.logs]

    def close(self) -> None:
        """Close the connections and stop the clusters. Later connections start new ones."""
        self._clusters.clear()
        self._observers.clear()
        self._stack.close()

    def _start_cluster(self, kind: str, size: int) -> _Nodes:
        cluster = Cluster(self.make_directory(), size=size, settings=(f"path.repo={self.make_directory()}",))
        for node in cluster.nodes:
            node.prefix = () if kind == ORDINARY else (sys.executable, "-m", f"tests.fuzz.{kind}")
        self._stack.enter_context(cluster)
        cluster.nodes[0].sql(f"CREATE REPOSITORY {REPOSITORY} TYPE fs WITH (location = 'cold')")
        cluster.nodes[0].sql("SET GLOBAL cluster.cold.cache_size = '64kb'")
        return _Nodes([node.dsn for node in cluster.nodes], [node.log for node in cluster.nodes])
