"""Tests transactions beside a node that stops, and what replicas, rollups and subscribers get of them."""

import signal

import psycopg

from harness.processes import Cluster, polls
from tests.processes.waiting import wait_for, wait_until_green


def begin(node, *statements):
    client = psycopg.connect(node.dsn, autocommit=True)
    for statement in ("SET transactions = on", "BEGIN", *statements):
        client.execute(statement)
    return client


def test_a_stopping_node_lets_the_blocks_of_its_own_and_of_other_nodes_commit(tmp_path):
    cluster = Cluster(tmp_path, 2)
    for node in cluster.nodes:
        node.patcher = ("tests.processes.patient_node",)
    with cluster:
        staying = cluster.master()
        (stopping,) = (node for node in cluster.nodes if node is not staying)
        staying.sql(
            "CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS "
            f"""WITH (number_of_replicas = 0, "routing.allocation.require._name" = '{stopping.name}')"""
        )
        with (
            begin(stopping, "INSERT INTO t VALUES (1), (2)") as near,
            begin(staying, "INSERT INTO t VALUES (3), (4), (5), (6)") as far,
        ):
            stopping.process.send_signal(signal.SIGTERM)
            assert any(not stopping.is_ready() for _ in polls(60))
            near.execute("INSERT INTO t VALUES (7)")
            near.execute("COMMIT")
            far.execute("SELECT pg_sleep(1)")
            far.execute("INSERT INTO t VALUES (8)")
            far.execute("COMMIT")
        assert stopping.process.wait(60) == 0
        stopping.start()
        wait_for(staying, "SELECT count(*) FROM t", [[8]])


def test_replicas_rollups_and_subscribers_get_only_committed_rows(tmp_path):
    with Cluster(tmp_path / "publisher", 2) as publishers, Cluster(tmp_path / "subscriber", 1) as subscribers:
        node, (subscriber,) = publishers.nodes[0], subscribers.nodes
        node.sql("CREATE TABLE t (id INT PRIMARY KEY, ts TIMESTAMP DEFAULT 0, v INT) CLUSTERED INTO 1 SHARDS")
        node.sql("INSERT INTO t (id, v) VALUES (1, 1), (2, 10), (3, 0)")
        node.sql("CREATE MATERIALIZED VIEW m AS SELECT date_trunc('hour', ts) AS hour, sum(v) AS v FROM t GROUP BY 1")
        node.sql("CREATE PUBLICATION p FOR TABLE t")
        address = f"crate://127.0.0.1:{node.psql_port}?user=crate"
        subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION '{address}' PUBLICATION p")
        wait_until_green(node)

        def check(total, rows):
            # A later write shows that each reader has caught up.
            ((marker,),) = node.sql("UPDATE t SET v = v + 10000 WHERE id = 3 RETURNING v")["rows"]
            node.sql("REFRESH MATERIALIZED VIEW m")
            for reader in (*publishers.nodes, subscriber):
                wait_for(reader, "SELECT sum(v) FROM t", [[marker + total]])
            wait_for(node, "SELECT num_docs FROM sys.shards WHERE table_name = 't'", [[rows], [rows]])
            assert node.sql("SELECT sum(v) FROM m")["rows"] == [[marker + total]]

        changes = (
            "DELETE FROM t WHERE id = 1",
            "UPDATE t SET v = 20 WHERE id = 2",
            "INSERT INTO t (id, v) VALUES (4, 100), (5, 1000)",
        )
        for end, total, rows in (("ROLLBACK", 11, 3), ("COMMIT", 1120, 4)):
            with begin(node, *changes) as client:
                check(11, 3)
                client.execute(end)
            check(total, rows)
