"""Tests that the master's retention schedule removes expired rows and partitions, and nothing else."""

from __future__ import annotations

import time

import pytest

from harness.processes import SqlError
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
