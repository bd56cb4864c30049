"""Tests that the master's retention schedule removes expired rows and partitions, and nothing else."""

from __future__ import annotations

import json
import time
import urllib.request

import psycopg
import pytest

from harness.processes import Cluster, SqlError
from tests.processes.kubelet import prepare_for_logs
from tests.processes.waiting import wait_for

DAY_MS = 86_400_000
KEEP = """"retention.column" = 'ts', "retention.period" = '30 days'"""


@pytest.fixture
def node(cluster):
    node = cluster.nodes[0]
    node.sql("SET GLOBAL cluster.retention.interval = '1s'")
    yield node
    node.sql("DROP TABLE IF EXISTS aging")
    node.sql("RESET GLOBAL cluster.retention.interval")


def insert(node, *ages):
    now = round(time.time() * 1000)
    rows = [[age, None if age is None else now - age * DAY_MS] for age in ages]
    node.sql("INSERT INTO aging (age, ts) VALUES (?, ?)", bulk_args=rows)
    node.sql("REFRESH TABLE aging")


@pytest.mark.parametrize("partitions", ["", "PARTITIONED BY (ts)", "PARTITIONED BY (hour)"])
def test_expired_rows_are_deleted(node, partitions):
    node.sql(
        "CREATE TABLE aging (age INT, ts TIMESTAMPTZ, hour AS extract(hour FROM ts)) CLUSTERED INTO 1 SHARDS "
        f"{partitions} WITH ({KEEP})"
    )
    insert(node, -5, 29, 31, 400, None)
    wait_for(node, "SELECT age FROM aging ORDER BY age", [[-5], [29], [None]])


def test_a_partition_is_kept_until_all_its_rows_expire_and_while_it_is_read_only(node, cluster):
    origin = round(time.time() * 1000) - 1000 * DAY_MS
    node.sql(
        f"CREATE TABLE aging (age INT, ts TIMESTAMPTZ, part AS date_bin('20 days'::interval, ts, {origin})) "
        "CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)"
    )
    insert(node, 1, 25, 45, 70, None)
    insert(node, 2, 35)
    ((plan,),) = node.sql(f"EXPLAIN SELECT age FROM aging WHERE ts > {origin + 990 * DAY_MS}::timestamptz")["rows"]
    assert "reads 1 of 5 partitions" in plan
    held = f"ALTER TABLE aging PARTITION (part = {origin + 920 * DAY_MS})"
    node.sql(f'{held} SET ("blocks.read_only" = true)')
    node.sql(
        f"""ALTER TABLE aging SET ({KEEP}, "retention.read_only_after" = '1 week', "merge.compact_read_only" = true)"""
    )
    wait_for(node, "SELECT age FROM aging ORDER BY age", [[1], [2], [25], [35], [70], [None]])
    node.sql(f'{held} RESET ("blocks.read_only")')
    wait_for(node, "SELECT max(age) FROM aging", [[35]])
    merged = "SELECT count(DISTINCT partition_ident) FROM sys.segments WHERE table_name = 'aging' AND num_docs = 2"
    wait_for(node, f"{merged} AND primary AND segment_name <> '_buffer'", [[1]])
    with pytest.raises(SqlError, match=r"blocks\.write"):
        node.sql("INSERT INTO aging (ts) VALUES (now() - '25 days'::interval)")
    assert any("retention has dropped partition" in one.log.read_text() for one in cluster.nodes)


def test_settings_that_could_delete_too_much_are_refused(node):
    node.sql(f"CREATE TABLE aging (age INT, ts TIMESTAMPTZ) WITH ({KEEP})")
    for change, words in (
        ('SET ("retention.period" = 30)', "like '30 days'"),
        ("""SET ("retention.period" = '6m')""", "like '30 days'"),
        ("""SET ("retention.period" = '0 days')""", "from 1 to"),
        ("""SET ("retention.column" = 'age')""", "needs a timestamp column 'age'"),
        ('RESET ("retention.column")', "Retention needs"),
        ("""SET ("retention.read_only_after" = '1 day')""", "partitioned by time"),
        ("RENAME ts TO other", "needs a timestamp column 'ts'"),
        ("DROP COLUMN ts", "needs a timestamp column 'ts'"),
    ):
        with pytest.raises(SqlError, match=words):
            node.sql(f"ALTER TABLE aging {change}")
    assert """"retention.period" = '30 days'""" in node.sql("SHOW CREATE TABLE aging")["rows"][0][0]


def test_the_logs_of_pods_have_a_limit_whose_drops_are_audited_and_visible_only_to_readers_of_the_table(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        prepare_for_logs(node)
        node.sql("SET GLOBAL cluster.retention.interval = '200ms', audit.enabled = true")
        node.sql("SET GLOBAL ingest.max_local_size = '1tb', ingest.cold_repository = 'archive'")
        records = [{"timeUnixNano": str(day * DAY_MS * 10**6), "body": {"stringValue": f"day {day}"}} for day in (1, 2)]
        body = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).encode()
        request = urllib.request.Request(f"{node.url}/v1/logs", body, {"Content-Type": "application/json"})
        urllib.request.urlopen(request).close()
        limits = "SELECT max_size, max_local_size FROM sys.retention WHERE table_name = 'logs'"
        assert node.sql(limits)["rows"] == [["50gb", "1tb"]]
        node.sql("OPTIMIZE TABLE otel.logs")
        node.sql("""ALTER TABLE otel.logs SET ("retention.max_size" = '1b')""")
        wait_for(node, "SELECT body FROM otel.logs", [["day 2"]])
        entry = f"retention has dropped partition %{DAY_MS}% of otel.logs (retention.max_size = ''1b'', % bytes)"
        wait_for(node, f"SELECT stmt LIKE '{entry}' FROM sys.audit_log WHERE event = 'retention'", [[True]])
        wait_for(node, "SELECT table_name FROM sys.retention_log", [["logs"]])
        node.sql("CREATE USER stranger WITH (password = 'secret')")
        node.sql("GRANT DQL ON TABLE sys.retention_log TO stranger")
        with psycopg.connect(node.dsn, user="stranger", password="secret", autocommit=True) as connection:
            assert connection.execute("SELECT * FROM sys.retention_log").fetchall() == []
