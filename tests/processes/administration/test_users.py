"""Tests that privileges apply promptly on every node, to prepared statements and catalog tables too."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, Node, polls

PASSWORD = "correct horse"


@pytest.fixture
def ann(cluster: Cluster) -> Iterator[Cluster]:
    """Yield the cluster with a table, a view over another table, and a user without privileges."""
    first = cluster.nodes[0]
    first.sql("CREATE USER ann WITH (password = ?, search_path = 'hers')", [PASSWORD])
    first.sql("CREATE TABLE hers.notes (id INTEGER PRIMARY KEY, t TEXT)")
    first.sql("CREATE TABLE others.secret (t TEXT)")
    first.sql("CREATE VIEW hers.seen AS SELECT count(*) AS n FROM others.secret")
    yield cluster
    first.sql("DROP USER ann")
    first.sql("DROP VIEW hers.seen")
    first.sql("DROP TABLE hers.notes")
    first.sql("DROP TABLE others.secret")


def _connect(node: Node, **options: Any) -> psycopg.Connection[Any]:
    return psycopg.connect(
        host="127.0.0.1", port=node.psql_port, user="ann", password=PASSWORD, dbname="crate", autocommit=True, **options
    )


def test_privilege_changes_take_effect_on_every_node(ann: Cluster) -> None:
    first, second, third = ann.nodes
    with _connect(second, prepare_threshold=0) as connection:

        def ask(text: str, *values: object) -> Any:
            return connection.execute(text, values).fetchall()

        with pytest.raises(psycopg.errors.InvalidSchemaName):
            ask("SELECT * FROM notes")
        assert third.sql("GRANT DQL, DML ON TABLE hers.notes TO ann")["rowcount"] == 2
        for _ in polls(30):
            if ask("SELECT table_name FROM information_schema.tables WHERE table_schema = 'hers'") == [("notes",)]:
                break
        connection.execute("INSERT INTO notes (id, t) VALUES (%s, %s)", (1, "x"))
        assert ask("SELECT t FROM notes WHERE id = %s", 1) == [("x",)]
        assert ask(
            "SELECT has_table_privilege('hers.notes', 'SELECT'), has_table_privilege('others.secret', 'SELECT')"
        ) == [(True, False)]
        assert ask("SELECT count(*) FROM pg_class WHERE relname = 'secret'") == [(0,)]
        with pytest.raises(psycopg.errors.UndefinedTable):
            ask("SELECT * FROM seen")
        first.sql("GRANT DQL ON VIEW hers.seen TO ann")
        for _ in polls(30):
            try:
                assert ask("SELECT n FROM seen") == [(0,)]
                break
            except psycopg.errors.UndefinedTable:
                continue
        first.sql("DENY DQL ON TABLE hers.notes TO ann")
        for _ in polls(30):
            try:
                ask("SELECT t FROM notes WHERE id = %s", 1)
            except psycopg.errors.InsufficientPrivilege as refused:
                assert "Missing 'DQL' privilege for user 'ann'" in str(refused)
                break
        else:
            raise AssertionError("a prepared statement went on without the right to it")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            ask("CREATE USER eve")
    statements = [row[0] for row in first.sql("SELECT stmt FROM sys.jobs_log WHERE stmt LIKE '%ann%'")["rows"]]
    assert statements
    assert all(PASSWORD not in statement for statement in statements)


def test_the_first_user_comes_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CRATEPY_PASSWORD_FILE", str(tmp_path / "password"))
    (tmp_path / "password").write_text(f"{PASSWORD}\n")

    def log_in(node: Node, password: str) -> str:
        found = subprocess.run(
            ["psql", "-h", "127.0.0.1", "-p", str(node.psql_port), "-U", "admin", "doc", "-Atc", "CREATE USER eve"],
            env={**os.environ, "PGPASSWORD": password},
            capture_output=True,
            text=True,
            check=False,
        )
        return found.stdout + found.stderr

    with Cluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        for _ in polls(30):
            if node.sql("SELECT count(*) FROM sys.users")["rows"] == [[2]]:
                break
        assert log_in(node, PASSWORD) == "CREATE 1\n"
        node.stop()
        (tmp_path / "password").write_text("another one")
        node.start()
        cluster.wait_ready()
        assert "authentication failed" in log_in(node, "another one"), "a user who exists is left as he is"
        assert "already exists" in log_in(node, PASSWORD)


def test_discard_all_returns_to_the_user_who_logged_in(cluster: Cluster) -> None:
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session:
        session.execute("CREATE USER discarded; SET SESSION AUTHORIZATION discarded")
        session.execute("DISCARD ALL")
        assert session.execute("SELECT current_user, session_user").fetchall() == [("crate", "crate")]
        session.execute("DROP USER discarded")
