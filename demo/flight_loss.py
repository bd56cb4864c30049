"""Kills a node of the demo while a client reads and writes, and checks that statements keep working and
no row is lost.
"""

from __future__ import annotations

import threading
import time

from demo.printing import print_title
from harness.processes import Cluster, Node, SqlError, polls

_ASKED = "SELECT carrier, count(*) FROM flights GROUP BY carrier ORDER BY 2 DESC LIMIT 1"


class _Client(threading.Thread):
    """A thread that queries and inserts continuously, and records the results and errors."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node
        self._is_over = threading.Event()
        self.answers: set[str] = set()
        self.errors: list[str] = []
        self.written = 0
        self.slowest_s = 0.0

    def run(self) -> None:
        while not self._is_over.is_set():
            started = time.monotonic()
            try:
                self.answers.add(str(self._node.sql(_ASKED, timeout_s=30)["rows"]))
                self._node.sql("INSERT INTO visits (id) VALUES (?)", [self.written], timeout_s=30)
                self.written += 1
            except (SqlError, OSError) as error:
                self.errors.append(str(error))
            self.slowest_s = max(self.slowest_s, time.monotonic() - started)

    def stop(self) -> None:
        self._is_over.set()
        self.join()


def kill_a_node(cluster: Cluster) -> bool:
    """Kill and restart one node under load. Return True if no statement failed and no row was lost."""
    first, *_, victim = cluster.nodes
    first.sql("CREATE TABLE visits (id INTEGER PRIMARY KEY) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 1)")
    first.sql("ALTER TABLE flights SET (number_of_replicas = 1)")
    for _ in polls(60, interval_s=0.1):
        if first.sql("SELECT health FROM sys.cluster_health")["rows"] == [["GREEN"]]:
            break
    print_title("A node dies", f"every shard has a copy on two nodes, and now {victim.name} is killed (kill -9)")
    client = _Client(first)
    client.start()
    time.sleep(0.5)
    victim.kill()
    time.sleep(2.5)
    client.stop()
    found = first.sql("SELECT count(*) FROM visits")["rows"][0][0]
    print(
        f"   {client.written} rows written and as many questions answered meanwhile, "
        f"the slowest in {client.slowest_s:.2f} s"
    )
    wrong = [f"{len(client.errors)} statements failed: {client.errors[0]}"] if client.errors else []
    if len(client.answers) > 1:
        wrong.append(f"different answers: {client.answers}")
    if found != client.written:
        wrong.append(f"{client.written} rows were acknowledged, {found} are there")
    print("   " + ("; ".join(wrong) or "none failed, no answer changed, no row is missing"))
    victim.start()
    cluster.wait_ready()
    first.sql("DROP TABLE visits")
    print(f"   {victim.name} is back")
    return not wrong
