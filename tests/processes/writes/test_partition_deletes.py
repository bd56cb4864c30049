"""Tests which partitions a DELETE with a subquery drops."""

from __future__ import annotations

from typing import Any

import pytest

from harness.processes import Cluster
from tests.processes.connections import with_asyncpg

_PARTITIONS = "SELECT values['batch'] FROM information_schema.table_partitions WHERE table_name = 'loads'"


@pytest.mark.parametrize(
    ("condition", "partitions", "rows"),
    [
        ("batch < (SELECT max(batch) FROM loads)", {2, None}, [3, 4]),
        ("batch NOT IN (SELECT batch FROM loads WHERE n = 1)", {1, None}, [1, 2, 4]),
        ("NOT EXISTS (SELECT 1 FROM loads other WHERE other.batch < loads.batch)", {2}, [3]),
        ("batch IN (SELECT 1 WHERE loads.n = 2)", {1, 2, None}, [1, 3, 4]),
    ],
)
def test_a_partition_is_dropped_if_only_its_values_decide(
    cluster: Cluster, condition: str, partitions: set[int | None], rows: list[int]
) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE loads (batch INT, n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (batch)")

    async def delete(connection: Any) -> list[int]:
        prepared = await connection.prepare(f"DELETE FROM loads WHERE {condition}")
        await prepared.fetch()  # The table has no partition yet.
        await connection.execute("INSERT INTO loads VALUES (1, 1), (1, 2), (2, 3), (NULL, 4)")
        await prepared.fetch()
        assert prepared.get_statusmsg() == f"DELETE {4 - len(rows)}"
        return [n for (n,) in await connection.fetch("SELECT n FROM loads ORDER BY n")]

    try:
        assert with_asyncpg(node, delete) == rows
        assert {batch for (batch,) in node.sql(_PARTITIONS)["rows"]} == partitions
    finally:
        node.sql("DROP TABLE loads")


def test_each_item_of_a_bulk_delete_counts_the_rows_of_its_partitions(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE loads (o OBJECT AS (batch INT)) CLUSTERED INTO 2 SHARDS PARTITIONED BY (o['batch'])")
    try:
        node.sql("INSERT INTO loads SELECT {batch = n / 5} FROM generate_series(2, 10) AS series (n)")
        reply = node.sql("DELETE FROM loads WHERE o['batch'] <= (SELECT ?::int)", bulk_args=[[0], [0], [1]])
        assert [item["rowcount"] for item in reply["results"]] == [3, 0, 5]
        assert len(node.sql(_PARTITIONS)["rows"]) == 1
    finally:
        node.sql("DROP TABLE loads")


def test_a_partition_that_may_not_be_dropped_loses_its_rows(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE loads (batch INT, n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (batch)")
    node.sql("INSERT INTO loads VALUES (1, 1), (1, 2)")
    node.sql("REFRESH TABLE loads")
    node.sql('ALTER TABLE loads PARTITION (batch = 1) SET ("blocks.metadata" = true)')
    try:
        assert node.sql("DELETE FROM loads WHERE batch IN (SELECT 1)")["rowcount"] == 2
    finally:
        node.sql('ALTER TABLE loads PARTITION (batch = 1) SET ("blocks.metadata" = false)')
        node.sql("DROP TABLE loads")
