"""Compares with PostgreSQL what writes with a join return, and what they store in an integer."""

import re

import psycopg
import pytest

from tests.postgres.session_steps import play

#: PostgreSQL gets the statements without the parts in braces.
SETUP = """
CREATE TABLE t (id int PRIMARY KEY, n int) {CLUSTERED INTO 3 SHARDS};
CREATE TABLE s (id int PRIMARY KEY, x int, label text, tags text[]) {CLUSTERED INTO 2 SHARDS};
INSERT INTO s VALUES (1, 0, 'a label that is no short string', ARRAY['a', 'b']), (2, 7, NULL, NULL), (9, 9, 'c', NULL)
"""
RESET = "DELETE FROM t; INSERT INTO t VALUES (1, 1), (2, 3), (3, 5)"
UPDATE = "UPDATE t SET n = n + 1 FROM s WHERE s.id = t.id"
DELETE = "DELETE FROM t USING s WHERE s.id = t.id"


@pytest.fixture(scope="module")
def compare(cluster, shared_postgres):
    """Return a function that plays steps in both databases, and compares their outcomes and then the table."""

    def open_session():
        session = psycopg.connect(cluster.nodes[0].dsn, autocommit=True)
        session.execute("SET profile = postgres; SET search_path = joined_writes")
        return session

    def open_postgres():
        return psycopg.connect(shared_postgres.dsn, autocommit=True, options="-c search_path=joined_writes")

    def compare_steps(*steps):
        outcomes, expected = (
            [sorted(outcome) if isinstance(outcome, list) else outcome for outcome in played]
            for played in (play(connect, (*steps, "c: SELECT * FROM t"), RESET) for connect in sessions)
        )
        assert outcomes == expected

    sessions = open_session, open_postgres
    with open_session() as session, open_postgres() as postgres:
        postgres.execute("CREATE SCHEMA joined_writes;" + re.sub("{.*}", "", SETUP))
        for statement in re.sub("[{}]", "", SETUP).split(";"):
            session.execute(statement)
        yield compare_steps
        session.execute("DROP SCHEMA joined_writes CASCADE")


@pytest.mark.parametrize("write", [UPDATE, DELETE])
@pytest.mark.parametrize("items", ["s.x", "t.id, s.id, n + x, upper(label), tags[2]", "t.*, s.*", "n / x", "s.y"])
def test_returning_reads_the_joined_row(compare, write, items):
    compare(f"c: {write} RETURNING {items}")


@pytest.mark.parametrize("write", [UPDATE, DELETE])
def test_returning_reads_the_joined_row_of_a_row_that_has_changed(compare, write):
    compare("a: UPDATE t SET n = 20 WHERE id = 2", f"b waits: {write} RETURNING n, s.*", "a: COMMIT", "b: COMMIT")


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET n = v.m + 1 FROM (VALUES (1, 4), (3, 6)) v (k, m) WHERE k = id RETURNING k, m, n",
        "UPDATE t SET n = t.n + 1 FROM t old WHERE old.id = t.id RETURNING old.n, t.n",
        "UPDATE t SET id = x FROM s WHERE s.id = t.id RETURNING t.id, s.id",
        f"WITH changed AS ({UPDATE} RETURNING x) SELECT sum(x) FROM changed",
        "UPDATE t SET n = n * 1.5",
        "UPDATE t SET n = n * -1.5 WHERE id = 2 RETURNING n",
        "UPDATE t SET n = n * 1.5::float8",
        "UPDATE t SET n = x / 2.0 FROM s WHERE s.id = t.id",
        "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = t.n * 1.5",
        "MERGE INTO t USING s ON s.id = t.id WHEN MATCHED THEN UPDATE SET n = n * 1.5",
        "CREATE TEMPORARY TABLE copied AS SELECT * FROM t",
    ],
)
def test_a_write_gives_the_same_rows_and_count(compare, statement):
    compare(f"c: {statement}")
