"""Injects an error into every supervised task of real nodes, while a script gives each of the tasks work."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from cratepy.runtime.background import Task
from harness.processes import Cluster, Node, SqlError, polls
from tests.background.unsupervised import HOSTS, NESTED, STOPPING
from tests.processes.waiting import wait_for, wait_until_green
from tests.processes.web import request

pytestmark = pytest.mark.processes

#: The tasks that have reported the injected error on some node, and have succeeded on it afterwards.
RECOVERED = """
    SELECT DISTINCT name FROM sys.background_tasks
    WHERE failures > 0 AND last_success >= last_failure AND last_error IS NOT NULL"""


class FaultyNode(Node):
    def spawn(self, arguments, log):
        return subprocess.Popen(
            [sys.executable, "-m", "tests.background.faulty_node", *arguments],
            cwd=Path(__file__).parents[2],
            env={**os.environ, "CRATEPY_USER": "first", "CRATEPY_PASSWORD": "secret"},
            stdout=log,
            stderr=log,
            stdin=subprocess.DEVNULL,
            process_group=self.process_group,
        )


class FaultyCluster(Cluster):
    node_class = FaultyNode


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, pki):
    """Two faulty nodes that have run the script. Each statement has had its effect, despite the errors."""
    settings = (
        f"path.repo={tmp_path_factory.mktemp('repositories')}",
        "ssl.psql.enabled=true",
        f"ssl.certificate_filepath={pki / 'server.pem'}",
        f"ssl.key_filepath={pki / 'server.key'}",
        "ssl.resource_poll_interval=200ms",
    )
    with (
        Cluster(tmp_path_factory.mktemp("publisher"), 1) as publishing,
        FaultyCluster(tmp_path_factory.mktemp("faulty"), 2, settings) as cluster,
    ):
        run_script(cluster.nodes[0], publishing.nodes[0])
        yield cluster


def run_script(node, publisher):
    node.sql("SET GLOBAL cluster.retention.interval = '200ms', audit.enabled = true")
    node.sql(
        """CREATE TABLE t (id int PRIMARY KEY, ts timestamptz) CLUSTERED INTO 1 SHARDS
        WITH (number_of_replicas = 1, "retention.column" = 'ts', "retention.period" = '1 day')"""
    )
    node.sql("INSERT INTO t VALUES (1, 0), (2, now()), (3, now())")
    wait_until_green(node)
    wait_for(node, "SELECT id FROM t ORDER BY id", [[2], [3]])
    node.sql("""CREATE MATERIALIZED VIEW v CLUSTERED INTO 1 SHARDS WITH ("refresh.every" = '1 second')
        AS SELECT max(id) AS id FROM t""")
    node.sql("INSERT INTO t VALUES (4, now())")

    publisher.sql("CREATE TABLE published (id int) CLUSTERED INTO 1 SHARDS")
    publisher.sql("INSERT INTO published VALUES (7)")
    publisher.sql("CREATE PUBLICATION p FOR TABLE published")
    node.sql(f"CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1:{publisher.psql_port}?user=crate' PUBLICATION p")

    node.sql("CREATE TABLE notes (body text) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    node.sql("CREATE INDEX ON notes (md5(repeat(body, 30000)))")  # A flush leaves this to the background.
    node.sql("INSERT INTO notes SELECT 'note' || n FROM generate_series(1001, 3100) n")
    node.sql("OPTIMIZE TABLE notes")

    node.sql("CREATE TABLE samples (series_id bigint PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
    node.sql("CREATE TABLE saved (id int) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    node.sql("INSERT INTO saved VALUES (5)")
    node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
    node.sql("CREATE SNAPSHOT POLICY hourly REPOSITORY r TABLE t WITH (schedule = '1 hour')")
    node.sql("CREATE ALERT a WITH (interval = '1s') AS SELECT 1 AS value")
    node.sql("CREATE SNAPSHOT r.manual TABLE saved WITH (wait_for_completion = true)")
    node.sql("DROP TABLE saved")
    for _ in polls(60):  # A restore fails if a download does, and each node's first download does.
        try:
            node.sql("RESTORE SNAPSHOT r.manual TABLE saved WITH (wait_for_completion = true)")
            break
        except SqlError as error:
            assert "An internal error occurred: RuntimeError" in error.message
    node.sql("ALTER TABLE saved SET (number_of_shards = 2)")
    node.sql("CREATE TABLE aged (day int) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) WITH (number_of_replicas = 0)")
    node.sql("INSERT INTO aged VALUES (1)")
    for target in ("REPOSITORY r", "LOCAL"):
        node.sql(f"ALTER TABLE aged PARTITION (day = 1) MOVE TO {target}")

    wait_for(node, "SELECT id FROM saved", [[5]])
    wait_for(node, "SELECT id FROM published", [[7]])
    wait_for(node, "SELECT id FROM v", [[4]])
    wait_for(node, "SELECT last_success IS NOT NULL FROM sys.snapshot_policies", [[True]])
    wait_for(node, "SELECT name FROM sys.users WHERE name = 'first'", [["first"]])


def test_every_task_reports_its_error_and_works_again(cluster):
    node, missing = cluster.nodes[0], {task.label for task in Task}
    for number, _ in enumerate(polls(60, interval_s=0.2)):
        if not (missing := missing - {name for (name,) in node.sql(RECOVERED)["rows"]}):
            break
        if number % 10 == 0:  # Shards are merged and become idle a while after a write.
            node.sql("INSERT INTO t VALUES (?, now())", [-number])
    assert missing == set()
    assert [one.process.poll() for one in cluster.nodes] == [None, None]
    logs = "".join(one.log.read_text() for one in cluster.nodes)
    assert [task.label for task in Task if f"RuntimeError: injected into {task.label}\n" not in logs] == []


def test_the_metrics_show_the_errors_and_the_successes(cluster):
    families = text_string_to_metric_families(request(cluster.nodes[0], "GET", "/metrics")[1].decode())
    values = {
        one.name: one.value for family in families for one in family.samples if "row_counts" in one.labels.values()
    }
    assert (values["cratepy_task_failures_total"], values["cratepy_task_failing"]) == (1, 0)
    assert values["cratepy_task_last_success_timestamp_seconds"] > values["cratepy_task_last_failure_timestamp_seconds"]


def test_only_the_master_runs_the_masters_tasks(cluster):
    query = "SELECT node['name'] FROM sys.background_tasks WHERE name = 'retention' AND state <> 'standby'"
    assert cluster.nodes[0].sql(query)["rows"] == [[cluster.master().name]]


def test_every_task_that_runs_for_long_is_supervised_or_listed(cluster):
    """This also finds the loops that have a condition, and those that wait for a channel."""
    for node in cluster.nodes:
        stacks = json.loads(node.data.with_suffix(".tasks").read_text())
        assert len(stacks) > 5
        assert [stack for stack in stacks if (STOPPING | HOSTS | NESTED).isdisjoint(stack)] == []
