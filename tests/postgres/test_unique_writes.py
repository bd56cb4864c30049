"""Tests what writes do in a table with unique indexes, and compares their results and errors with PostgreSQL's."""

import json
from urllib.error import HTTPError
from urllib.request import urlopen

import psycopg
import pytest
from psycopg.errors import UniqueViolation

SCRIPT = """
CREATE TABLE t (id int PRIMARY KEY, email varchar(30), a int, b int, gone bool, CONSTRAINT pair UNIQUE (a, b))
CREATE UNIQUE INDEX mail ON t (lower(email)) WHERE gone IS NULL
INSERT INTO t VALUES (1, 'Ann', 1, 1), (2, 'Bob', 1, NULL), (3, NULL, 1, NULL)
INSERT INTO t VALUES (4, 'x', 1, 1)
INSERT INTO t VALUES (4, 'x', 2, 2), (5, 'y', 2, 2), (6, 'z', 3, 3)
INSERT INTO t SELECT n, NULL, n % 40, 0, NULL FROM generate_series(100, 140) AS g (n)
INSERT INTO t VALUES (4, 'ANN', 4, 4, true)
INSERT INTO t VALUES (5, 'ANN', 5, 5), (6, 'z', 1, 1), (1, 'y', 7, 7), (8, 'z', 7, 7) ON CONFLICT DO NOTHING RETURNING a
INSERT INTO t VALUES (9, 'x', 1, 1) ON CONFLICT (id) DO NOTHING
INSERT INTO t VALUES (9, 'x', 1, 1) ON CONFLICT (id) DO UPDATE SET a = 0
INSERT INTO t VALUES (2, 'x', 1, 1) ON CONFLICT (id) DO UPDATE SET b = 1
INSERT INTO t VALUES (2, 'bob', 1, 1) ON CONFLICT (b, a) DO NOTHING
INSERT INTO t VALUES (2, 'Anna', 1, 1) ON CONFLICT ON CONSTRAINT pair DO UPDATE SET email = excluded.email RETURNING *
INSERT INTO t AS o VALUES (9, 'BOB') ON CONFLICT (lower(email)) WHERE gone IS NULL DO UPDATE SET b = o.id RETURNING *
INSERT INTO t VALUES (0, 'x', 1, 1) ON CONFLICT (a, b) DO UPDATE SET gone = NULL RETURNING 1 / id
INSERT INTO t VALUES (0, 'x', 0, 0) ON CONFLICT (a, b) DO UPDATE SET gone = NULL RETURNING 1 / id
INSERT INTO t VALUES (9, 'x', 1, 1) ON CONFLICT (a, b) DO UPDATE SET email = 'no' WHERE t.id > 1 RETURNING id
INSERT INTO t VALUES (9, 'x') ON CONFLICT (lower(email)) DO NOTHING
INSERT INTO t VALUES (9, 'x') ON CONFLICT (a) DO NOTHING
INSERT INTO t VALUES (9, 'x') ON CONFLICT ON CONSTRAINT other DO NOTHING
UPDATE t SET b = 1 WHERE id = 2
UPDATE t SET a = 9, b = 9
UPDATE t SET a = a + 100
MERGE INTO t USING (SELECT 20 AS n) s ON id = n WHEN NOT MATCHED THEN INSERT VALUES (n, NULL, 101, 1)
MERGE INTO t USING (SELECT 2 AS n) s ON id = n WHEN MATCHED THEN UPDATE SET b = 1
DELETE FROM t WHERE id = 1
UPDATE t SET b = 1, email = 'anna' WHERE id = 2
SELECT * FROM t ORDER BY id
CREATE TABLE u (a int, b text DEFAULT 'd', c int GENERATED ALWAYS AS (a % 10) STORED, UNIQUE NULLS NOT DISTINCT (b, c))
CREATE UNIQUE INDEX quotient ON u ((1000 / a)) WHERE b <> 'any'
INSERT INTO u (a) VALUES (NULL), (1), (2)
INSERT INTO u (a) VALUES (NULL)
INSERT INTO u (a) VALUES (0) ON CONFLICT DO NOTHING
INSERT INTO u VALUES (0, 'any')
UPDATE u SET a = 11 WHERE a = 2
INSERT INTO u (a) VALUES (21) ON CONFLICT (b, c) DO UPDATE SET a = excluded.a
SELECT * FROM u ORDER BY a
CREATE TABLE w (id int PRIMARY KEY, a int UNIQUE, b int UNIQUE, is_main bool)
INSERT INTO w VALUES (1, 1, 1, true)
INSERT INTO w VALUES (1, 2, 0), (2, 1, 2) ON CONFLICT (id) DO UPDATE SET a = excluded.a RETURNING *
INSERT INTO w VALUES (3, 1, 3), (4, 4, 2) ON CONFLICT (a) DO UPDATE SET b = excluded.b RETURNING *
INSERT INTO w VALUES (5, 1, 3), (6, 6, 3) ON CONFLICT (a) DO UPDATE SET b = excluded.b
CREATE UNIQUE INDEX one_main ON w ((true)) WHERE is_main
CREATE UNIQUE INDEX one_other ON w ((1.5)) WHERE NOT is_main
UPDATE w SET is_main = true WHERE id = 2
INSERT INTO w SELECT n, n, n, n > 30 FROM generate_series(10, 50) AS g (n) ON CONFLICT DO NOTHING
SELECT * FROM w ORDER BY id
"""
#: For each type: two spellings of one value, and another value.
VALUES = {
    "numeric": ("1.0", "1.00", "1.01"),
    "numeric(10, 2)": ("1.001", "1", "1.01"),
    "float8": ("0", "-0.0", "NaN"),
    "real": ("0.1", "0.100000001", "NaN"),
    "char(4)": ("a", "a  ", " a"),
    "text": ("", "", " "),
    "boolean": ("t", "true", "f"),
    "smallint": ("-1", "-01", "1"),
    "date": ("1960-01-02", "1960-01-02", "2024-01-03"),
    "timestamptz": ("2024-01-02 03:00+01", "2024-01-02 02:00Z", "2024-01-02 02:00:00.001Z"),
    "time": ("03:00", "03:00:00", "04:00"),
    "interval": ("1 day", "24 hours", "1 hour"),
    "uuid": ("A0EEBC999C0B4EF8BB6D6BB9BD380A11", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "0" * 32),
    "bytea": ("a", r"\x61", "b"),
    "inet": ("::1", "0::1", "::2"),
    "jsonb": ('{"a": 1, "b": 2}', '{"b": 2.0, "a": 1}', "null"),
    "int[]": ("{1,NULL}", "{1, NULL}", "{1}"),
    "mood": ("sad", "sad", "glad"),
}


@pytest.fixture
def session(connect):
    opened = connect(dbname="uw")
    opened.execute("CREATE SCHEMA uw; SET compatibility = 'postgres'; SET search_path = uw")
    yield opened
    opened.execute("RESET ROLE; DROP SCHEMA uw CASCADE")


def answer(connection, statement):
    try:
        cursor = connection.execute(statement)
    except UniqueViolation as error:
        fields = error.diag
        return fields.message_primary.split(" (")[0], fields.message_detail, fields.table_name, fields.constraint_name
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.statusmessage


def test_statements_have_the_results_and_errors_of_postgres(session, postgres_database):
    for statement in SCRIPT.strip().splitlines():
        assert answer(session, statement) == answer(postgres_database, statement), statement


@pytest.mark.parametrize("kind", VALUES)
def test_equal_values_conflict_in_rows_batches_and_segments(session, kind):
    first, same, other = VALUES[kind]
    session.execute(f"CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TABLE t (v {kind} UNIQUE)")
    single = "INSERT INTO t VALUES ('{}') ON CONFLICT DO NOTHING"
    batch = f"INSERT INTO t SELECT '{{}}'::{kind} FROM generate_series(1, 30) ON CONFLICT DO NOTHING"
    assert [session.execute(text).rowcount for text in (single.format(first), batch.format(other))] == [1, 1]
    for _ in range(2):
        counts = [session.execute(text.format(value)).rowcount for text in (single, batch) for value in (same, other)]
        assert counts == [0] * 4
        assert session.execute(f"INSERT INTO t VALUES ('{same}') ON CONFLICT (v) DO UPDATE SET v = t.v").rowcount == 1
        with pytest.raises(UniqueViolation):
            session.execute("INSERT INTO t VALUES (%s)", (same,))
        session.execute("OPTIMIZE TABLE t")
    assert answer(session, "SELECT count(*) FROM t") == [(2,)]


def test_a_duplicate_primary_key_is_shown_and_stops_the_other_rows(session):
    session.execute("CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE); INSERT INTO t VALUES (1, 1)")
    failure = answer(session, "INSERT INTO t VALUES (2, 2), (1, 3) ON CONFLICT (n) DO NOTHING RETURNING id")
    assert failure[1:] == ("Key (id)=(1) already exists.", "t", "t_pkey")
    assert answer(session, "SELECT * FROM t") == [(1, 1)]


def test_one_update_may_swap_values(session):
    session.execute("CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE); INSERT INTO t VALUES (1, 1), (2, 2)")
    assert sorted(answer(session, "UPDATE t SET n = 3 - n RETURNING *")) == [(1, 2), (2, 1)]


def test_a_user_who_may_not_read_learns_no_stored_value(session):
    session.execute("CREATE TABLE t (id int PRIMARY KEY, a int, secret text, UNIQUE (a, secret))")
    session.execute("INSERT INTO t VALUES (1, 1, 'hidden'), (2, 2, 'hidden')")
    session.execute("CREATE ROLE uw_writer; GRANT DML ON TABLE t TO uw_writer")
    change = "INSERT INTO uw.t VALUES (2) ON CONFLICT (id) DO UPDATE SET a = 1"
    message, detail, *names = answer(session, change)
    assert detail == "Key (a, secret)=(1, hidden) already exists."
    session.execute("SET ROLE uw_writer")
    assert answer(session, change) == (message, None, *names)
    session.execute("RESET ROLE; DROP ROLE uw_writer")


def test_copy_reports_each_duplicate_of_an_object_key(session, tmp_path):
    session.execute("CREATE TABLE t (id int PRIMARY KEY, o object AS (k text)); CREATE UNIQUE INDEX k ON t ((o['k']))")
    session.execute("INSERT INTO t VALUES (100, {k = '0'})")
    (tmp_path / "rows.json").write_text("\n".join(json.dumps({"id": n, "o": {"k": str(n % 40)}}) for n in range(50)))
    for options in ("", "WITH (overwrite_duplicates = true)"):
        (summary,) = answer(session, f"COPY t FROM '{tmp_path}/rows.json' {options} RETURN SUMMARY")
        assert summary[2:4] == (39, 11)
        assert "violates unique constraint" in str(summary[4])


def test_an_agent_is_told_of_the_row_that_was_refused(session, cluster):
    session.execute("CREATE TABLE m (time timestamptz PRIMARY KEY, n bigint UNIQUE)")
    url = f"http://127.0.0.1:{cluster.node(0).http_port}/write?db=uw&precision=s"
    with pytest.raises(HTTPError) as raised:
        urlopen(url, b"m n=1i 1\nm n=1i 2\nm n=3i 3")
    with raised.value as reply:
        assert b"m_n_key" in reply.read()
    session.execute("REFRESH TABLE m")
    assert answer(session, "SELECT n FROM m ORDER BY n") == [(1,), (3,)]


def test_a_batch_over_several_partitions_fails_as_a_whole(session):
    session.execute("CREATE TABLE t (p int, n int, UNIQUE (p, n)) CLUSTERED BY (n) INTO 2 SHARDS PARTITIONED BY (p)")
    with pytest.raises(UniqueViolation, match="0 of 4 rows"):
        session.execute("INSERT INTO t VALUES (1, 1), (2, 1), (2, 2), (2, 1)")
    with pytest.raises(UniqueViolation) as raised, session.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("1\t1\n2\t1\n2\t1\n1\t2\n")
    assert raised.value.diag.message_detail == "Key (p, n)=(2, 1) already exists."
    assert answer(session, "SELECT * FROM t ORDER BY p") == [(1, 1), (2, 1)]


def test_a_partial_index_outlasts_changes_of_its_columns(session):
    session.execute("CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TABLE t (name varchar(5), m mood)")
    session.execute("CREATE UNIQUE INDEX ON t (lower(name)) WHERE m = 'glad'; INSERT INTO t VALUES ('a', 'glad')")
    for change in (
        "ALTER TYPE mood ADD VALUE 'calm' BEFORE 'glad'",
        "ALTER TYPE mood RENAME TO temper",
        "ALTER TABLE t ALTER name TYPE varchar(9)",
        "ALTER TABLE t RENAME name TO nick",
    ):
        session.execute(change)
        rows = answer(session, "INSERT INTO t VALUES ('A', 'glad'), ('A', 'calm') ON CONFLICT DO NOTHING RETURNING m")
        assert rows == [("calm",)], change
