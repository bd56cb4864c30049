"""Tests that a session ends with 57P01 when something else removes its temporary table, and leaves the permanent table
untouched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster

Connection = psycopg.Connection[Any]


def _connect(cluster: Cluster) -> Connection:
    return psycopg.connect(cluster.nodes[0].dsn, autocommit=True)


@pytest.fixture(scope="module")
def other(cluster: Cluster) -> Iterator[Connection]:
    """A second session on the same node, and the permanent table."""
    with _connect(cluster) as connection:
        connection.execute("CREATE TABLE shadowed (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        connection.execute("INSERT INTO shadowed VALUES (1)")
        yield connection
        connection.execute("DROP TABLE shadowed")


def _shadow(session: Connection) -> str:
    """Create the temporary table and return its schema."""
    session.execute("CREATE TEMPORARY TABLE shadowed (id INT PRIMARY KEY)")
    found = session.execute("SELECT nspname FROM pg_namespace WHERE oid = pg_my_temp_schema()").fetchone()
    assert found is not None
    return str(found[0])


def _copy(session: Connection) -> None:
    with session.cursor().copy("COPY shadowed FROM STDIN") as copy:
        copy.write_row((2,))


_PATHS: dict[str, Callable[[Connection], object]] = {
    "simple": lambda session: session.execute("DELETE FROM shadowed", prepare=False),
    "prepared": lambda session: session.execute("DELETE FROM shadowed WHERE id = %s", (1,), prepare=True),
    "execute": lambda session: session.execute("EXECUTE forget", prepare=False),
    "batch": lambda session: session.cursor().executemany("DELETE FROM shadowed WHERE id = %s", [(1,), (2,)]),
    "cursor": lambda session: session.execute("FETCH 1 FROM held", prepare=False),
    "copy": _copy,
}


def _assert_ends(session: Connection, other: Connection, path: str) -> None:
    with pytest.raises(psycopg.OperationalError) as raised:
        _PATHS[path](session)
    # In a pipeline psycopg may report the closed connection instead of the error that came before the close.
    assert raised.value.sqlstate == "57P01" or path == "batch"
    with pytest.raises(psycopg.OperationalError):
        session.execute("SELECT 1")
    assert session.closed
    assert other.execute("SELECT id FROM shadowed WHERE id IN (1, 2)").fetchall() == [(1,)]


@pytest.mark.parametrize("path", _PATHS)
def test_every_kind_of_request_ends_the_session(cluster: Cluster, other: Connection, path: str) -> None:
    with _connect(cluster) as session:
        schema = _shadow(session)
        session.execute("PREPARE forget AS DELETE FROM shadowed WHERE id = 1")
        session.execute("DECLARE held CURSOR WITH HOLD FOR SELECT id FROM shadowed")
        _PATHS[path](session)
        other.execute(f"DROP TABLE {schema}.shadowed")
        _assert_ends(session, other, path)


def test_a_rename_by_another_session_ends_the_session(cluster: Cluster, other: Connection) -> None:
    with _connect(cluster) as session:
        other.execute(f"ALTER TABLE {_shadow(session)}.shadowed RENAME TO renamed")
        _assert_ends(session, other, "simple")


def test_a_session_continues_after_removing_its_own_relations(cluster: Cluster, other: Connection) -> None:
    with _connect(cluster) as session:
        for create, remove in (
            ("TABLE shadowed (id INT)", "DROP TABLE shadowed"),
            ("TABLE shadowed AS SELECT 5 AS id", "ALTER TABLE shadowed RENAME TO renamed"),
            ("VIEW shadowed AS SELECT 5 AS id", "DROP VIEW shadowed"),
            ("VIEW shadowed AS SELECT 5 AS id", "DISCARD TEMPORARY"),
        ):
            session.execute(f"CREATE TEMPORARY {create}")
            assert session.execute("SELECT id FROM shadowed WHERE id = 1").fetchall() == []
            session.execute(remove)
            assert session.execute("SELECT id FROM shadowed WHERE id = 1").fetchall() == [(1,)]


def test_another_session_authorization_does_not_uncover_the_permanent_table(
    cluster: Cluster, other: Connection
) -> None:
    other.execute("CREATE USER shadow_writer")
    other.execute("GRANT DQL, DML ON TABLE shadowed TO shadow_writer")
    with _connect(cluster) as session:
        _shadow(session)
        session.execute("SET SESSION AUTHORIZATION shadow_writer")
        with pytest.raises(psycopg.errors.UndefinedTable):
            session.execute("DELETE FROM shadowed WHERE id = 1")
    other.execute("DROP USER shadow_writer")
