"""Compares the DDL of unique constraints, and what the catalogs and the tools show of them, with PostgreSQL."""

import psycopg
import pytest

from tests.postgres.test_dumps import dump, restore, run

STATEMENTS = """
CREATE TABLE t (id int PRIMARY KEY UNIQUE, a int UNIQUE, b int, "Nick" text CONSTRAINT nick UNIQUE, UNIQUE (a))
CREATE TABLE IF NOT EXISTS t (a int CONSTRAINT nick UNIQUE)
CREATE TABLE u (a int CONSTRAINT nick UNIQUE)
CREATE TABLE u (a int, UNIQUE (missing))
INSERT INTO t VALUES (1, 1, 1, 'ann'), (2, 2, 1, 'Ann'), (3, NULL, NULL, NULL), (4, NULL, NULL, NULL)
ALTER TABLE t ADD UNIQUE (a)
ALTER TABLE t ADD UNIQUE (b)
ALTER TABLE t ADD UNIQUE (b, "Nick") INCLUDE (a) WITH (fillfactor = 70) USING INDEX TABLESPACE pg_default
ALTER TABLE t ADD CONSTRAINT later UNIQUE (b, a) INITIALLY DEFERRED, ADD UNIQUE (id, b) DEFERRABLE
ALTER TABLE t ADD CONSTRAINT later UNIQUE (a)
ALTER TABLE t ADD COLUMN c int CONSTRAINT of_c UNIQUE DEFAULT 5
ALTER TABLE t ADD COLUMN c int UNIQUE NULL, ADD COLUMN IF NOT EXISTS a int UNIQUE, ADD d int UNIQUE
CREATE UNIQUE INDEX ON t (lower("Nick"))
CREATE UNIQUE INDEX ON t ((1 / (a - 1)))
CREATE UNIQUE INDEX partly ON t (lower("Nick")) WHERE id > 1
CREATE UNIQUE INDEX partly ON t (a)
CREATE UNIQUE INDEX IF NOT EXISTS partly ON t (a)
CREATE UNIQUE INDEX ON t USING hash (a)
CREATE UNIQUE INDEX ON missing (a)
CREATE UNIQUE INDEX CONCURRENTLY built ON t (c, a)
ALTER TABLE t ADD UNIQUE USING INDEX partly
ALTER TABLE t ADD UNIQUE USING INDEX missing
ALTER TABLE t ADD CONSTRAINT adopted UNIQUE USING INDEX built
DROP INDEX adopted
ALTER TABLE t RENAME CONSTRAINT nick TO "A name"
ALTER TABLE t RENAME CONSTRAINT t_pkey TO own_key
ALTER TABLE t RENAME CONSTRAINT later TO adopted
ALTER TABLE t RENAME CONSTRAINT missing TO other
ALTER TABLE t DROP CONSTRAINT t_a_key
ALTER TABLE t DROP COLUMN d
CREATE TABLE small (a int UNIQUE, b int)
CREATE TABLE copied (LIKE small INCLUDING ALL)
CREATE TABLE bare (LIKE small INCLUDING CONSTRAINTS)
ALTER TABLE copied RENAME COLUMN a TO z
ALTER TABLE copied ADD PRIMARY KEY (b)
INSERT INTO copied VALUES (1, 1)
INSERT INTO copied VALUES (1, 2)
"""
CATALOGS = (
    "SELECT tablename, indexname, indexdef FROM pg_indexes WHERE schemaname = 'uq'",
    """SELECT conname, array_to_string(conkey, ' '), condeferrable, condeferred, convalidated,
        pg_get_constraintdef(oid), conindid::regclass::text
        FROM pg_constraint WHERE conrelid = 'uq.t'::regclass AND contype = 'u'""",
    """SELECT indexrelid::regclass::text, indisunique, indimmediate, indisvalid FROM pg_index
        WHERE indrelid = 'uq.t'::regclass""",
    """SELECT constraint_name, is_deferrable, initially_deferred, enforced FROM information_schema.table_constraints
        WHERE table_schema = 'uq' AND constraint_type = 'UNIQUE'""",
    """SELECT constraint_name, column_name, ordinal_position FROM information_schema.key_column_usage
        WHERE table_schema = 'uq'""",
    "SELECT constraint_name, column_name FROM information_schema.constraint_column_usage WHERE table_schema = 'uq'",
)


@pytest.fixture
def session(connect):
    opened = connect(dbname="uq", options="-c compatibility=postgres")
    opened.execute("CREATE SCHEMA uq")
    yield opened
    opened.execute("DROP SCHEMA uq CASCADE")


def attempt(session, statement):
    """Return None, or the SQLSTATE of the statement's error. That of a duplicate comes with its detail."""
    try:
        session.execute(statement)
    except psycopg.errors.UniqueViolation as error:
        return error.diag.message_primary, error.diag.message_detail
    except psycopg.Error as error:
        return error.sqlstate
    return None


def read_catalogs(session):
    return [sorted(session.execute(query)) for query in CATALOGS]


def test_statements_catalogs_psql_and_dumps_agree_with_postgres(session, cluster, shared_postgres, postgres_database):
    ours, theirs = cluster.nodes[0].dsn, f"{shared_postgres.dsn} dbname={postgres_database.info.dbname}"
    postgres_database.execute("CREATE SCHEMA uq; SET search_path = uq")
    for statement in STATEMENTS.strip().splitlines():
        assert attempt(session, statement) == attempt(postgres_database, statement), statement
    expected = read_catalogs(postgres_database)
    assert read_catalogs(session) == expected
    describe = ("psql", "-XA", "-c", r"\d uq.t")
    assert run(*describe, ours, options="-c compatibility=postgres").stdout == run(*describe, theirs).stdout
    dumped = dump(ours, "uq", "--clean")
    for dsn, restored in ((ours, session), (theirs, postgres_database)):
        restore(dsn, dumped)
        assert read_catalogs(restored) == expected
        with pytest.raises(psycopg.errors.UniqueViolation):
            restored.execute("INSERT INTO t (id, a) VALUES (9, 1)")


def test_a_dump_and_show_create_table_keep_what_postgres_14_cannot_describe(session, cluster):
    session.execute("CREATE TABLE t (a int UNIQUE NULLS NOT DISTINCT, o object AS (k int UNIQUE))")
    session.execute("CREATE UNIQUE INDEX partly ON t (a) WHERE a > 0")
    session.execute("CREATE TABLE spread (a int) CLUSTERED INTO 2 SHARDS")
    session.execute("SET unenforced = notice; ALTER TABLE spread ADD UNIQUE (a); RESET unenforced")
    (shown,) = session.execute("SHOW CREATE TABLE t").fetchone()
    assert "-- CREATE UNIQUE INDEX partly" in shown
    session.execute(shown.replace('"t"', '"second"'))
    dumped = dump(cluster.nodes[0].dsn, "uq", "--clean")
    restore(cluster.nodes[0].dsn, dumped)
    for table in ("t", "second"):
        session.execute(f"INSERT INTO {table} VALUES (NULL, {{k = 1}})")
        for values in ("NULL, {k = 2}", "2, {k = 1}"):
            with pytest.raises(psycopg.errors.UniqueViolation):
                session.execute(f"INSERT INTO {table} VALUES ({values})")
