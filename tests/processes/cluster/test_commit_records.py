"""Tests that statements cannot reach the commit table, that its health is visible, and that it can be replaced."""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError
from tests.processes.waiting import wait_for

TABLE = "sys.commit_records"
CHECK = "SELECT passed FROM sys.checks WHERE id = 150"


def commit_across_shards(node: Node, first_id: int) -> None:
    with psycopg.connect(node.dsn, options="-c transactions=on") as session:
        session.execute(f"INSERT INTO t SELECT * FROM generate_series({first_id}, {first_id + 9})")


def test_only_reports_of_health_show_the_table(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1, settings=(f"path.repo={tmp_path}",)) as cluster:
        node = cluster.node(0)
        node.sql("SET GLOBAL cluster.max_shards_per_node = 2")
        node.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS")
        assert node.sql(CHECK)["rows"] == []
        commit_across_shards(node, 0)
        node.sql("SET GLOBAL cluster.max_shards_per_node = 3")
        node.sql("CREATE TABLE last (id INT) CLUSTERED INTO 1 SHARDS")
        node.sql("CREATE REPOSITORY r TYPE fs WITH (location = ?)", [str(tmp_path / "repository")])
        node.sql("CREATE USER app WITH (password = 'secret')")
        node.sql("GRANT DQL, DML, DDL TO app")
        with psycopg.connect(node.dsn, user="app", password="secret", autocommit=True) as app:
            for statement in (
                f"SELECT * FROM {TABLE}",
                f"CREATE VIEW v AS SELECT * FROM {TABLE}",
                f"COPY {TABLE} TO DIRECTORY '{tmp_path}'",
                f"INSERT INTO {TABLE} VALUES ('x')",
                f"UPDATE {TABLE} SET changes = ''",
                f"DELETE FROM {TABLE}",
                f"TRUNCATE {TABLE}",
                f"DROP TABLE {TABLE}",
                f"ALTER TABLE {TABLE} SET (number_of_shards = 2)",
                f"ALTER TABLE {TABLE} CLOSE",
                f"ALTER TABLE {TABLE} RENAME TO other",
                f"ALTER CLUSTER SWAP TABLE t TO {TABLE}",
                f"CREATE UNIQUE INDEX ON {TABLE} (changes)",
                f"CREATE PUBLICATION p FOR TABLE {TABLE}",
                f"CREATE SNAPSHOT r.named TABLE {TABLE}",
            ):
                with pytest.raises(SqlError, match=r"commit_records.* (is internal|unknown)"):
                    node.sql(statement)
                with pytest.raises(psycopg.Error, match=r"unknown|privilege|may write files"):
                    app.execute(statement)
            with pytest.raises(psycopg.errors.UndefinedTable):
                app.execute(f"ALTER TABLE {TABLE} REROUTE CANCEL SHARD 0 ON '{node.name}'")
            for report in ("health", "shards", "allocations"):
                assert app.execute(f"SELECT 1 FROM sys.{report} WHERE table_name = 'commit_records'").rowcount == 1
        with pytest.raises(SqlError, match="cannot be dropped"):
            node.sql(f"DROP TABLE IF EXISTS {TABLE}")
        node.sql("ANALYZE")
        node.sql("CREATE PUBLICATION everything FOR ALL TABLES")
        node.sql("CREATE SNAPSHOT r.everything ALL WITH (wait_for_completion = true)")
        for query in (
            "SELECT table_name FROM information_schema.tables",
            "SELECT table_name FROM information_schema.columns",
            "SELECT relname FROM pg_class",
            "SELECT tablename FROM pg_publication_tables",
            "SELECT tables FROM sys.snapshots",
        ):
            listed = str(node.sql(query)["rows"])
            assert ("last" in listed, "commit_records" in listed) == (True, False), query
        assert node.sql(CHECK)["rows"] == [[True]]


def test_an_empty_primary_replaces_lost_records(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1) as cluster:
        node = cluster.node(0)
        node.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS")
        commit_across_shards(node, 0)
        [[path]] = node.sql("SELECT path FROM sys.shards WHERE table_name = 'commit_records'")["rows"]
        node.kill()
        Path(path).rename(tmp_path / "lost")
        node.start()
        cluster.wait_ready()
        wait_for(node, "SELECT table_name FROM sys.health WHERE health = 'RED'", [["commit_records"]])
        assert node.sql(f"{CHECK} AND description LIKE '%doc.t%'")["rows"] == [[False]]
        with (
            psycopg.connect(node.dsn, autocommit=True, options="-c statement_timeout=500") as session,
            pytest.raises(psycopg.errors.QueryCanceled),
        ):
            session.execute("INSERT INTO t VALUES (100)")

        place = f"SHARD 0 ON '{node.name}' WITH (accept_data_loss = true)"
        with pytest.raises(SqlError, match="could repeat old commits"):
            node.sql(f"ALTER TABLE {TABLE} REROUTE PROMOTE REPLICA {place}")
        node.sql("CREATE USER operator WITH (password = 'secret')")
        node.sql("GRANT AL TO operator")
        with psycopg.connect(node.dsn, user="operator", password="secret", autocommit=True) as operator:
            operator.execute(f"ALTER TABLE {TABLE} REROUTE ALLOCATE EMPTY PRIMARY {place}")
        wait_for(node, CHECK, [[True]])
        commit_across_shards(node, 10)
        wait_for(node, "SELECT count(*) FROM t", [[20]])
