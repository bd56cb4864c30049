"""Tests partitions on three real nodes.

Concurrent writers create them while the master is killed, and no row is lost or duplicated.
"""

from __future__ import annotations

import threading
from collections import Counter
from pathlib import Path

import pytest

from harness.processes import Cluster, Node, SqlError, polls
from tests.processes.waiting import wait_for, wait_until_green

WRITERS = 6
#: The rows per writer and partition. One writer starts the next partition while others still write to this one.
ROWS_EACH = 8
PARTITIONS = 12
#: The HTTP error code of OutcomeUnknown. After any other error, nothing was written.
OUTCOME_UNKNOWN = 5030


class Writer(threading.Thread):
    """Inserts each of its rows once, partition by partition, and tries the next node if one does not respond."""

    def __init__(self, number: int, nodes: list[Node], half_way: threading.Barrier) -> None:
        super().__init__()
        self._number, self._nodes, self._half_way = number, nodes, half_way
        self.acknowledged: set[int] = set()
        self._first = number
        #: Rows whose insert had an unknown outcome.
        self.unknown: set[int] = set()

    def run(self) -> None:
        for part in range(PARTITIONS):
            if part == PARTITIONS // 2:
                self._half_way.wait(60)
            for row in range(ROWS_EACH):
                self._insert(part, (part * ROWS_EACH + row) * WRITERS + self._number)

    def _insert(self, part: int, row_id: int) -> None:
        for attempt in range(200):
            node = self._nodes[(self._first + attempt) % len(self._nodes)]
            try:
                node.sql("INSERT INTO log (id, ts) VALUES (?, ?)", [row_id, part * 3_600_000 + row_id], timeout_s=30)
            except SqlError as error:
                if error.code == OUTCOME_UNKNOWN:
                    self.unknown.add(row_id)
                    return
            except (OSError, ValueError) as error:
                if isinstance(getattr(error, "reason", None), ConnectionRefusedError):
                    continue  # the request was never received
                self._first += attempt + 1  # A dying process may still accept a connection.
                self.unknown.add(row_id)
                return
            else:
                self.acknowledged.add(row_id)
                return
        raise AssertionError(f"row {row_id} could not be written")


def test_partitions_are_created_and_written_while_the_master_is_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        first = cluster.nodes[0]
        first.sql(
            "CREATE TABLE log (id INT, ts TIMESTAMP, hour TIMESTAMP GENERATED ALWAYS AS date_trunc('hour', ts)) "
            "CLUSTERED INTO 2 SHARDS PARTITIONED BY (hour) WITH (number_of_replicas = 1)"
        )
        half_way = threading.Barrier(WRITERS + 1)
        writers = [Writer(number, cluster.nodes, half_way) for number in range(WRITERS)]
        for writer in writers:
            writer.start()
        half_way.wait(120)
        master = cluster.master()
        master.kill()
        for writer in writers:
            writer.join(120)
            assert not writer.is_alive()
        master.start()
        cluster.wait_ready()
        wait_until_green(first)

        acknowledged = {row for writer in writers for row in writer.acknowledged}
        unknown = {row for writer in writers for row in writer.unknown}
        assert len(acknowledged) + len(unknown) == WRITERS * ROWS_EACH * PARTITIONS
        # A writer can lose the request that it has in flight, and its next one if that is forwarded to the dead node
        # before the other node has seen the connection end.
        assert all(len(writer.unknown) <= 2 for writer in writers)
        for node in cluster.nodes:
            node.sql("REFRESH TABLE log")
            rows = node.sql("SELECT id, ts, hour FROM log")["rows"]
            found = Counter(row[0] for row in rows)
            assert acknowledged <= found.keys() <= acknowledged | unknown
            assert set(found.values()) == {1}
            assert all(hour == ts // 3_600_000 * 3_600_000 for _, ts, hour in rows)
            assert node.sql("SELECT count(*) FROM log WHERE ts >= '1970-01-01T03:00' AND hour < '1970-01-01T05:00'")[
                "rows"
            ] == [[sum(3 * 3_600_000 <= ts < 5 * 3_600_000 for _, ts, _ in rows)]]
        shards = "SELECT count(DISTINCT partition_ident), count(*) FROM sys.shards WHERE table_name = 'log' AND primary"
        assert first.sql(shards)["rows"] == [[PARTITIONS, PARTITIONS * 2]]


def test_each_partition_has_settings_replicas_and_shards_of_its_own(cluster: Cluster) -> None:
    node, other = cluster.nodes[:2]
    node.sql(
        "CREATE TABLE cut (id INT, land TEXT) CLUSTERED INTO 2 SHARDS PARTITIONED BY (land) "
        "WITH (number_of_replicas = 0)"
    )
    try:
        node.sql("INSERT INTO cut VALUES (1, 'at'), (2, 'de')")
        node.sql("ALTER TABLE cut SET (number_of_shards = 3)")
        node.sql("ALTER TABLE cut PARTITION (land = 'at') SET (number_of_replicas = 1, \"blocks.write\" = true)")
        node.sql('ALTER TABLE ONLY cut SET ("translog.sync_interval" = 500)')
        other.sql("INSERT INTO cut VALUES (3, 'ch')")
        with pytest.raises(SqlError, match=r"doesn't allow INSERT operations: \[blocks.write\]") as refused:
            other.sql("INSERT INTO cut VALUES (4, 'at')")
        assert refused.value.code == 4035
        wait_until_green(node)
        query = (
            "SELECT p.\"values\"['land']::text, p.number_of_shards, p.number_of_replicas, "
            "p.settings['translog']['sync_interval'], "
            "p.settings['blocks']['write'], (SELECT count(*) FROM sys.shards s "
            "WHERE s.partition_ident = p.partition_ident "
            "AND s.table_name = 'cut' AND s.primary) FROM information_schema.table_partitions p "
            "WHERE table_name = 'cut' ORDER BY 1"
        )
        expected = [["at", 2, "1", 5000, True, 2], ["ch", 3, "0", 500, False, 3], ["de", 2, "0", 5000, False, 2]]
        assert [row[:-1] for row in other.sql(query)["rows"]] == [row[:-1] for row in expected]
        wait_for(other, query, expected)  # sys.shards can miss a primary at the moment when the balancer moves it.
        node.sql("ALTER TABLE cut PARTITION (land = 'de') CLOSE")
        node.sql("REFRESH TABLE cut")
        assert other.sql("SELECT id FROM cut ORDER BY id")["rows"] == [[1], [3]]
        node.sql("ALTER TABLE cut PARTITION (land = 'de') OPEN")
        assert other.sql("SELECT count(*) FROM cut")["rows"] == [[3]]
    finally:
        node.sql("DROP TABLE cut")
    assert other.sql("SELECT count(*) FROM sys.shards WHERE table_name = 'cut'")["rows"] == [[0]]


def test_reroute_moves_a_shard_copy_of_a_partition(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE on_move (n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (n) WITH (number_of_replicas = 0)")
    # Depending on the other tables of the shared cluster, the balancer would move the copy back after 50 ms.
    node.sql("SET GLOBAL TRANSIENT cluster.routing.rebalance.enable = 'none'")
    try:
        node.sql("INSERT INTO on_move VALUES (1), (2)")
        where = "SELECT node['name'] FROM sys.shards WHERE table_name = 'on_move' ORDER BY partition_ident"
        before = [name for (name,) in node.sql(where)["rows"]]
        target = next(other.name for other in cluster.nodes if other.name not in before)
        node.sql(f"ALTER TABLE on_move PARTITION (n = 2) REROUTE MOVE SHARD 0 FROM '{before[1]}' TO '{target}'")
        for _ in polls(30):
            if [name for (name,) in node.sql(where)["rows"]] == [before[0], target]:
                break
        else:
            raise AssertionError(node.sql("SELECT * FROM sys.allocations WHERE table_name = 'on_move'")["rows"])
        assert node.sql("SELECT n FROM on_move WHERE n = 2")["rows"] == [[2]]
    finally:
        node.sql("RESET GLOBAL cluster.routing.rebalance.enable")
        node.sql("DROP TABLE on_move")
