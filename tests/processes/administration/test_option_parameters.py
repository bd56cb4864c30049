"""Tests parameters in the options of statements, over both protocols."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from harness.processes import Cluster, SqlError
from tests.processes.connections import with_asyncpg

pytestmark = pytest.mark.one_node

_SETTINGS = (
    "SELECT number_of_shards, number_of_replicas, settings['refresh_interval'] FROM information_schema.tables "
    "WHERE table_name = ?"
)


def test_options_take_the_values_of_each_execution(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE tuned (id INT) CLUSTERED INTO ? SHARDS WITH (number_of_replicas = ?)", [2, 0])
    for interval in (2500, 700):
        node.sql("ALTER TABLE tuned SET (refresh_interval = ?)", [interval])
        assert node.sql(_SETTINGS, ["tuned"])["rows"] == [[2, "0", interval]]
    with pytest.raises(SqlError, match="as a time value"):
        node.sql("ALTER TABLE tuned SET (refresh_interval = ?)", ["soon"])
    file = tmp_path / "rows"
    file.write_text("id\n1\n")
    summary = node.sql("COPY tuned FROM ? WITH (format = ?) RETURN SUMMARY", [str(file), "csv"])
    assert summary["rows"][0][summary["cols"].index("success_count")] == 1
    node.sql("SET GLOBAL TRANSIENT stats = ?", [{"jobs_log_size": 9876}])
    assert node.sql("SELECT settings['stats']['jobs_log_size'] FROM sys.cluster")["rows"] == [[9876]]
    node.sql("RESET GLOBAL stats.jobs_log_size")
    node.sql("DROP TABLE tuned")


def test_a_driver_prepares_a_statement_with_parameters_in_its_options(cluster: Cluster) -> None:
    node = cluster.nodes[0]

    async def create(connection: Any) -> None:
        text = "CREATE TABLE prepared_options (id INT) CLUSTERED INTO $1 SHARDS WITH (number_of_replicas = $2)"
        assert await connection.execute(text, 1, "0") == "CREATE 1"
        await connection.executemany("ALTER TABLE prepared_options SET (refresh_interval = $1)", [("5",), ("2s",)])

    with_asyncpg(node, create)
    assert node.sql(_SETTINGS, ["prepared_options"])["rows"] == [[1, "0", 2000]]
    node.sql("DROP TABLE prepared_options")


def test_a_parameter_names_a_partition(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE tuned_days (day TIMESTAMP, n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)")
    node.sql("INSERT INTO tuned_days VALUES (0, 1), (86400000, 2)")
    node.sql("ALTER TABLE tuned_days PARTITION (day = ?) SET (number_of_replicas = ?)", ["1970-01-02", 0])
    replicas = node.sql(
        "SELECT number_of_replicas FROM information_schema.table_partitions WHERE table_name = 'tuned_days' "
        "ORDER BY values['day']"
    )
    assert replicas["rows"] == [["0-1"], ["0"]]
    node.sql("DROP TABLE tuned_days")
