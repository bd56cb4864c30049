"""Tests that the outcome reported for a change stays true when the master loses its majority during the change."""

from __future__ import annotations

import signal
import threading
import time
from pathlib import Path

import pytest

from harness.processes import Cluster, Node, SqlError, polls


def freeze(node: Node, how: int) -> None:
    assert node.process is not None
    node.process.send_signal(how)


@pytest.mark.parametrize("asks", ["the master", "a follower"])
def test_a_change_is_not_reported_as_refused_while_it_may_still_be_applied(tmp_path: Path, asks: str) -> None:
    """The followers are frozen, and find the publication waiting when they resume."""
    with Cluster(tmp_path) as cluster:
        master = cluster.master()
        followers = [node for node in cluster.nodes if node is not master]
        asked, frozen = (master, followers) if asks == "the master" else (followers[0], followers[1:])
        if asks == "a follower":
            # The requesting node keeps running, so the master loses its majority only by being frozen too.
            frozen = [*frozen, master]
        outcomes: dict[str, int] = {}

        def create(name: str) -> None:
            try:
                asked.sql(f"CREATE TABLE {name} (id INTEGER) CLUSTERED INTO 1 SHARDS", timeout_s=60)
                outcomes[name] = 0
            except SqlError as error:
                outcomes[name] = error.code

        threads = [threading.Thread(target=create, args=(f"t{number}",)) for number in range(3)]
        for node in frozen:
            freeze(node, signal.SIGSTOP)
        for thread in threads:
            thread.start()
            time.sleep(0.5)
        for thread in threads:
            thread.join(30)
            assert not thread.is_alive(), "no answer"
        for node in frozen:
            freeze(node, signal.SIGCONT)
        cluster.wait_ready()
        for _ in polls(5, interval_s=0.25):
            tables = {name for (name,) in asked.sql("SHOW TABLES")["rows"]}
        for name, code in outcomes.items():
            assert code in (0, 5031, 5034), outcomes
            if code != 5034:
                assert (name in tables) is (code == 0), (name, code, tables)
