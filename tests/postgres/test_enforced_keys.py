"""Declaring, validating and dropping enforced foreign keys, and the statements that have to respect them."""

import shutil

import psycopg
import pytest
from psycopg import errors

from tests.postgres.session_steps import run
from tests.postgres.test_dumps import dump, restore
from tests.postgres.test_dumps import run as run_program

PAIR = (
    "CREATE TABLE a (id int PRIMARY KEY, u int); CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a);"
    " INSERT INTO a VALUES (1, 1); INSERT INTO b VALUES (1, 1)"
)
CONSTRAINTS = (
    "SELECT conrelid::regclass::text, conname, convalidated, condeferrable, condeferred,"
    " CASE WHEN contype = 'f' THEN pg_get_constraintdef(oid) ELSE (pg_get_constraintdef(oid) LIKE '%NOT VALID')::text"
    " END FROM pg_constraint WHERE contype IN ('f', 'c') AND connamespace = 'keyed'::regnamespace ORDER BY 1, 2"
)
STATES = (
    "SELECT conname, conenforced, convalidated FROM pg_constraint"
    " WHERE contype = 'f' AND connamespace = 'keyed'::regnamespace ORDER BY 1"
)
SCRIPTS = {
    "wrong keys": """
        CREATE TABLE a (id int PRIMARY KEY, x int, y text, z int, w int, UNIQUE (x, y))
        CREATE UNIQUE INDEX partial ON a (z) WHERE z > 0
        CREATE TABLE keyless (id int)
        CREATE VIEW v AS SELECT id FROM a
        CREATE MATERIALIZED VIEW m AS SELECT id FROM a
        CREATE TEMPORARY TABLE passing (id int PRIMARY KEY)
        CREATE TABLE b (id int REFERENCES missing)
        CREATE TABLE b (id int REFERENCES a (missing))
        CREATE TABLE b (id int, FOREIGN KEY (missing) REFERENCES a)
        CREATE TABLE b (id int REFERENCES keyless)
        CREATE TABLE b (id int REFERENCES v (id))
        CREATE TABLE b (id int REFERENCES m (id))
        CREATE TABLE b (id int REFERENCES passing)
        CREATE TEMPORARY TABLE b (id int REFERENCES a)
        CREATE TABLE b (id int REFERENCES a (x))
        CREATE TABLE b (id int REFERENCES a (z))
        CREATE TABLE b (id int, n int, FOREIGN KEY (id, n) REFERENCES a)
        CREATE TABLE b (id int, n int, FOREIGN KEY (id, n) REFERENCES a (id, id))
        CREATE TABLE b (id text REFERENCES a)
        CREATE TABLE b (id int REFERENCES a MATCH PARTIAL)
        CREATE TABLE b (id numeric REFERENCES a)
        CREATE TABLE b (id int CONSTRAINT k REFERENCES a CONSTRAINT k REFERENCES a)
        CREATE TABLE b (n int, id int GENERATED ALWAYS AS (n + 1) STORED REFERENCES a ON DELETE SET NULL)
        CREATE TABLE b (n int, id int GENERATED ALWAYS AS (n + 1) STORED REFERENCES a ON DELETE CASCADE)
        CREATE TABLE c (id bigint REFERENCES a, p varchar(5), q smallint, FOREIGN KEY (p, q) REFERENCES a (y, x))
        ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES a
        ALTER TABLE c ADD CONSTRAINT c_id_fkey FOREIGN KEY (id) REFERENCES a
        CREATE TABLE d (LIKE c INCLUDING ALL)
        CREATE TEMPORARY TABLE passing_child (id int REFERENCES passing)
    """,
    "validation": """
        CREATE TABLE a (id int PRIMARY KEY, n int, UNIQUE (id, n))
        CREATE TABLE b (id int PRIMARY KEY, a int, n int)
        INSERT INTO a VALUES (1, 1), (2, 2)
        INSERT INTO b VALUES (1, 1, 1), (2, NULL, 2), (3, 9, -1), (4, 2, 2)
        ALTER TABLE b ADD CONSTRAINT k FOREIGN KEY (a) REFERENCES a
        ALTER TABLE b ADD CONSTRAINT k FOREIGN KEY (a) REFERENCES a NOT VALID DEFERRABLE
        ALTER TABLE b VALIDATE CONSTRAINT k
        ALTER TABLE b ADD CONSTRAINT positive CHECK (n > 0) NOT VALID
        ALTER TABLE b VALIDATE CONSTRAINT positive
        INSERT INTO b VALUES (5, 1, 0)
        UPDATE b SET a = 1 WHERE id = 3
        CREATE TABLE copied (LIKE b INCLUDING CONSTRAINTS)
        ALTER TABLE b ALTER n TYPE bigint
        DELETE FROM b WHERE id = 3
        ALTER TABLE b VALIDATE CONSTRAINT k, VALIDATE CONSTRAINT positive
        ALTER TABLE b VALIDATE CONSTRAINT k
        ALTER TABLE b VALIDATE CONSTRAINT missing
        ALTER TABLE b VALIDATE CONSTRAINT b_pkey
        ALTER TABLE b ALTER CONSTRAINT k DEFERRABLE INITIALLY DEFERRED
        ALTER TABLE b ALTER CONSTRAINT k NOT DEFERRABLE
        ALTER TABLE b ALTER CONSTRAINT positive DEFERRABLE
        ALTER TABLE b ADD FOREIGN KEY (a, n) REFERENCES a (id, n) MATCH FULL
        ALTER TABLE b ADD FOREIGN KEY (a, n) REFERENCES a (id, n)
        ALTER TABLE b ADD wrong int DEFAULT 7 REFERENCES a
        SELECT wrong FROM b
        ALTER TABLE b ADD good int CONSTRAINT named REFERENCES a ON DELETE CASCADE NOT NULL DEFAULT 2
        ALTER TABLE b ADD empty int REFERENCES a, ADD single int UNIQUE REFERENCES a
        ALTER TABLE b ADD FOREIGN KEY (a) REFERENCES b
    """,
    "drops": """
        CREATE TABLE a (id int PRIMARY KEY, u int UNIQUE, v int, w int UNIQUE, up int REFERENCES a (w))
        CREATE UNIQUE INDEX by_v ON a (v)
        CREATE TABLE b (id int PRIMARY KEY REFERENCES a, u int REFERENCES a (u), v int REFERENCES a (v))
        DROP TABLE a
        ALTER TABLE a DROP u
        ALTER TABLE a DROP w
        ALTER TABLE a DROP CONSTRAINT a_u_key
        DROP INDEX by_v
        ALTER TABLE a ALTER u TYPE text
        ALTER TABLE b ALTER u TYPE text
        ALTER TABLE a ALTER u TYPE bigint
        ALTER TABLE b ALTER id TYPE bigint
        ALTER TABLE a RENAME u TO other
        ALTER TABLE a RENAME TO parent
        ALTER TABLE parent DROP CONSTRAINT a_u_key CASCADE
        DROP INDEX by_v CASCADE
        ALTER TABLE parent DROP w CASCADE
        CREATE TABLE c (id int PRIMARY KEY REFERENCES b)
        ALTER TABLE parent ADD FOREIGN KEY (v) REFERENCES c
        DROP TABLE parent, b
        DROP TABLE b CASCADE
        ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES parent
        DROP TABLE IF EXISTS c, missing, parent
    """,
    "blocks": """
        CREATE TABLE a (id int PRIMARY KEY, u int UNIQUE); CREATE TABLE b (id int PRIMARY KEY, a int)
        INSERT INTO b VALUES (1, 1); ALTER TABLE b ADD CONSTRAINT k FOREIGN KEY (a) REFERENCES a NOT VALID
        BEGIN; INSERT INTO a VALUES (1, 1)
        ALTER TABLE b VALIDATE CONSTRAINT k
        CREATE TABLE c (id int REFERENCES a); ALTER TABLE b ADD other int DEFAULT 1 REFERENCES a (u)
        ROLLBACK
        BEGIN; ALTER TABLE b ADD other int DEFAULT 7 REFERENCES a; COMMIT
        ROLLBACK
        SELECT * FROM b
        BEGIN; INSERT INTO a VALUES (2, 2); UPDATE b SET a = 2; ALTER TABLE b ADD FOREIGN KEY (a) REFERENCES a (u)
        COMMIT
        ALTER TABLE a DROP CONSTRAINT a_pkey
        ALTER TABLE a DROP CONSTRAINT a_pkey CASCADE
        DELETE FROM a
    """,
    "truncation": """
        CREATE TABLE a (id serial PRIMARY KEY, up int REFERENCES a ON DELETE RESTRICT, c int)
        CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a ON DELETE SET NULL)
        CREATE TABLE c (id int PRIMARY KEY, b int REFERENCES b)
        INSERT INTO a (up) VALUES (NULL), (1); INSERT INTO b VALUES (1, 2); INSERT INTO c VALUES (1, 1)
        TRUNCATE a
        TRUNCATE a, b
        SELECT (SELECT count(*) FROM a), (SELECT count(*) FROM b), (SELECT count(*) FROM c)
        TRUNCATE a, b, c RESTART IDENTITY
        INSERT INTO a (up) VALUES (NULL), (1); INSERT INTO b VALUES (1, 2); INSERT INTO c VALUES (1, 1)
        TRUNCATE b CASCADE
        SELECT (SELECT count(*) FROM a), (SELECT count(*) FROM b), (SELECT count(*) FROM c)
        INSERT INTO b VALUES (1, 2); INSERT INTO c VALUES (1, 1); UPDATE a SET c = 1
        ALTER TABLE a ADD FOREIGN KEY (c) REFERENCES c
        TRUNCATE c CASCADE
        SELECT (SELECT count(*) FROM a), (SELECT count(*) FROM b), (SELECT count(*) FROM c)
    """,
}


@pytest.fixture
def session(connect):
    session = connect(options="-c profile=postgres -c search_path=keyed -c unenforced=error")
    yield session
    session.execute("DROP SCHEMA IF EXISTS keyed CASCADE; DROP USER IF EXISTS tenant")


@pytest.fixture
def plain(connect):
    """Return a session without transactions."""
    return connect(node=-1, options="-c search_path=keyed -c unenforced=notice")


def list_states(session):
    return session.execute(STATES).fetchall()


@pytest.mark.parametrize("script", SCRIPTS)
def test_statements_and_catalogs_agree_with_postgresql(session, postgres_database, script):
    postgres_database.execute("CREATE SCHEMA keyed; SET search_path = keyed")
    session.execute("CREATE SCHEMA keyed")
    for statement in map(str.strip, SCRIPTS[script].strip().splitlines()):
        ours, theirs = (
            ("ok" if isinstance(outcome := run(one, statement), int) else outcome, run(one, CONSTRAINTS))
            for one in (session, postgres_database)
        )
        assert ours == theirs, statement


def test_one_statement_enforces_a_recorded_key_or_leaves_it_as_it_was(session, plain):
    plain.execute(f"{PAIR}; INSERT INTO b VALUES (2, 7)")
    listed = "SELECT description FROM sys.checks WHERE id = 151 AND NOT passed"
    assert "keyed.b (b_a_fkey)" in session.execute(listed).fetchone()[0]
    with pytest.raises(errors.ForeignKeyViolation) as violation:
        plain.execute("ALTER TABLE b VALIDATE CONSTRAINT b_a_fkey")
    fields = violation.value.diag
    assert (fields.table_name, fields.constraint_name) == ("b", "b_a_fkey")
    assert fields.message_detail == 'Key (a)=(7) is not present in table "a".'
    assert list_states(session) == [("b_a_fkey", False, False)]
    plain.execute("INSERT INTO a VALUES (7, 7); ALTER TABLE b VALIDATE CONSTRAINT b_a_fkey")
    assert list_states(session) == [("b_a_fkey", True, True)]
    assert not session.execute(listed).fetchall()
    session.execute("ALTER TABLE b ALTER CONSTRAINT b_a_fkey NOT ENFORCED")
    assert list_states(session) == [("b_a_fkey", False, False)]
    session.execute("ALTER TABLE b ALTER CONSTRAINT b_a_fkey ENFORCED")
    (shown,) = plain.execute("SHOW CREATE TABLE b").fetchone()
    plain.execute(f"DROP TABLE b; {shown}")
    assert list_states(session) == [("b_a_fkey", True, True)]


def test_truncate_empties_a_cycle_without_transactions(session, plain):
    session.execute(f"{PAIR}; ALTER TABLE a ADD FOREIGN KEY (u) REFERENCES b")
    plain.execute("TRUNCATE a, b")
    assert plain.execute("SELECT id FROM a UNION ALL SELECT id FROM b").fetchall() == []


def test_a_key_without_an_index_is_reported(session):
    session.execute(PAIR)
    listed = "SELECT description FROM sys.checks WHERE id = 152"
    assert "keyed.b (b_a_fkey)" in session.execute(listed).fetchone()[0]
    (notice,) = session.told
    session.execute(notice.partition("Add one: ")[2])
    assert not session.execute(listed).fetchall()


TIMED = (
    "CREATE TABLE a (id int, day timestamptz, PRIMARY KEY (id, day)) PARTITIONED BY (day);"
    " CREATE TABLE b (id int, day timestamptz) PARTITIONED BY (day);"
    " INSERT INTO a VALUES (1, '2100-01-01'); INSERT INTO b VALUES (1, '2100-01-01')"
)
ADD_TIMED_KEY = "ALTER TABLE b ADD CONSTRAINT k FOREIGN KEY (id, day) REFERENCES a NOT VALID"
CONFLICTS = {
    """a SET ("retention.column" = 'day', "retention.period" = '1 day')""": 'a RESET ("retention.period")',
    """a SET ("retention.column" = 'day', "retention.cold_after" = '1 day', "retention.cold_repository" = 'r')""": (
        'a RESET ("retention.cold_after")'
    ),
    """a SET ("translog.durability" = 'ASYNC')""": 'a RESET ("translog.durability")',
    """b SET ("translog.durability" = 'ASYNC')""": 'b RESET ("translog.durability")',
    "a CLOSE": "a OPEN",
    "b PARTITION (day = '2100-01-01') CLOSE": "b PARTITION (day = '2100-01-01') OPEN",
}


def test_what_would_bypass_a_key_is_refused_in_either_order(session, plain):
    session.execute(TIMED)
    for change, undo in CONFLICTS.items():
        session.execute(f"ALTER TABLE {change}")
        assert run(session, ADD_TIMED_KEY) == "0A000", change
        session.execute(f"ALTER TABLE {undo}")
        session.execute(ADD_TIMED_KEY)
        assert run(plain, f"ALTER TABLE {change}") == "0A000", change
        session.execute("ALTER TABLE b DROP CONSTRAINT k")
    session.execute(ADD_TIMED_KEY)
    plain.execute("CREATE TABLE other (id int)")
    assert run(plain, "ALTER CLUSTER SWAP TABLE other TO a") == run(plain, "ALTER CLUSTER SWAP TABLE b TO other")
    assert run(plain, "ALTER CLUSTER SWAP TABLE other TO a WITH (drop_source = true)") == "2BP01"
    assert run(plain, "TRUNCATE a") == "0A000"
    assert run(plain, "DELETE FROM a WHERE day = '2100-01-01'") == "23503"
    assert run(plain, "ALTER TABLE b ALTER id TYPE int USING id + 1") == "0A000"
    assert run(plain, "ALTER TABLE a ALTER id TYPE bigint USING id + 1") == "0A000"
    plain.execute("""ALTER TABLE b SET ("retention.column" = 'day', "retention.period" = '1 day')""")
    assert session.execute("SELECT a.id, b.id FROM a, b").fetchall() == [(1, 1)]
    plain.execute("TRUNCATE a CASCADE")
    assert session.execute("SELECT id FROM a UNION ALL SELECT id FROM b").fetchall() == []


def test_a_parent_has_neither_cold_partitions_nor_foreign_rows(session, cluster):
    session.execute(f"{TIMED}; {ADD_TIMED_KEY}")
    session.execute("CREATE REPOSITORY cold TYPE fs WITH (location = 'cold')")
    assert run(session, "ALTER TABLE a PARTITION (day = '2100-01-01') MOVE TO REPOSITORY cold") == "0A000"
    session.execute("DROP REPOSITORY cold")
    address = f"host '127.0.0.1', port '{cluster.nodes[0].psql_port}'"
    session.execute(f"CREATE SERVER itself FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({address})")
    session.execute("CREATE FOREIGN TABLE far (id int) SERVER itself")
    assert run(session, "CREATE TABLE c (id int REFERENCES far (id))") == "42809"
    session.execute("DROP SERVER itself CASCADE")


def test_a_key_is_taken_away_if_its_statement_times_out_while_it_waits_for_a_writer(session, plain):
    session.execute(PAIR)
    session.execute("BEGIN; INSERT INTO a VALUES (2, 2)")
    plain.execute("SET statement_timeout = '1s'")
    assert run(plain, "ALTER TABLE b ADD FOREIGN KEY (id) REFERENCES a ENFORCED") == "57014"
    session.execute("COMMIT")
    assert list_states(session) == [("b_a_fkey", True, True)]


def test_a_key_needs_ddl_on_its_parent_and_errors_name_no_hidden_table(session, connect):
    session.execute("CREATE TABLE a (id int PRIMARY KEY, u int UNIQUE); CREATE TABLE mine (id int)")
    session.execute("CREATE TABLE secret (u int REFERENCES a (u))")
    session.execute("CREATE USER tenant PASSWORD 'p'; GRANT ALL ON TABLE mine TO tenant")
    tenant = connect(user="tenant", password="p", options="-c transactions=on -c search_path=keyed")
    add = "ALTER TABLE mine ADD CONSTRAINT k FOREIGN KEY (id) REFERENCES a"
    assert run(tenant, add) == "42P01"
    session.execute("GRANT DQL, DML ON TABLE a TO tenant")
    assert run(tenant, add) == "42501"
    tenant.execute(f"{add} NOT ENFORCED")
    assert run(tenant, "ALTER TABLE mine VALIDATE CONSTRAINT k") == "42501"
    session.execute("GRANT DDL ON TABLE a TO tenant")
    tenant.execute("ALTER TABLE mine VALIDATE CONSTRAINT k")
    tenant.execute("DROP TABLE mine")
    for statement in (
        *("DROP TABLE a", "TRUNCATE a", "TRUNCATE a CASCADE", "ALTER TABLE a DROP u", "ALTER TABLE a DROP u CASCADE"),
        *("ALTER TABLE a ALTER u TYPE text", "ALTER TABLE a CLOSE"),
    ):
        with pytest.raises(psycopg.Error) as refusal:
            tenant.execute(statement)
        assert "secret" not in str(refusal.value)
    assert list_states(session) == [("secret_u_fkey", True, True)]


def test_a_restored_key_is_enforced_only_together_with_its_whole_parent(session):
    session.execute(f"{TIMED}; INSERT INTO a VALUES (2, '2100-01-02')")
    session.execute(ADD_TIMED_KEY.removesuffix("NOT VALID"))
    session.execute("CREATE REPOSITORY keys TYPE fs WITH (location = 'keys')")
    wait, day = "WITH (wait_for_completion = true)", "PARTITION (day = '2100-01-02')"
    session.execute(f"CREATE SNAPSHOT keys.whole TABLE a, b {wait}")
    session.execute(f"CREATE SNAPSHOT keys.part TABLE a {day}, b {wait}")
    session.execute("TRUNCATE a, b")
    session.execute("SET transactions = off; DELETE FROM b WHERE day = '2100-01-01'; RESET transactions")
    assert run(session, f"RESTORE SNAPSHOT keys.whole TABLE b PARTITION (day = '2100-01-01') {wait}") == "42804"
    session.execute("DROP TABLE b")
    session.execute(f"RESTORE SNAPSHOT keys.whole TABLE b {wait}")
    assert "VALIDATE CONSTRAINT" in session.told[-1]
    assert list_states(session) == [("k", False, False)]
    for source, is_kept in {"whole ALL": True, f"whole TABLE a {day}, b": False, "part ALL": False}.items():
        session.execute("DROP TABLE a, b")
        session.execute(f"RESTORE SNAPSHOT keys.{source} {wait}")
        assert list_states(session) == [("k", is_kept, is_kept)], source
    session.execute("DROP REPOSITORY keys")


@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")
def test_dumps_and_imports_keep_the_state_of_each_key(
    session, cluster, shared_postgres, postgres_database, import_postgres
):
    session.execute(f"{PAIR}; CREATE TABLE c (x int, y int REFERENCES a NOT ENFORCED); INSERT INTO c VALUES (5, 5)")
    session.execute("ALTER TABLE c ADD FOREIGN KEY (x) REFERENCES a NOT VALID, ADD CHECK (x < 0) NOT VALID")
    dsn, before = cluster.nodes[0].dsn, run(session, CONSTRAINTS)
    assert b"REFERENCES keyed.a(id) NOT VALID" in run_program("psql", "-X", "-c", r"\d keyed.c", dsn).stdout
    dumped = dump(dsn, "keyed")
    session.execute("DROP SCHEMA keyed CASCADE")
    restore(dsn, dumped)
    assert run(session, CONSTRAINTS) == before
    session.execute("DROP SCHEMA keyed CASCADE")
    # A dump that was taken beside writers can have a child without its parent.
    assert b"NOT VALID" in restore(dsn, dumped.replace(b"(id, u) FROM stdin;\n1\t", b"(id, u) FROM stdin;\n2\t"))
    assert list_states(session)[0] == ("b_a_fkey", True, False)
    postgres = f"{shared_postgres.dsn} dbname={postgres_database.info.dbname}"
    restore(postgres, dumped)
    postgres_database.execute("ALTER TABLE keyed.c DROP CONSTRAINT c_y_fkey")
    enforced = [("b_a_fkey", True, True), ("c_x_fkey", True, False)]
    session.execute("DROP SCHEMA keyed CASCADE")
    restore(dsn, dump(postgres, "keyed"), options="-c profile=postgres")
    assert list_states(session) == enforced
    session.execute("DROP SCHEMA keyed CASCADE")
    for _ in range(2):
        assert import_postgres() == 0
        assert list_states(session) == enforced
