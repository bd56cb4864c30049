"""Tests bulk inserts of log records: a conflicting row fails alone, or is kept with ``mapping.keep_conflicts``."""

from __future__ import annotations

from typing import Any

import pytest

from harness.processes import Cluster

OBJECTS: list[Any] = [{"http.status": 200, "n": 1}, {"http.status": "timeout"}, 5, {"n": "x"}, {"http.status": 404}]


@pytest.mark.parametrize(("keeps", "written"), [(False, [0, 4]), (True, [0, 1, 3, 4])])
def test_a_bulk_request_writes_the_rows_that_it_can(cluster: Cluster, keeps: bool, written: list[int]) -> None:
    first, second, third = cluster.nodes
    first.sql(
        "CREATE TABLE records (id INT, v OBJECT AS (n INT)) CLUSTERED INTO 2 SHARDS "
        f'WITH ("mapping.keep_conflicts" = {keeps})'
    )
    try:
        # Without the non-object row, the parameter has a type and the request takes a different code path.
        for node, ids in ((first, [0, 1, 2, 3, 4]), (second, [0, 1, 3, 4])):
            results = node.sql("INSERT INTO records VALUES (?, ?)", bulk_args=[[i, OBJECTS[i]] for i in ids])["results"]
            assert [i for i, result in zip(ids, results, strict=True) if result["rowcount"] == 1] == written
        third.sql("REFRESH TABLE records")
        found = third.sql("SELECT v, v['http.status'] FROM records ORDER BY id")["rows"]
        assert found == [[OBJECTS[i], {0: 200, 4: 404}.get(i)] for i in written for _ in range(2)]
        counts = third.sql(
            "SELECT column_name, sum(total_count), count(*) FROM sys.object_conflicts "
            "WHERE table_name = 'records' GROUP BY 1 ORDER BY 1"
        )["rows"]
        assert counts == ([["v['http.status']", 2, 2], ["v['n']", 2, 2]] if keeps else [])
    finally:
        first.sql("DROP TABLE records")


@pytest.mark.parametrize(
    ("first", "kept", "read"),
    [(1, 2**64, None), (1, "NaN", "NaN"), ([1], [2**64], None), ([1], [2, "Infinity"], [2, "Infinity"])],
)
def test_a_kept_value_reads_the_same_everywhere_after_its_key_is_widened(
    cluster: Cluster, first: Any, kept: Any, read: Any
) -> None:
    node, fraction = cluster.nodes[0], [0.5] if isinstance(first, list) else 0.5
    node.sql(
        "CREATE TABLE widened (id INT PRIMARY KEY, o OBJECT) CLUSTERED INTO 1 SHARDS "
        'WITH ("mapping.keep_conflicts" = true, number_of_replicas = 0)'
    )
    try:
        node.sql("INSERT INTO widened VALUES (?, ?)", bulk_args=[[i, {"x": first}] for i in range(1, 301)])
        node.sql("INSERT INTO widened VALUES (0, ?)", [{"x": kept}])
        node.sql("OPTIMIZE TABLE widened")
        node.sql("INSERT INTO widened VALUES (301, ?)", [{"x": fraction}])
        for step in ("REFRESH TABLE widened", "OPTIMIZE TABLE widened WITH (max_num_segments = 1)"):
            node.sql(step)
            for condition in ("id IN (0, 301)", "id % 301 = 0"):
                rows = node.sql(f"SELECT o['x'] FROM widened WHERE {condition} ORDER BY id")["rows"]
                assert rows == [[read], [fraction]], (step, condition)
    finally:
        node.sql("DROP TABLE widened")
