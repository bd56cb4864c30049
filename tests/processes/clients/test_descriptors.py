"""Tests that a node short of file descriptors refuses new clients, serves existing ones, and recovers when some are
free.
"""

from __future__ import annotations

import contextlib
import os
import resource
import socket

import psycopg
import pytest

from harness.processes import Cluster, polls

#: The descriptors allowed beyond those of an idle node, for this test's clients and shards.
MORE = 120


def _status(client: socket.socket) -> int:
    client.sendall(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
    return int(client.recv(4096).split(b" ")[1])


def test_clients_do_not_use_up_the_descriptors_that_storage_needs(tmp_path_factory: pytest.TempPathFactory) -> None:
    with Cluster(tmp_path_factory.mktemp("descriptors"), size=1) as cluster, contextlib.ExitStack() as clients:
        node = cluster.nodes[0]
        assert node.process is not None
        process = node.process.pid
        node.sql("CREATE TABLE t (a INTEGER PRIMARY KEY) CLUSTERED INTO 2 SHARDS")
        dsn = f"host={node.host} port={node.psql_port} user=crate dbname=doc"
        limit = len(os.listdir(f"/proc/{process}/fd")) + MORE
        resource.prlimit(process, resource.RLIMIT_NOFILE, (limit, limit))
        connection = clients.enter_context(psycopg.connect(dsn, autocommit=True))
        statuses = []
        for _ in range(limit):
            client = clients.enter_context(socket.create_connection(("127.0.0.1", node.http_port), timeout=30))
            statuses.append(_status(client))
        assert set(statuses) == {200, 503}
        with pytest.raises(psycopg.OperationalError, match="too many clients"):
            psycopg.connect(dsn)
        for first in range(0, 3_000, 1_000):
            connection.execute(
                "INSERT INTO t SELECT a FROM generate_series(%s::int, %s::int) t (a)", (first, first + 999)
            )
            connection.execute("REFRESH TABLE t")
        connection.execute("OPTIMIZE TABLE t")
        connection.execute("CREATE TABLE u (a INTEGER)")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (3_000,)
        assert connection.execute("SELECT DISTINCT state FROM sys.shards").fetchall() == [("STARTED",)]
        clients.close()
        for _ in polls(30):
            with contextlib.suppress(Exception):
                if node.sql("SELECT count(*) FROM t")["rows"] == [[3_000]]:
                    return
        raise AssertionError("the node takes no clients again")
