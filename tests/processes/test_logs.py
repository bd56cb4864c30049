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
