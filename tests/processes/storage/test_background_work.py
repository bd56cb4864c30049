"""Snapshot policies, and the monitoring of backups, subscriptions, retention and rewrites, on real nodes."""

from __future__ import annotations

import re

import pytest
from prometheus_client.parser import text_string_to_metric_families

from harness.processes import Cluster, SqlError
from tests.processes.guides import sql_blocks
from tests.processes.waiting import wait_for
from tests.processes.web import request

FAILING = "SELECT id FROM sys.checks WHERE NOT passed ORDER BY id"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = (f"path.repo={tmp_path_factory.mktemp('repositories')}",)
    with Cluster(tmp_path_factory.mktemp("node"), 1, settings) as cluster:
        node = cluster.nodes[0]
        node.sql("CREATE REPOSITORY policy TYPE fs WITH (location = 'policy')")
        node.sql("CREATE TABLE t (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        yield node


def samples(node, name):
    families = text_string_to_metric_families(request(node, "GET", "/metrics")[1].decode())
    return [one for family in families for one in family.samples if one.name == f"cratepy_{name}"]


def test_the_steps_of_the_guide_work(node):
    for block in sql_blocks("operations/backups.md"):
        if re.search("POLICY (hourly|weekly)", " ".join(block)):
            for statement in block:
                node.sql(statement)
    query = "SELECT name, last_success_snapshot = last_verified_snapshot, last_error FROM sys.snapshot_policies"
    wait_for(node, query, [["hourly", True, None]])
    assert node.sql(FAILING)["rows"] == []
    assert [one.labels for one in samples(node, "snapshot_policy_age_seconds")] == [
        {"policy": "hourly", "repository": "backups"}
    ]
    assert node.sql("DROP SNAPSHOT POLICY hourly")["rowcount"] == 1
    assert node.sql("DROP SNAPSHOT POLICY IF EXISTS hourly")["rowcount"] == 0


def test_a_repository_can_still_be_named_policy(node):
    node.sql("CREATE SNAPSHOT policy.manual ALL WITH (wait_for_completion = true)")
    query = "SELECT last_success_snapshot FROM sys.backups WHERE repository = 'policy'"
    assert node.sql(query)["rows"] == [["manual"]]
    assert {"repository": "policy"} in [one.labels for one in samples(node, "backup_age_seconds")]
    assert "policy (last good snapshot" in node.sql("SELECT description FROM sys.checks WHERE id = 112")["rows"][0][0]
    node.sql("DROP SNAPSHOT policy.manual")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("keep_count = 1", "needs the setting 'schedule'"),
        ("schedule = '0 seconds'", "write an interval"),
        ("schedule = '* * * * * *'", "write an interval"),
        ("schedule = '61 * * * *'", "Bad minute"),
        ("schedule = '0 0 30 2 *'", "Bad day-of-month"),
        ("schedule = '0 0 * * *', time_zone = 'Europe'", "is not known"),
        ("schedule = '1 day', time_zone = 'UTC'", "applies only to"),
        ("schedule = '1 day', keep_count = 0", "must be >= 1"),
        ("schedule = '1 day', keep_count = 1.5", "Failed to parse"),
        ("schedule = '1 day', keep_for = 30", "write it like"),
        ("schedule = '1 day', keep_for = NULL", "must not be NULL"),
        ("schedule = '1 day', keep = 1", "is not supported"),
    ],
)
def test_bad_options_are_refused(node, options, message):
    with pytest.raises(SqlError, match=message):
        node.sql(f"CREATE SNAPSHOT POLICY bad REPOSITORY policy ALL WITH ({options})")


def test_a_failing_policy_is_reported_until_it_succeeds(node):
    node.sql("CREATE TABLE days (day int) PARTITIONED BY (day) CLUSTERED INTO 1 SHARDS")
    create = (
        "CREATE SNAPSHOT POLICY {} p REPOSITORY policy TABLE days PARTITION (day = 1) "
        "WITH (schedule = '1 day', ignore_unavailable = true)"
    )
    node.sql(create.format(""))
    assert node.sql(create.format("IF NOT EXISTS"))["rowcount"] == 0
    with pytest.raises(SqlError, match="already exists"):
        node.sql(create.format(""))
    with pytest.raises(SqlError, match="needs the setting 'schedule'"):
        node.sql("ALTER SNAPSHOT POLICY p RESET (schedule)")
    wait_for(node, FAILING, [[111]])
    assert [one.value > 0 for one in samples(node, "snapshot_policy_failures")] == [True]
    node.sql("INSERT INTO days VALUES (1), (2)")
    node.sql("ALTER SNAPSHOT POLICY p RUN")
    wait_for(node, FAILING, [])
    query = "SELECT table_partitions['values'] FROM sys.snapshots WHERE name LIKE 'p-%' LIMIT 1"
    assert node.sql(query)["rows"] == [[[["1"]]]]
    node.sql("DROP SNAPSHOT POLICY p")


def test_retention_shows_what_it_has_removed_and_what_it_waits_for(node):
    retention = """"retention.column" = 'day', "retention.period" = '1 day'"""
    node.sql("SET GLOBAL cluster.retention.interval = 0")
    node.sql(f"CREATE TABLE parts (day timestamptz) PARTITIONED BY (day) CLUSTERED INTO 1 SHARDS WITH ({retention})")
    node.sql(f"CREATE TABLE plain (day timestamptz) CLUSTERED INTO 1 SHARDS WITH ({retention})")
    for table in ("parts", "plain"):
        node.sql(f"INSERT INTO {table} VALUES (1), (2)")
    node.sql("REFRESH TABLE plain")
    node.sql("ALTER TABLE parts PARTITION (day = 1) CLOSE")
    assert node.sql("SELECT DISTINCT reason FROM sys.retention")["rows"] == [["cluster.retention.interval is 0"]]
    node.sql("SET GLOBAL cluster.retention.interval = '100ms'")
    query = "SELECT state, rows_deleted, partitions_dropped, reason FROM sys.retention ORDER BY table_name"
    wait_for(node, query, [["WAITING", 0, 1, "An expired partition is closed"], ["IDLE", 2, 0, None]])
    assert [114] in node.sql(FAILING)["rows"]
    assert [one.labels["reason"] for one in samples(node, "retention_delay_seconds")] == ["closed"]
    node.sql("ALTER TABLE parts PARTITION (day = 1) OPEN")
    wait_for(node, query, [["IDLE", 0, 2, None], ["IDLE", 2, 0, None]])
    assert sum(one.value for one in samples(node, "retention_dropped_partitions_total")) == 2


@pytest.mark.long
def test_a_subscription_lags_while_its_publisher_is_away(node, tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        publisher = cluster.nodes[0]
        publisher.sql("CREATE TABLE sent (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        publisher.sql("CREATE PUBLICATION p FOR TABLE sent")
        node.sql(f"CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1:{publisher.psql_port}?user=crate' PUBLICATION p")
        wait_for(node, "SELECT srsubstate FROM pg_subscription_rel", [["r"]])
        wait_for(node, "SELECT state, lag_ms FROM sys.subscriptions", [["RUNNING", 0]])
        publisher.kill()
        wait_for(node, "SELECT state, lag_ms > 0 FROM sys.subscriptions", [["FAILING", True]])
        assert [113] in node.sql(FAILING)["rows"]
        assert [one.value > 0 for one in samples(node, "subscription_lag_seconds")] == [True]
        publisher.start()
        wait_for(node, "SELECT state, lag_ms FROM sys.subscriptions", [["RUNNING", 0]])
    node.sql("DROP SUBSCRIPTION s")
