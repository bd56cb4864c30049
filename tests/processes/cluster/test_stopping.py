"""Tests that a stopping node finishes its running statements and notifies its idle clients."""

from __future__ import annotations

import select
import signal
import threading
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, Node


def _asked(node: Node, answers: list[Any]) -> threading.Thread:
    """Start a client thread that runs a one-second statement."""

    def ask() -> None:
        answers.append(node.sql("SELECT pg_sleep(1), 'done'", timeout_s=30)["rows"][0][1])

    thread = threading.Thread(target=ask)
    thread.start()
    return thread


def test_running_statements_finish_and_idle_clients_are_notified(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        idle = psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate", autocommit=True)
        idle.execute("SELECT 1")
        answers: list[Any] = []
        client = _asked(node, answers)
        while not node.sql("SELECT count(*) FROM sys.jobs WHERE stmt LIKE '%pg_sleep(1)%' AND stmt NOT LIKE '%jobs%'")[
            "rows"
        ][0][0]:
            if not client.is_alive():  # On a busy machine, the whole statement can fall between two looks.
                assert answers.pop() == "done"
                client = _asked(node, answers)
        assert node.process is not None
        node.process.send_signal(signal.SIGTERM)
        # libpq treats an error as a notice if it arrives together with the end of a reply.
        assert select.select([idle], [], [], 30)[0]
        with pytest.raises(psycopg.errors.AdminShutdown):
            idle.execute("SELECT 1")
        with pytest.raises(OSError):
            node.sql("SELECT 1")
        client.join()
        assert answers == ["done"]
        assert node.process.wait(60) == 0


def test_a_second_signal_stops_the_node_immediately(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1)
    (node,) = cluster.nodes
    node.patcher = ("tests.processes.patient_node",)
    with cluster:
        assert node.process is not None
        with psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate", autocommit=True) as busy:

            def sleep() -> None:
                with pytest.raises(psycopg.Error):
                    busy.execute("SELECT pg_sleep(600)")

            waiting = threading.Thread(target=sleep)
            waiting.start()
            while not node.sql(
                "SELECT count(*) FROM sys.jobs WHERE stmt LIKE '%sleep(600)%' AND stmt NOT LIKE '%jobs%'"
            )["rows"][0][0]:
                pass
            node.process.send_signal(signal.SIGTERM)
            node.process.send_signal(signal.SIGINT)
            assert node.process.wait(60) == 0
            waiting.join()
