"""Tests swapping tables during reads and writes: no statement fails, and each row lands in the table
that had the name.
"""

from __future__ import annotations

import itertools
import threading

from harness.processes import Cluster, Node
from tests.processes.waiting import wait_until_green

_SWAPS = 10


def test_no_statement_fails_while_tables_are_swapped(cluster: Cluster) -> None:
    first = cluster.nodes[0]
    for name in ("swapped", "spare"):
        first.sql(
            f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, n INTEGER) CLUSTERED INTO 2 SHARDS "
            "WITH (number_of_replicas = 1)"
        )
        first.sql(f"INSERT INTO {name} (id, n) VALUES (0, 0)")
    first.sql("REFRESH TABLE swapped, spare")
    wait_until_green(first)
    failures: list[object] = []
    written: list[int] = []
    is_over = threading.Event()
    ids = itertools.count(1)

    def work(node: Node) -> None:
        while not is_over.is_set():
            key = next(ids)
            try:
                node.sql("INSERT INTO swapped (id, n) VALUES (?, 0)", [key])
                written.append(key)
                assert node.sql("UPDATE swapped SET n = n + 1 WHERE id = 0")["rowcount"] == 1
                assert len(node.sql("SELECT n FROM swapped WHERE id = 0")["rows"]) == 1
                assert node.sql("SELECT count(*) FROM swapped WHERE id >= 0")["rows"][0][0] > 0
            except Exception as error:  # collected and asserted on below
                failures.append(error)

    threads = [threading.Thread(target=work, args=(node,)) for node in cluster.nodes]
    for thread in threads:
        thread.start()
    try:
        for _ in range(_SWAPS):
            first.sql("ALTER CLUSTER SWAP TABLE spare TO swapped WITH (wait_for_active_shards = 2)")
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    assert failures == []
    first.sql("REFRESH TABLE swapped, spare")
    found = [
        row[0] for name in ("swapped", "spare") for row in first.sql(f"SELECT id FROM {name} WHERE id > 0")["rows"]
    ]
    assert sorted(found) == sorted(written)
    increments = [first.sql(f"SELECT n FROM {name} WHERE id = 0")["rows"][0][0] for name in ("swapped", "spare")]
    assert sum(increments) == len(written)
