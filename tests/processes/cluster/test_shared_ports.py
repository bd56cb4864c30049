"""Tests several nodes on one machine sharing a port, which lets small statements use more than one core."""

from __future__ import annotations

import contextlib
from pathlib import Path

import psycopg

from harness.processes import Cluster, free_ports

_CLIENTS = 48


def test_nodes_share_a_port_and_its_clients(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    address = f"host=127.0.0.1 port={port} user=crate dbname=doc"
    with Cluster(tmp_path, settings=(f"psql.port={port}", "network.tcp.reuse_port=true")) as cluster:
        first = cluster.nodes[0]
        first.sql("CREATE TABLE t (id INT PRIMARY KEY) WITH (number_of_replicas = 1)")
        with contextlib.ExitStack() as clients:
            for key in range(_CLIENTS):
                client = clients.enter_context(psycopg.connect(address, autocommit=True))
                client.execute("INSERT INTO t (id) VALUES (%s)", [key])
                assert client.execute("SELECT id FROM t WHERE id = %s", [key]).fetchall() == [(key,)]
            open_clients = [row[0] for row in first.sql("SELECT connections['psql']['open'] FROM sys.nodes")["rows"]]
            assert sum(open_clients) == _CLIENTS
            assert min(open_clients) > 0, "the kernel spreads them"
        cluster.nodes[2].stop()
        for key in range(_CLIENTS):
            with psycopg.connect(address, autocommit=True) as client:
                assert client.execute("SELECT id FROM t WHERE id = %s", [key]).fetchall() == [(key,)]
