"""Tests that pg_dump prints what it leaves out, and psql whose privileges the restored views get."""

import shutil

import pytest

from harness.processes import Cluster
from tests.postgres.test_dumps import restore, run

pytestmark = pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")


def test_a_dump_names_its_omissions_and_a_restore_the_owner_of_its_views(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE t (day INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) WITH (refresh_interval = 500)")
        node.sql("INSERT INTO t VALUES (1)")
        node.sql("CREATE VIEW v AS SELECT 1 AS n")
        node.sql("CREATE VIEW w AS SELECT 2 AS n")
        views = run("pg_dump", "--no-owner", "--table=doc.[vw]", node.dsn)
        assert views.stderr == b""
        node.sql("DROP VIEW v, w")
        assert restore(node.dsn, views.stdout).count(b"its views read whatever 'crate' may read") == 1

        node.sql("CREATE USER ann")
        node.sql("CREATE ANALYZER own (TOKENIZER whitespace)")
        node.sql("ALTER TABLE t PARTITION (day = 1) SET (refresh_interval = 0)")
        node.sql("SET GLOBAL promql.replica_label = 'copy'")
        listed = b": users and privileges, custom analyzers, settings of single partitions, cluster settings\n"
        assert run("pg_dump", node.dsn).stderr.count(listed) == 1
        assert run("env", "PGAPPNAME=backup", "pg_dump", "--verbose", node.dsn).stderr.count(listed) == 1
