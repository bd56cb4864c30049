"""Tests that the failure of one table, view or role never stops an import, and that an outage does."""

import json

import psycopg
import pytest

from cratepy.server.cli import main
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from tests.imports.reports import ANSWERS, read_lists
from tests.imports.test_generated_moves import move  # noqa: F401

ERRORS = [
    UnicodeEncodeError("utf-8", "\ud83d", 0, 1, "surrogates not allowed"),
    RequestFailed("InternalError[broken]", 500),
    RequestFailed("no answer"),
]


def _fail_when(monkeypatch, is_failing, error):
    request = NodeClient.request

    def fail(client, path, body=None, **options):
        if is_failing(json.loads(body)["stmt"]):
            raise error
        return request(client, path, body, **options)

    monkeypatch.setattr(NodeClient, "request", fail)


def _create_two_of_each(source):
    for name in ("b", "a"):
        source.execute(f"CREATE TABLE drawn.{name} (in_{name} int PRIMARY KEY); INSERT INTO drawn.{name} VALUES (1)")
        source.execute(f"CREATE VIEW drawn.v{name} AS SELECT in_b AS of_{name} FROM drawn.b")


@pytest.mark.parametrize("error", ERRORS, ids=str)
def test_a_table_and_a_view_fail_alone_whatever_the_error(move, monkeypatch, capsys, error):  # noqa: F811
    _create_two_of_each(move.source)
    with monkeypatch.context() as patch:
        _fail_when(patch, lambda sql: "of_a" in sql or (sql.startswith("INSERT") and "in_a" in sql), error)
        assert move.run() == 1
    assert read_lists(capsys.readouterr().out) == {"Failed": {"table drawn.a", "view drawn.va"}}
    assert move.target.execute("SELECT * FROM drawn.vb").fetchall() == [(1,)]
    assert move.run() == 0
    assert move.list_tables() >= {"a", "b"}


def test_an_outage_ends_the_import(move, monkeypatch, capsys):  # noqa: F811
    _create_two_of_each(move.source)
    inserts = []

    def is_down(statement):
        inserts.extend([statement] * statement.startswith("INSERT"))
        return bool(inserts)

    _fail_when(monkeypatch, is_down, ERRORS[-1])
    assert move.run() == 1
    printed = capsys.readouterr().err
    assert "Run the same command again" in printed
    assert "table 2 of 2" not in printed


def test_no_grant_opens_what_a_failed_denial_or_membership_would_close(
    source_node, connect, import_cratedb, monkeypatch, capsys
):
    with psycopg.connect(source_node.dsn, autocommit=True, dbname="shut") as source:
        source.execute("""
            CREATE TABLE secret (id int PRIMARY KEY); CREATE ROLE limited; CREATE USER member; CREATE USER outsider;
            GRANT limited TO member; GRANT DDL ON SCHEMA shut TO member; GRANT DML ON SCHEMA shut TO outsider;
            DENY DQL ON TABLE secret TO outsider; GRANT DQL ON SCHEMA shut TO outsider
        """)
        target = connect()
        granted = "SELECT type, grantee FROM sys.privileges WHERE ident = 'shut' ORDER BY 1"
        try:
            with monkeypatch.context() as patch:
                _fail_when(patch, lambda sql: sql.startswith(("DENY", 'GRANT "limited"')), ERRORS[1])
                assert import_cratedb(source_node.http_port, "--schema=shut") == 1
            lists = read_lists(capsys.readouterr().out)
            assert lists["Failed"] >= {"user member", 'privilege DENY DQL ON TABLE "shut"."secret" TO "outsider"'}
            assert 'GRANT DQL ON SCHEMA "shut" TO "outsider"' in lists[ANSWERS]
            assert target.execute(granted).fetchall() == [("DML", "outsider")]
            assert import_cratedb(source_node.http_port, "--schema=shut") == 0
            assert len(target.execute(granted).fetchall()) == 3
        finally:
            for session in (source, target):
                session.execute("DROP USER IF EXISTS member; DROP USER IF EXISTS outsider; DROP ROLE IF EXISTS limited")


def test_what_postgres_cannot_read_fails_alone(postgres_database, cluster, connect, capsys):
    """The catalog's search for unusual values reads the first table. Only the checksum reads the second."""
    postgres_database.execute("""
        CREATE SCHEMA partly; CREATE USER visitor PASSWORD 'hush'; GRANT USAGE ON SCHEMA partly TO visitor;
        CREATE TABLE partly.hidden (at timestamptz); CREATE SEQUENCE partly.numbers;
        CREATE TABLE partly.late (id int); CREATE TABLE partly.plain (id int); INSERT INTO partly.plain VALUES (1);
        GRANT SELECT ON partly.late, partly.plain TO visitor; ALTER USER visitor SET lock_timeout = '200ms'
    """)
    info = postgres_database.info
    source = f"postgresql://visitor:hush@127.0.0.1:{info.port}/{info.dbname}"
    try:
        with postgres_database.transaction():
            postgres_database.execute("LOCK partly.late")
            target = f"--url=127.0.0.1:{cluster.nodes[0].http_port}"
            assert main(["import-postgres", source, target, "--schema=partly"]) == 1
    finally:
        postgres_database.execute("DROP OWNED BY visitor; DROP USER visitor")
    failed = read_lists(capsys.readouterr().out)["Failed"]
    assert failed == {"table partly.hidden", "table partly.late", "sequence partly.numbers"}
    assert connect().execute("SELECT * FROM partly.plain").fetchall() == [(1,)]
