"""Tests that short upserts of large stored rows keep to ``memory.limit``, although they are rehearsed first."""

import psycopg
import pytest

from harness.processes import Cluster, peak_memory_mib


def test_a_batch_of_upserts_stops_at_its_failure_without_holding_all_stored_rows(tmp_path):
    with Cluster(tmp_path, size=1, settings=("memory.limit=512mb",)) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n < 100), body text) CLUSTERED INTO 1 SHARDS")
        for first in range(0, 800, 50):
            ids = f"generate_series({first}, {first + 49}) AS s (id)"
            node.sql(f"INSERT INTO t SELECT id, 0, repeat(md5(id::text), 6000) FROM {ids}")
        items = [(key, 1) for key in range(800)]
        items[200:200] = [(150, 60), (3, 7), (150, 60), (-1, 0), (3, 99)]
        upsert = "INSERT INTO t (id, n) VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n"
        with (
            psycopg.connect(host="127.0.0.1", port=node.psql_port, user="crate", autocommit=True) as connection,
            peak_memory_mib(node) as peak,
            pytest.raises(psycopg.errors.CheckViolation),
        ):
            connection.cursor().executemany(upsert, items)
        node.sql("REFRESH TABLE t")
        counts = node.sql("SELECT n, count(*) FROM t GROUP BY n ORDER BY n")["rows"]
        assert counts == [[0, 600], [1, 198], [8, 1], [61, 1]]
        assert peak() < 512
        cluster.discard()
