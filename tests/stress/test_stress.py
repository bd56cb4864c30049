"""The short form of ``make stress``, and proof that it notices each kind of failure."""

from __future__ import annotations

import contextlib
import itertools
import signal
import threading
from pathlib import Path

import pytest

from tests import effort
from tests.stress.client import Client, Finding
from tests.stress.connections import run_crowds
from tests.stress.crowds import list_crowds
from tests.stress.ledger import Batch, Ledger, Table
from tests.stress.nodes import SwitchingCluster
from tests.stress.run import run_stress

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("nodes", effort.choose(short=[1], long=[1, 3]))
def test_concurrent_senders_and_dashboards_find_nothing(tmp_path: Path, nodes: int) -> None:
    """The other tests compete for the processors, so this one starts no busy process."""
    findings = run_stress(tmp_path, nodes=nodes, seconds=effort.choose(short=5, long=60), seed=effort.seed(1), load=0)
    assert not findings, "\n\n".join(findings)


def test_crowds_of_idle_and_stalled_clients_find_nothing(tmp_path: Path) -> None:
    """The long test below sends all crowds."""
    findings = run_crowds(tmp_path, itertools.islice(list_crowds(is_mixed=True), 2))
    assert not findings, "\n\n".join(findings)


@pytest.mark.long
def test_crowds_find_nothing_while_text_indexes_are_built(tmp_path: Path) -> None:
    findings = run_crowds(tmp_path, list_crowds(is_mixed=True), indexed_rows=70_000)
    assert not findings, "\n\n".join(findings)


def test_wrong_rows_errors_tracebacks_and_crashes_are_findings(tmp_path: Path) -> None:
    with SwitchingCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        with contextlib.closing(Client(node, threading.Event())) as client:
            ledger, batch = Ledger("doc", Table(name="t")), Batch(schema="doc", step=0, numbers=range(2), width=0)
            ledger.begin(batch)
            ledger.acknowledge(batch, node, repeats=0)
            client.sql("CREATE TABLE t (n bigint, fields object AS (s0 bigint)) CLUSTERED INTO 1 SHARDS")
            for row, problem in (
                ("0, {s0 = 0}", r"count\(DISTINCT n\) is 1 instead of 2"),
                ("1, {}", r"FILTER .* is 1 instead of 2"),
                ("1, {s0 = 1}", "has 3 rows after 2 were sent"),
            ):
                client.sql(f"INSERT INTO t VALUES ({row})")
                with pytest.raises(Finding, match=problem):
                    ledger.check_final(client)
            with pytest.raises(Finding, match="status 404"):
                client.sql("SELECT * FROM missing")

            assert node.find_failure() is None
            with node.log.open("a") as log:
                log.write("Traceback (most recent call last):\n")
            assert "logged" in node.find_failure()

            node.process.send_signal(signal.SIGSEGV)
            node.process.wait()
            assert "died with status -11" in node.find_failure()
            with pytest.raises(Finding, match="ended without a reply"):
                client.sql("SELECT 1")
