"""The error for an unknown column suggests a visible name that differs only in case."""

import psycopg
import pytest


def error_of(session, statement):
    with pytest.raises(psycopg.Error) as raised:
        session.execute(statement)
    return raised.value.diag.message_primary


def test_a_column_that_differs_only_in_case_is_suggested(connect):
    session = connect()
    session.execute('CREATE TEMP TABLE t ("Title" text, n int, o object AS ("Key" int))')
    for statement in (
        "SELECT title FROM t",
        "SELECT t.Title FROM t",
        "SELECT (SELECT title) FROM t",
        "SELECT title FROM (SELECT * FROM t) s",
        "INSERT INTO t (title) VALUES ('a')",
        "UPDATE t SET title = 'a'",
        "ALTER TABLE t DROP COLUMN title",
    ):
        assert error_of(session, statement).endswith('title unknown. Did you mean "Title"?'), statement
    assert error_of(session, "SELECT o['key'] FROM t") == "Column o['key'] unknown. Did you mean ['Key']?"
    for statement in ("SELECT titel FROM t", "SELECT s.title FROM t, (SELECT 1) s"):
        assert "mean" not in error_of(session, statement)


def test_a_column_that_the_user_cannot_see_is_not_suggested(cluster, connect):
    admin = connect()
    admin.execute('CREATE TABLE suggested ("Title" text, n int)')
    admin.execute("CREATE VIEW suggested_view AS SELECT n FROM suggested")
    admin.execute("CREATE USER suggested_to")
    admin.execute("GRANT DQL ON VIEW suggested_view TO suggested_to")
    user = connect()
    user.execute("SET SESSION AUTHORIZATION suggested_to")
    assert error_of(user, "SELECT title FROM suggested_view") == "Column title unknown"
    for statement in ("SELECT title FROM suggested", "INSERT INTO suggested (title) VALUES ('a')"):
        assert "Title" not in error_of(user, statement)
    admin.execute("DROP VIEW suggested_view; DROP TABLE suggested; DROP USER suggested_to")
