"""The indexes in a data directory of an earlier commit keep their definitions, and still serve.

Commit 488a83ef wrote the fixture with ``STATEMENTS``. Its cluster state has an analyzed expression and all clauses.
"""

import tarfile
from pathlib import Path

import pytest

from harness.processes import Cluster

pytestmark = pytest.mark.processes

FIXTURE = Path(__file__).parent / "index_definitions.tar.gz"
STATEMENTS = (
    "CREATE TABLE t (id int PRIMARY KEY, email text, n int) CLUSTERED INTO 1 SHARDS",
    "INSERT INTO t SELECT g, 'User' || g, g % 1000 FROM generate_series(1, 3000) AS s (g)",
    "CREATE INDEX by_email ON t (lower(email) text_pattern_ops)",
    "CREATE INDEX by_n ON t (n DESC NULLS LAST) INCLUDE (email) WITH (fillfactor = 70) WHERE n > 0",
    "COMMENT ON INDEX by_n IS 'For lists'",
)


def test_indexes_keep_their_clauses_and_find_old_and_new_rows(tmp_path):
    with tarfile.open(FIXTURE) as archive:
        archive.extractall(tmp_path)
    with Cluster(tmp_path, size=1, name="indexes") as cluster:
        sql = cluster.nodes[0].sql
        shown = dict(sql("SELECT indexname, indexdef FROM pg_indexes WHERE tablename = 't'")["rows"])
        assert shown["by_email"].endswith("(lower(email) text_pattern_ops)")
        assert shown["by_n"].endswith("(n DESC NULLS LAST) INCLUDE (email) WITH (fillfactor='70') WHERE (n > 0)")
        assert sql("SELECT obj_description('by_n'::regclass, 'pg_class')")["rows"] == [["For lists"]]
        sql("INSERT INTO t VALUES (5000, 'USER7', 7)")
        sql("OPTIMIZE TABLE t")
        for condition, ids in {"lower(email) = 'user7'": [7, 5000], "n = 7": [7, 1007, 2007, 5000]}.items():
            query = f"SELECT id FROM t WHERE {condition}"
            assert sorted(row[0] for row in sql(query)["rows"]) == ids
            assert "stored_indexes: taken" in str(sql(f"EXPLAIN ANALYZE {query}")["rows"])
        cluster.discard()
