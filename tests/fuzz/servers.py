"""Starts the servers that the fuzzer compares, and stops them again."""

from __future__ import annotations

import contextlib
import glob
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cratepy.model.settings.session_settings import CRATEDB
from harness.postgres import postgres_server
from harness.processes import Cluster
from tests.fuzz.checking import Checker
from tests.fuzz.databases import SHARDS, open_duckdb, open_ours, open_postgres


@contextlib.contextmanager
def postgres_dsn() -> Iterator[str | None]:
    """Yield the address of a new PostgreSQL server, or None if Debian's package is not installed."""
    if not glob.glob("/usr/lib/postgresql/*/bin/initdb"):
        yield None
        return
    with postgres_server() as server:
        yield server.dsn


@contextlib.contextmanager
def open_checker(
    postgres: str | None, *, name: str, nodes: int = 1, ours: str | None = None, compatibility: str = CRATEDB
) -> Iterator[Checker]:
    """Yield a checker over an ordinary cluster and one with small batches, or over the node at ``ours`` alone.

    ``name`` is the database to create in PostgreSQL.
    """
    with contextlib.ExitStack() as stack:
        dsn, logs = (ours, []) if ours else stack.enter_context(_start_cluster(nodes, prefix=()))
        databases = [open_ours(dsn, shards, logs, compatibility=compatibility) for shards in SHARDS]
        if ours is None:
            prefix = (sys.executable, "-m", "tests.fuzz.small_batches")
            dsn, logs = stack.enter_context(_start_cluster(nodes, prefix=prefix))
            databases.append(open_ours(dsn, max(SHARDS), logs, compatibility=compatibility))
            databases[-1].name += " and small batches"
        checker = Checker(databases, open_postgres(postgres, name) if postgres else None, open_duckdb())
        for database in checker.databases:
            stack.callback(database.connection.close)
        yield checker


@contextlib.contextmanager
def _start_cluster(nodes: int, *, prefix: tuple[str, ...]) -> Iterator[tuple[str, list[Path]]]:
    """Start a cluster, and yield the address of its first node and the logs of all nodes."""
    with tempfile.TemporaryDirectory(prefix="fuzz-") as directory:
        cluster = Cluster(Path(directory), size=nodes)
        for node in cluster.nodes:
            node.prefix = prefix
        with cluster:
            yield f"host=127.0.0.1 port={cluster.nodes[0].psql_port} user=crate", [node.log for node in cluster.nodes]
