"""Rolls back DDL, and compares the errors, rows and catalogs with PostgreSQL's. Then other sessions interfere."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.postgres.session_steps import is_any_waiting, run

SETUP = """
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE SEQUENCE numbers;
CREATE TABLE versions (number int PRIMARY KEY);
CREATE TABLE users (id int PRIMARY KEY, mail varchar(20) NOT NULL, age int DEFAULT 7 CONSTRAINT adult CHECK (age > 0),
    nick text, CONSTRAINT one_mail UNIQUE (mail));
CREATE TABLE posts (id int PRIMARY KEY, author int CONSTRAINT by_user REFERENCES users, title text);
CREATE INDEX by_title ON posts (title);
CREATE VIEW titles AS SELECT title FROM posts;
INSERT INTO users VALUES (1, 'a', 30, NULL), (2, 'b', 40, 'bee');
INSERT INTO posts VALUES (1, 1, 'x'), (2, 2, 'y')
"""
CATALOGS = (
    """SELECT table_name::text, column_name::text, data_type::text, character_maximum_length, is_nullable::text,
        column_default IS NULL, col_description(c.oid, ordinal_position::int)
    FROM information_schema.columns JOIN pg_class c ON relname = table_name
        JOIN pg_namespace n ON n.oid = relnamespace AND nspname = table_schema
    WHERE table_schema = current_schema() ORDER BY 1, ordinal_position""",
    """SELECT relname::text, relkind::text, obj_description(c.oid, 'pg_class') FROM pg_class c
    JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = current_schema() AND relkind <> 'c' ORDER BY 1""",
    """SELECT conname::text, contype::text FROM pg_constraint JOIN pg_namespace n ON n.oid = connamespace
    WHERE nspname = current_schema() AND contype <> 'n' ORDER BY 1""",
    """SELECT typname::text FROM pg_type JOIN pg_namespace n ON n.oid = typnamespace
    WHERE nspname = current_schema() AND typtype = 'e' ORDER BY 1""",
    "SELECT nspname::text FROM pg_namespace WHERE nspname = current_schema() || '_more'",
)
TABLES = """SELECT table_name::text FROM information_schema.tables WHERE table_schema = current_schema() ORDER BY 1"""
_NUMBERS = itertools.count()


def describe(session):
    """Return the catalogs of the session's schema, and the rows of its tables and views."""
    rows = {name: run(session, f"SELECT * FROM {name} ORDER BY 1") for (name,) in session.execute(TABLES).fetchall()}
    return [session.execute(query).fetchall() for query in CATALOGS], rows


class Schema:
    """A schema with the objects of SETUP in cratepy."""

    def __init__(self, cluster):
        self.name = f"undone_{next(_NUMBERS)}"
        self._nodes = itertools.cycle(cluster.nodes)
        self.sessions = []
        self.first = self.connect()
        self.first.execute(f"CREATE SCHEMA {self.name}")
        for statement in SETUP.split(";"):
            self.first.execute(statement)
        self.original = self.show()

    def connect(self, *, has_transactions=True):
        session = psycopg.connect(next(self._nodes).dsn, autocommit=True)
        session.told = []
        session.add_notice_handler(lambda notice: session.told.append(notice.message_primary))
        session.execute(f"SET search_path = {self.name}")
        if has_transactions:
            session.execute("SET profile = postgres")
        self.sessions.append(session)
        return session

    def show(self):
        """Return what :func:`describe` does, and the full definitions of the tables."""
        tables = run(self.first, TABLES.replace("ORDER BY", "AND table_type = 'BASE TABLE' ORDER BY"))
        return describe(self.first), [run(self.first, f"SHOW CREATE TABLE {name}") for (name,) in tables]

    def close(self):
        for session in self.sessions[1:]:
            session.close()
        self.first.execute(f"DROP SCHEMA {self.name} CASCADE")
        self.first.close()


@pytest.fixture
def schema(cluster):
    yield (made := Schema(cluster))
    made.close()


@pytest.fixture(scope="module")
def shared(cluster, shared_postgres):
    """Yield a schema and its twin in PostgreSQL, for tests that leave both as they are."""
    made = Schema(cluster)
    with psycopg.connect(shared_postgres.dsn, autocommit=True, options=f"-c search_path={made.name}") as postgres:
        postgres.execute(f"CREATE SCHEMA {made.name}; {SETUP}")
        yield made, postgres
    made.close()


def run_all(session, script):
    for statement in script.split(";"):
        session.execute(statement)


def play(session, script):
    """Return the rows or the SQLSTATE of each statement. The word DESCRIBE stands for the whole schema."""
    statements = (statement.strip() for statement in script.split(";"))
    outcomes = ((text, describe(session) if text == "DESCRIBE" else run(session, text)) for text in statements)
    return [(text, None if isinstance(outcome, int) else outcome) for text, outcome in outcomes]


MIGRATIONS = [
    "CREATE TABLE t (id serial PRIMARY KEY, a text UNIQUE); INSERT INTO t (a) VALUES ('x'); CREATE INDEX ON t (a, id)",
    "CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1); CREATE UNIQUE INDEX ON t (a)",
    "CREATE TABLE t (id int, a int); INSERT INTO t VALUES (1, 1); ALTER TABLE t ADD PRIMARY KEY (id)",
    "CREATE TABLE t (id int, a int); INSERT INTO t VALUES (1, 1); ALTER TABLE t ALTER a TYPE text; DROP TABLE t",
    "CREATE TABLE t AS SELECT id, mail FROM users; ALTER TABLE t DROP COLUMN mail; ALTER TABLE t RENAME TO u",
    "CREATE TEMPORARY TABLE t (a int); INSERT INTO t VALUES (1); SELECT * FROM t",
    "CREATE TABLE a (id int PRIMARY KEY, b int); CREATE TABLE b (id int PRIMARY KEY, a int REFERENCES a);"
    "ALTER TABLE a ADD FOREIGN KEY (b) REFERENCES b; ALTER TABLE posts ADD COLUMN a int REFERENCES a",
    "ALTER TABLE users ADD COLUMN a int; UPDATE users SET a = id; ALTER TABLE users ALTER a SET NOT NULL",
    "ALTER TABLE users ADD COLUMN a int; UPDATE users SET a = id; ALTER TABLE users ADD UNIQUE (a)",
    "ALTER TABLE users ADD COLUMN a int; UPDATE users SET a = 1; ALTER TABLE users ADD UNIQUE (a)",
    "ALTER TABLE users ADD COLUMN a int; UPDATE users SET a = id; ALTER TABLE users ALTER a TYPE text",
    "ALTER TABLE users ADD COLUMN a int; UPDATE users SET a = id; CREATE INDEX ON users (a); ALTER TABLE users DROP a",
    "INSERT INTO users VALUES (3, 'c'); ALTER TABLE users ADD COLUMN a int NOT NULL DEFAULT 5 CHECK (a > 0);"
    "ALTER TABLE users ALTER a DROP DEFAULT; SELECT id, a FROM users ORDER BY 1",
    "ALTER TABLE posts ADD COLUMN n text DEFAULT gen_random_uuid()::text",
    "UPDATE users SET nick = 'n'; ALTER TABLE users ALTER nick SET NOT NULL; ALTER TABLE users ADD CHECK (nick = 'n')",
    "INSERT INTO users VALUES (3, 'c', 3); ALTER TABLE users ADD CHECK (age > 10)",
    "INSERT INTO posts VALUES (3, 1, 'z'); CREATE INDEX ON posts (author); SELECT id FROM posts WHERE author = 1"
    " ORDER BY 1",
    "INSERT INTO users VALUES (3, 'c'); ALTER TABLE users RENAME age TO years; ALTER TABLE users RENAME mail TO age;"
    "ALTER TABLE users RENAME id TO key; ALTER TABLE users RENAME TO people; SELECT * FROM people ORDER BY 1",
    "ALTER TABLE users RENAME TO old; CREATE TABLE users (LIKE old); INSERT INTO users SELECT * FROM old",
    "ALTER TABLE users RENAME CONSTRAINT adult TO grown; ALTER INDEX by_title RENAME TO i;"
    "ALTER VIEW titles RENAME TO v",
    "ALTER TABLE users ALTER age SET DEFAULT nextval('numbers'); COMMENT ON TABLE users IS 'a';"
    "COMMENT ON COLUMN users.age IS 'b'; COMMENT ON VIEW titles IS 'c'; ALTER TABLE users ALTER mail TYPE varchar(99)",
    "INSERT INTO users VALUES (4, 'd'); ALTER TABLE users DROP CONSTRAINT adult; ALTER TABLE users DROP CONSTRAINT "
    "one_mail; ALTER TABLE users ALTER mail DROP NOT NULL; INSERT INTO users VALUES (3, NULL, -1), (5, 'd', 1)",
    "ALTER TABLE posts DROP CONSTRAINT by_user; DROP INDEX by_title; DROP VIEW titles; DELETE FROM users",
    "DROP SEQUENCE numbers; DROP TYPE mood; CREATE SEQUENCE numbers START 5; CREATE TYPE mood AS ENUM ('other')",
    "CREATE TYPE e AS ENUM ('a'); CREATE SEQUENCE s; ALTER TABLE users ADD COLUMN e e DEFAULT 'a';"
    "ALTER TABLE users ALTER age SET DEFAULT nextval('s'); ALTER TYPE e RENAME TO f; ALTER TYPE mood RENAME TO e",
    "CREATE OR REPLACE VIEW titles AS SELECT title, id FROM posts; CREATE VIEW v AS SELECT id FROM titles",
    "CREATE TABLE t (a int); INSERT INTO t VALUES (1); CREATE MATERIALIZED VIEW m AS SELECT a FROM t; SELECT * FROM m",
    "INSERT INTO versions VALUES (1); CREATE MATERIALIZED VIEW m AS SELECT title FROM titles",
    "CREATE SCHEMA {0}_more; CREATE TABLE {0}_more.t (a int); CREATE VIEW {0}_more.v AS SELECT a FROM {0}_more.t",
    "INSERT INTO versions VALUES (1); CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1);"
    "ALTER TABLE t ADD UNIQUE (a); INSERT INTO versions VALUES (2); INSERT INTO t VALUES (2, 2); DROP TABLE t",
    "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE posts ADD a int, ADD FOREIGN KEY (a) REFERENCES t;"
    "ALTER TABLE posts ADD CONSTRAINT k FOREIGN KEY (a) REFERENCES t; ALTER TABLE posts DROP CONSTRAINT k",
    "ALTER TABLE users ADD a int CONSTRAINT c CHECK (a > 0); CREATE INDEX i ON users (a); DROP INDEX i;"
    "ALTER TABLE users RENAME a TO b; ALTER TABLE users DROP CONSTRAINT c; ALTER TABLE users DROP b",
    "ALTER TABLE users RENAME CONSTRAINT adult TO a; ALTER TABLE users DROP CONSTRAINT a; DROP INDEX by_title;"
    "ALTER TABLE users ADD CONSTRAINT adult CHECK (age > 1); CREATE INDEX by_title ON posts (id, title)",
    "CREATE TABLE t (id int PRIMARY KEY, a int REFERENCES users DEFERRABLE INITIALLY DEFERRED, b int REFERENCES posts);"
    "INSERT INTO t VALUES (1, 1, 1); SET CONSTRAINTS ALL IMMEDIATE; ALTER TABLE t ADD UNIQUE (a); DROP TABLE t",
]
#: Each of these fails only if the rules of SETUP hold.
VIOLATIONS = """INSERT INTO users VALUES (9, 'a'); INSERT INTO users VALUES (9, NULL);
    INSERT INTO users VALUES (9, 'z', -1)"""


@pytest.mark.parametrize("migration", MIGRATIONS, ids=range(len(MIGRATIONS)))
def test_a_migration_is_undone_and_can_be_repeated(shared, migration):
    schema, postgres = shared
    migration = migration.format(schema.name)
    script = f"""BEGIN; {migration}; INSERT INTO versions VALUES (7), (7); ROLLBACK; DESCRIBE;
        BEGIN; INSERT INTO versions VALUES (0); SAVEPOINT s; {migration}; ROLLBACK TO s; DESCRIBE; ROLLBACK;
        {VIOLATIONS}"""
    with schema.connect() as session:
        assert play(session, script) == play(postgres, script)
    assert schema.show() == schema.original


def test_a_commit_keeps_what_no_savepoint_has_undone(schema, shared_postgres):
    script = """BEGIN; CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1); SAVEPOINT s;
        ALTER TABLE a ADD COLUMN x int DEFAULT 1; UPDATE a SET x = 2; CREATE TABLE b (id int); ROLLBACK TO s;
        ALTER TABLE a ADD COLUMN x text; INSERT INTO users VALUES (3, 'c'); SAVEPOINT t;
        ALTER TABLE users DROP CONSTRAINT one_mail; INSERT INTO users VALUES (4, 'c'); ROLLBACK TO t;
        INSERT INTO users VALUES (5, 'c'); ROLLBACK TO t; INSERT INTO versions VALUES (1); COMMIT; DESCRIBE;
        BEGIN; CREATE TABLE c (id int); INSERT INTO c VALUES (1), (1); SAVEPOINT s; ALTER TABLE c ADD UNIQUE (id);
        ROLLBACK TO s; UPDATE users SET age = 1 WHERE nick = ''; SAVEPOINT t; ALTER TABLE users ADD UNIQUE (nick);
        ROLLBACK TO s; COMMIT; BEGIN; ROLLBACK; DESCRIBE"""
    with psycopg.connect(shared_postgres.dsn, autocommit=True, options=f"-c search_path={schema.name}") as postgres:
        postgres.execute(f"CREATE SCHEMA {schema.name}; {SETUP}")
        assert play(schema.connect(), script) == play(postgres, script)


def test_an_error_undoes_an_implicit_transaction(shared):
    schema, _ = shared
    session = schema.connect()
    for statement, sqlstate in (
        ("CREATE TABLE t (a int); ALTER TABLE users ADD COLUMN a int; SELECT 1 / 0", "22012"),
        ("DO $$ BEGIN CREATE TABLE t (a int); INSERT INTO versions VALUES (NULL); END $$", "23502"),
        ("ALTER TABLE users ADD COLUMN a int, ALTER nick SET NOT NULL", "23502"),
        ("CREATE TABLE t AS SELECT 1 / (id - 1) FROM users", "22012"),
    ):
        assert run(session, statement) == sqlstate
        assert describe(session) == schema.original[0]
    session.execute("""DO $$ BEGIN CREATE TABLE t (a int); INSERT INTO versions VALUES (NULL);
        EXCEPTION WHEN not_null_violation THEN NULL; END $$""")
    with pytest.raises(psycopg.errors.DivisionByZero), session.pipeline():
        run_all(session, "CREATE TABLE t (a int); SELECT 1 / 0")
    assert describe(session) == schema.original[0]


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def wait_until_original(schema):
    wait_until(lambda: run(schema.first, TABLES) == [(name,) for name in schema.original[0][1]])
    assert schema.show() == schema.original


def test_the_end_of_a_session_or_a_kill_undoes_its_ddl(shared):
    schema, _ = shared
    migration = "BEGIN; CREATE TABLE t (a int); ALTER TABLE users ADD COLUMN a int; INSERT INTO t VALUES (1)"
    for _ in range(3):
        run_all(session := schema.connect(), migration)
        session.close()
    run_all(session := schema.connect(), migration)
    ((kill_id,),) = run(schema.first, f"SELECT id FROM sys.transactions WHERE pid = {session.info.backend_pid}")
    schema.first.execute(f"KILL '{kill_id}'")
    wait_until_original(schema)
    assert [run(session, "SELECT 1"), run(session, "ROLLBACK")] == ["40001", 0]
    run_all(session, f"SET idle_in_transaction_session_timeout = 200; {migration}")
    wait_until_original(schema)


def roll_back(session):
    """Return the statements that a failing ROLLBACK names."""
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="ROLLBACK is incomplete") as raised:
        session.execute("ROLLBACK")
    return raised.value.diag.message_primary.partition("stay: ")[2]


def copy_rows(session):
    with session.cursor().copy("COPY users (id, mail, a) FROM STDIN") as copy:
        copy.write_row((3, "c", 5))


@pytest.mark.parametrize("has_transactions", [False, True])
def test_what_another_session_has_written_stays(schema, has_transactions):
    session, other = schema.connect(), schema.connect(has_transactions=has_transactions)
    columns = "ALTER TABLE users ADD a int; ALTER TABLE users ADD b int; ALTER TABLE users ADD c int DEFAULT 1"
    run_all(session, f"BEGIN; CREATE TABLE t (a int); CREATE TABLE u (a int); {columns}; INSERT INTO t VALUES (1)")
    run_all(other, "INSERT INTO t VALUES (2); UPDATE users SET b = 6 WHERE id = 1; SELECT * FROM u")
    copy_rows(other)
    reason = "(another session has written or altered it since)"
    staying = ("CREATE TABLE t (a int)", "ALTER TABLE users ADD a int", "ALTER TABLE users ADD b int")
    assert roll_back(session) == "; ".join(f"{statement} {reason}" for statement in staying)
    rows = describe(session)[1]
    assert ("u" in rows, rows["t"]) == (False, [(2,)])
    assert [row[4:] for row in rows["users"]] == [(None, 6), (None, None), (5, None)]


@pytest.mark.parametrize(
    ("migration", "interference"),
    [
        ("CREATE TABLE t (a int)", "CREATE VIEW v AS SELECT a FROM t"),
        ("CREATE TABLE t (a int)", "CREATE MATERIALIZED VIEW v AS SELECT a FROM t"),
        ("CREATE TABLE t (a int)", "ALTER TABLE t ADD COLUMN b int"),
        ("CREATE TABLE t (a int PRIMARY KEY)", "CREATE TABLE u (a int REFERENCES t)"),
        ("CREATE VIEW v AS SELECT 1 AS a", "CREATE VIEW w AS SELECT a FROM v"),
        ("CREATE TYPE e AS ENUM ('a')", "ALTER TABLE users ADD COLUMN e e"),
        ("CREATE SEQUENCE s", "ALTER TABLE users ALTER age SET DEFAULT nextval('s')"),
        ("ALTER TABLE users ADD COLUMN a int", "CREATE INDEX ON users (a)"),
        ("ALTER TABLE posts ADD COLUMN a int", "ALTER TABLE posts ALTER a TYPE int USING id + 1"),
        ("ALTER TABLE users ADD COLUMN a int", "ALTER TABLE users ADD CHECK (a > age)"),
        ("ALTER TABLE users ADD COLUMN a int", "CREATE VIEW v AS SELECT a FROM users"),
        ("ALTER TABLE users ADD UNIQUE (age)", "CREATE TABLE u (a int REFERENCES users (age))"),
        ("ALTER TABLE users RENAME nick TO a", "ALTER TABLE users ADD COLUMN nick int"),
        ("ALTER TABLE users RENAME nick TO a", "ALTER TABLE users ADD CHECK (a <> '')"),
        ("ALTER TABLE versions RENAME TO a", "CREATE TABLE versions (a int)"),
        ("ALTER TABLE users ALTER age SET DEFAULT 1", "ALTER TABLE users ALTER age SET DEFAULT 2"),
        ("ALTER TABLE users DROP CONSTRAINT adult", "UPDATE users SET age = -1"),
        ("ALTER TABLE users DROP CONSTRAINT one_mail", "INSERT INTO users VALUES (3, 'a')"),
        ("ALTER TABLE posts DROP CONSTRAINT by_user", "DELETE FROM users"),
        ("DROP VIEW titles", "ALTER TABLE posts RENAME title TO other"),
        ("DROP INDEX by_title", "ALTER TABLE posts RENAME title TO other"),
    ],
)
def test_what_another_session_has_built_on_stays(schema, migration, interference):
    session = schema.connect()
    run_all(session, f"BEGIN; {migration}")
    schema.first.execute(interference)
    expected = schema.show()
    run_all(session, "CREATE TABLE unrelated (a int); ALTER TABLE posts ADD COLUMN unrelated int")
    assert roll_back(session).startswith(f"{migration} (")
    assert schema.show() == expected


def test_the_later_ddl_of_another_session_survives_an_undo(schema):
    session = schema.connect()
    run_all(
        session, "BEGIN; ALTER TABLE users ADD a int; CREATE INDEX i ON users (a); ALTER TABLE users RENAME nick TO b"
    )
    later = "ALTER TABLE users ADD c int; CREATE INDEX j ON users (c); ALTER TABLE users ALTER age SET DEFAULT 8"
    run_all(schema.first, f"{later}; INSERT INTO users (id, mail, c) VALUES (3, 'c', 5)")
    session.execute("ROLLBACK")
    assert run(session, "SELECT age, nick, c FROM users WHERE c = 5") == [(8, None, 5)]
    run_all(session, "DROP INDEX j; ALTER TABLE users DROP c; ALTER TABLE users ALTER age SET DEFAULT 7")
    session.execute("DELETE FROM users WHERE id = 3")
    assert schema.show() == schema.original


def test_destructive_ddl_and_early_commits_stay_and_are_named(schema):
    session = schema.connect()
    run_all(session, "BEGIN; CREATE TABLE t (a int); ALTER TABLE users RENAME age TO a; ALTER TABLE users DROP nick")
    run_all(session, "DROP TABLE versions; UPDATE posts SET title = id::text; CREATE UNIQUE INDEX i ON posts (title)")
    assert "has committed the earlier writes" in " ".join(session.told)
    staying = f"ALTER TABLE users DROP nick; DROP TABLE versions; the earlier writes to {schema.name}.posts"
    assert roll_back(session) == staying
    assert describe(session)[1] == {
        "posts": [(1, 1, "1"), (2, 2, "2")],
        "titles": [("1",), ("2",)],
        "users": [(1, "a", 30), (2, "b", 40)],
    }
    assert run(session, "INSERT INTO posts SELECT 3, id, '1' FROM users WHERE age = 30") == 1


def test_a_constraint_is_not_restored_over_rows_that_were_committed_early(schema):
    session = schema.connect()
    run_all(session, "BEGIN; ALTER TABLE users DROP CONSTRAINT adult; UPDATE users SET age = -id")
    session.execute("ALTER TABLE users ADD UNIQUE (age)")
    assert "DROP CONSTRAINT adult (its rows have been changed for good since)" in roll_back(session)


def test_privileges_and_functions_are_undone(schema):
    session, user = schema.connect(), f"{schema.name}_user"
    run_all(session, f"CREATE USER {user}; GRANT DQL ON VIEW titles TO {user}")
    privileges = f"SELECT ident, type FROM sys.privileges WHERE grantee = '{user}'"
    before = run(session, privileges)
    run_all(session, f"BEGIN; CREATE TABLE t (a int); GRANT DML ON TABLE t, users TO {user}; DROP VIEW titles")
    session.execute("CREATE FUNCTION f() RETURNS int LANGUAGE javascript AS 'function f() { return 1 }'")
    session.execute("ROLLBACK")
    assert (run(session, privileges), run(session, "SELECT f()")) == (before, "42883")
    session.execute(f"DROP USER {user}")


def test_a_constraint_does_not_wait_for_a_writer_that_waits_for_its_transaction(schema):
    session, other = schema.connect(), schema.connect(has_transactions=False)
    run_all(session, "BEGIN; UPDATE users SET nick = 'n'")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(run, other, "UPDATE users SET age = 31 WHERE id = 1")
        wait_until(lambda: is_any_waiting(schema.first))
        session.execute("ALTER TABLE users ALTER nick SET NOT NULL")
        assert waiting.result() == 1
    assert roll_back(session) == f"the earlier writes to {schema.name}.users"


def test_what_stays_after_a_lost_connection_fails_a_check_and_undos_are_audited(schema):
    session = schema.connect()
    schema.first.execute("SET GLOBAL audit.enabled = true")
    try:
        run_all(session, "BEGIN; CREATE TABLE kept (a int); CREATE TABLE gone (a int)")
        schema.first.execute("CREATE TABLE IF NOT EXISTS kept (a int)")
        session.close()
        audited = "SELECT stmt FROM sys.audit_log WHERE event = 'schema' AND stmt LIKE 'ROLLBACK%TABLE gone%'"
        wait_until(lambda: schema.first.execute(audited).fetchall())
    finally:
        schema.first.execute("RESET GLOBAL audit.enabled")
    ((description,),) = run(schema.first, "SELECT description FROM sys.checks WHERE id = 153 AND NOT passed")
    assert "CREATE TABLE kept (a int) (another session" in description
    assert describe(schema.first)[1].keys() - schema.original[0][1].keys() == {"kept"}


def test_a_snapshot_promises_no_constraint_that_needs_uncommitted_rows(schema):
    session, repository = schema.connect(), schema.name
    schema.first.execute(f"CREATE REPOSITORY {repository} TYPE fs WITH (location = '{repository}')")
    run_all(session, "BEGIN; UPDATE users SET nick = 'n'; ALTER TABLE users ALTER nick SET NOT NULL")
    session.execute("ALTER TABLE users ADD CONSTRAINT is_n CHECK (nick = 'n')")
    schema.first.execute(f"CREATE SNAPSHOT {repository}.s TABLE users WITH (wait_for_completion = true)")
    run_all(session, "ROLLBACK; DROP TABLE users CASCADE")
    session.execute(f"RESTORE SNAPSHOT {repository}.s TABLE users WITH (wait_for_completion = true)")
    assert run(session, "SELECT convalidated FROM pg_constraint WHERE conname = 'is_n'") == [(False,)]
    assert run(session, "INSERT INTO users (id, mail) VALUES (3, 'c')") == 1
    session.execute(f"DROP REPOSITORY {repository}")


COPY_OF_POSTS = "CREATE TABLE t (id int, title text); INSERT INTO t SELECT id, title FROM posts"
COPY_OF_NICKS = "ALTER TABLE users ADD a text; UPDATE users SET a = nick"
TITLES, NICKS = [("x",), ("y",)], [("bee",)]


@pytest.mark.parametrize(
    ("migration", "query", "rows"),
    [
        (
            "CREATE TABLE t AS SELECT * FROM titles; DROP TABLE posts CASCADE; ALTER TABLE t RENAME TO posts",
            "SELECT title FROM t ORDER BY 1",
            TITLES,
        ),
        (f"{COPY_OF_POSTS}; ALTER CLUSTER SWAP TABLE t TO versions", "SELECT title FROM versions ORDER BY 1", TITLES),
        (f"{COPY_OF_POSTS}; DELETE FROM posts; CREATE UNIQUE INDEX ON posts (title)", "SELECT count(*) FROM t", [(2,)]),
        (f"{COPY_OF_NICKS}; ALTER TABLE users DROP nick", "SELECT a FROM users WHERE id = 2", NICKS),
        (f"{COPY_OF_NICKS}, nick = NULL; CREATE UNIQUE INDEX ON users (a)", "SELECT max(a) FROM users", NICKS),
        (
            f"{COPY_OF_NICKS}; ALTER TABLE users ALTER id TYPE bigint; ALTER TABLE users ALTER nick TYPE int USING 0",
            "SELECT max(a) FROM users",
            NICKS,
        ),
        (
            "ALTER TABLE users ADD a int; ALTER TABLE users ALTER a TYPE text USING nick; ALTER TABLE users DROP nick",
            "SELECT max(a) FROM users",
            NICKS,
        ),
        (
            "SELECT nick FROM users WHERE id = 2; INSERT INTO posts VALUES (3, 2, 'bee'); ALTER TABLE users DROP nick",
            "SELECT title FROM posts WHERE id = 3",
            NICKS,
        ),
    ],
    ids=range(8),
)
def test_a_rollback_keeps_the_only_copy_of_older_data(schema, migration, query, rows):
    session = schema.connect()
    run_all(session, f"BEGIN; {migration}; CREATE TABLE later (a int)")
    assert "only copy of some data" in " ".join(session.told)
    assert "the earlier" in roll_back(session)
    assert [run(session, query), run(session, "SELECT * FROM later")] == [rows, "42P01"]


@pytest.mark.parametrize("script", ["{}; SELECT 1 / 0", "DO $$ BEGIN {}; PERFORM 1 / 0; END $$"])
def test_an_implicit_transaction_keeps_the_only_copy_too(schema, script):
    migration = "INSERT INTO versions SELECT length(nick) FROM users WHERE id = 2; ALTER TABLE users DROP nick"
    assert run(schema.first, script.format(migration)) == "22012"
    assert run(schema.first, "SELECT * FROM versions") == [(3,)]


def test_a_drop_commits_nothing_that_cannot_be_a_copy(schema):
    session = schema.connect()
    run_all(session, "BEGIN; ALTER TABLE users ADD a int; UPDATE users SET a = age; INSERT INTO versions VALUES (1)")
    run_all(session, "SELECT nick FROM users; ALTER TABLE users DROP nick")
    assert roll_back(session) == "ALTER TABLE users DROP nick"
    assert [run(session, "SELECT a FROM users"), run(session, "SELECT * FROM versions")] == ["42703", []]


def test_what_an_update_of_a_key_has_written_without_a_transaction_stays(schema):
    session, other = schema.connect(), schema.connect(has_transactions=False)
    run_all(session, "INSERT INTO versions VALUES (1); BEGIN; ALTER TABLE versions ADD a int")
    other.execute("UPDATE versions SET number = 2, a = 5")
    assert "another session" in roll_back(session)
    assert run(session, "SELECT * FROM versions") == [(2, 5)]


def test_a_primary_key_keeps_its_name_when_its_table_is_renamed(shared):
    schema, postgres = shared
    script = """BEGIN; ALTER TABLE versions RENAME TO old; CREATE TABLE versions (a int PRIMARY KEY); DESCRIBE;
        ALTER INDEX versions_pkey RENAME TO old_pkey; CREATE TABLE copied (LIKE versions INCLUDING ALL); DESCRIBE;
        ALTER TABLE versions RENAME TO t; ALTER TABLE t DROP CONSTRAINT versions_pkey1; DESCRIBE; ROLLBACK; DESCRIBE"""
    assert play(schema.first, script) == play(postgres, script)
    assert schema.show() == schema.original


def test_unnamed_checks_have_the_names_of_postgres(shared):
    schema, postgres = shared
    script = """BEGIN; CREATE TABLE t (a int CHECK (a > 0) CHECK (a < 9), b int, CHECK (b > 0), CHECK (a < b));
        ALTER TABLE t ADD c int CHECK (c > 0); ALTER TABLE t ADD CHECK (c > 0); ALTER TABLE t ADD CHECK (c > a);
        ALTER TABLE t DROP CONSTRAINT t_b_check; DESCRIBE; ROLLBACK"""
    assert play(schema.first, script) == play(postgres, script)
