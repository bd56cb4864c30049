"""Runs the statements of docs/operations/data-over-time.md in order. Only the archive directory is replaced."""

from __future__ import annotations

import threading
from itertools import chain
from pathlib import Path

import pytest

from harness.processes import Cluster, SqlError
from tests.processes.guides import sql_blocks


def test_the_guide_does_what_it_says(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    node.sql("SET GLOBAL cluster.retention.interval = 0")  # All rows in the guide are past their retention.
    replies = []
    try:
        for statement in chain.from_iterable(sql_blocks("operations/data-over-time.md")):
            replies.append((statement, node.sql(statement.replace("/data/archive", str(tmp_path)))))
            if not statement.startswith(("CREATE", "EXPLAIN")):
                node.sql("REFRESH TABLE readings")
        found = {" ".join(statement.split()[:2]): reply for statement, reply in replies}
        assert "reads 1 of 3 partitions of doc.readings" in found["EXPLAIN SELECT"]["rows"][0][0]
        assert len(found["SELECT partition_ident,"]["rows"]) == 3
        assert found["DELETE FROM"]["rowcount"] == -1
        copies = [reply["rowcount"] for statement, reply in replies if statement.startswith("COPY")]
        assert copies == [1, 1]
        # The row from May now exists twice, because it was copied back without being deleted.
        rows = node.sql("SELECT sensor, value FROM readings ORDER BY value")["rows"]
        assert rows == [["a", 2.5], ["a", 2.5], ["b", 3.5]]
        shards = "SELECT number_of_shards FROM information_schema.table_partitions WHERE table_name = 'readings'"
        assert sorted(node.sql(shards)["rows"]) == [[2], [3]]
    finally:
        node.sql("DROP TABLE IF EXISTS readings")
        node.sql("RESET GLOBAL cluster.retention.interval")


@pytest.mark.long
def test_rows_are_written_while_partitions_are_dropped(cluster: Cluster) -> None:
    node, other = cluster.nodes[:2]
    node.sql("CREATE TABLE passing (day INT, id INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)")
    answers: list[int] = []

    def write() -> None:
        for number in range(40):
            for statement, args in (
                ("INSERT INTO passing SELECT x % 3, x FROM generate_series(0, 8) t(x)", None),
                ("INSERT INTO passing VALUES (?, ?)", [number % 3, number]),
            ):
                try:
                    answers.append(other.sql(statement, args)["rowcount"])
                except SqlError as error:
                    answers.append(error.code)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        while writer.is_alive():
            for day in range(3):
                assert node.sql("DELETE FROM passing WHERE day = ?", [day])["rowcount"] == -1
    finally:
        writer.join()
        node.sql("DROP TABLE passing")
    assert len(answers) == 80
    # 5030: the row was in the translog when its shard was dropped, so the outcome is unknown. 4092: no partition lasted
    # long enough.
    assert set(answers) <= {9, 1, 5030, 4092}
    assert {9, 1} <= set(answers)
