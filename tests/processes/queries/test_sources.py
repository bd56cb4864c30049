"""Sources that are not spread over shards give their rows once on three nodes."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

import pytest

import cratepy
from harness.processes import Cluster

pytestmark = pytest.mark.processes
ROWS = 60


@pytest.fixture(scope="module", autouse=True)
def _table(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE on_all_nodes (note text) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 0)")
    node.sql(f"INSERT INTO on_all_nodes SELECT 'note' FROM generate_series(1, {ROWS})")
    node.sql("REFRESH TABLE on_all_nodes")


@pytest.mark.parametrize(
    "source",
    [
        "SELECT mountain FROM sys.summits",
        "SELECT typname::text FROM pg_catalog.pg_type WHERE oid < 100",
        "SELECT table_name FROM information_schema.tables WHERE table_schema = 'sys'",
        "SELECT name FROM sys.nodes",
    ],
)
def test_a_system_table_in_a_union_with_a_sharded_table_gives_its_rows_once(cluster: Cluster, source: str) -> None:
    for node in cluster.nodes:
        alone = sorted(node.sql(source)["rows"])
        union = f"{source} UNION ALL SELECT note FROM on_all_nodes"
        assert sorted(node.sql(union)["rows"]) == sorted([*alone, *[["note"]] * ROWS])
        assert node.sql(f"{union} EXCEPT ALL {source}")["rows"] == [["note"]] * ROWS


def test_the_console_lists_each_check_once(cluster: Cluster) -> None:
    page = (Path(cratepy.__file__).parent / "server/console/src/views/checks.jsx").read_text()
    (query,) = re.findall(r"useRows\(`([^`]*)`\)", page)
    for node in cluster.nodes:
        listed = Counter(tuple(row[:3]) for row in node.sql(query)["rows"])
        assert ("cluster", "Cluster", 0) in listed
        assert set(listed.values()) == {1}
