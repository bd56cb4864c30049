"""Compares the checks and actions of enforced foreign keys with PostgreSQL: rows, errors, their fields, and waits."""

import itertools
import re
import uuid

import psycopg
import pytest

from tests import effort
from tests.postgres.session_steps import play

ACTIONS = ("NO ACTION", "RESTRICT", "CASCADE", "SET NULL", "SET DEFAULT")


@pytest.fixture
def databases(cluster, shared_postgres):
    """Return two functions that open sessions in a new schema: on each of our nodes in turn, and in PostgreSQL."""
    schema, nodes = f"keys_{uuid.uuid4().hex}", itertools.cycle(cluster.nodes)

    def open_ours():
        session = psycopg.connect(next(nodes).dsn, autocommit=True)
        session.execute(f"SET profile = postgres; SET search_path = {schema}")
        return session

    def open_postgres():
        return psycopg.connect(shared_postgres.dsn, autocommit=True, options=f"-c search_path={schema}")

    with open_ours() as ours, open_postgres() as postgres:
        postgres.execute(f"CREATE SCHEMA {schema}")
        yield open_ours, open_postgres
        ours.execute(f"DROP SCHEMA IF EXISTS {schema} CASCADE")


def run(session, statement):
    try:
        cursor = session.execute(statement)
    except psycopg.errors.ForeignKeyViolation as error:
        fields = error.diag
        return (
            fields.message_primary,
            fields.message_detail,
            fields.schema_name,
            fields.table_name,
            fields.constraint_name,
        )
    except psycopg.Error as error:
        print(statement, error)
        return error.sqlstate
    is_counted = statement.startswith(("INSERT", "UPDATE", "DELETE", "MERGE", "WITH"))
    return cursor.fetchall() if cursor.description else cursor.rowcount if is_counted else "ok"


def compare(databases, script):
    """Run a script in both databases. PostgreSQL gets it without the parts in braces."""
    outcomes = []
    for connect, left_out in zip(databases, ("[{}]", "{[^}]*}"), strict=True):
        with connect() as session:
            statements = [" ".join(text.split()) for text in re.sub(left_out, "", script).split(";")]
            outcomes.append([run(session, statement) for statement in statements])
    assert not [outcome for outcome in outcomes[1] if outcome == "42601"], "PostgreSQL cannot read the script"
    assert list(zip(statements, outcomes[0], strict=True)) == list(zip(statements, outcomes[1], strict=True))


#: The parent's key, and the child's columns that refer to it, in several forms. ``a`` and ``b`` identify a parent.
SHAPES = {
    "primary key": (
        "p (a bigint PRIMARY KEY, b text, n int) {CLUSTERED INTO 3 SHARDS}",
        "c (id int PRIMARY KEY, a int DEFAULT 3, b text, FOREIGN KEY (a) REFERENCES p %s) {CLUSTERED INTO 2 SHARDS}",
    ),
    "unique key": (
        "p (a int, b text UNIQUE, n int)",
        "c (id int, a int, b varchar(5) DEFAULT 'z', FOREIGN KEY (b) REFERENCES p (b) %s) {CLUSTERED INTO 2 SHARDS}",
    ),
    "two columns in partitions": (
        "p (a int, b text, n int, PRIMARY KEY (a, b)) {CLUSTERED BY (b) INTO 2 SHARDS PARTITIONED BY (a)}",
        "c (id int, a int DEFAULT 3, b text DEFAULT 'z', FOREIGN KEY (b, a) REFERENCES p (b, a) %s) "
        "{CLUSTERED BY (b) INTO 2 SHARDS PARTITIONED BY (id)}",
    ),
}


FEW_PAIRS = [*zip(ACTIONS, itertools.cycle(SHAPES)), ("CASCADE", "primary key")]


@pytest.mark.parametrize(
    ("action", "shape"), effort.choose(short=FEW_PAIRS, long=list(itertools.product(ACTIONS, SHAPES)))
)
def test_an_action_changes_the_same_rows(databases, action, shape):
    parent, child = SHAPES[shape]
    changes = (
        "DELETE FROM p WHERE a = 1",
        "DELETE FROM p WHERE a IN (2, 4) RETURNING n",
        "DELETE FROM p WHERE a = 4",
        "DELETE FROM p WHERE a <> 3 AND n = 0",
        "DELETE FROM p WHERE a = 3",
        "UPDATE p SET a = a, b = b, n = 5",
        "UPDATE p SET a = 7, b = 'w' WHERE a = 1",
        "UPDATE p SET a = a + 10, b = b || 'x' WHERE a IN (2, 4)",
        "UPDATE c SET a = 2, b = 'y'",
        "UPDATE c SET a = 9, b = 'q' WHERE id = 1",
        "INSERT INTO c VALUES (1 + 4, 1, 'x'), (6, 9, 'q')",
        "INSERT INTO c VALUES (5, NULL, NULL)",
    )
    if action in ("CASCADE", "SET NULL", "SET DEFAULT"):
        changes += ("UPDATE p SET a = a + 10, b = b || 'x' WHERE a <> 3",)
    else:
        changes = changes[:3] + changes[4:]  # Which of several keys an error names depends on the order of the rows.
    blocks = "".join(f"; BEGIN; {change}; SELECT * FROM c ORDER BY id; ROLLBACK" for change in changes)
    compare(
        databases,
        f"""CREATE TABLE {parent}; CREATE TABLE {child % f"ON DELETE {action} ON UPDATE {action}"};
        INSERT INTO p VALUES (1, 'x', 0), (2, 'y', 0), (3, 'z', 0), (4, 'v', 0);
        INSERT INTO c VALUES (1, 1, 'x'), (2, 1, 'x'), (3, 2, 'y'), (4, 3, 'z') {blocks}""",
    )


SCRIPTS = {
    "match full": """
        CREATE TABLE p (a int, b int, UNIQUE (a, b));
        CREATE TABLE whole (a int, b int, FOREIGN KEY (a, b) REFERENCES p (a, b) MATCH FULL);
        CREATE TABLE part (a int, b int, FOREIGN KEY (a, b) REFERENCES p (a, b) ON DELETE CASCADE);
        INSERT INTO p VALUES (1, 1), (2, 2), (1, 2), (3, NULL);
        INSERT INTO whole VALUES (NULL, NULL); INSERT INTO whole VALUES (1, NULL); INSERT INTO whole VALUES (2, 1);
        INSERT INTO part VALUES (3, NULL), (9, NULL), (1, 1), (2, 2), (1, 2); INSERT INTO part VALUES (1, 1), (2, 1);
        DELETE FROM p WHERE a = b OR b IS NULL; SELECT * FROM part ORDER BY 1, 2""",
    "an action with a list of columns": """
        CREATE TABLE p (t int, id int, PRIMARY KEY (t, id));
        CREATE TABLE c (t int, id int, p int, q int DEFAULT 0, PRIMARY KEY (t, id),
            CONSTRAINT k FOREIGN KEY (t, p) REFERENCES p ON DELETE SET NULL (p) ON UPDATE SET NULL DEFERRABLE,
            FOREIGN KEY (t, q) REFERENCES p ON DELETE SET DEFAULT (q));
        INSERT INTO p VALUES (1, 0), (1, 1), (1, 2); INSERT INTO c VALUES (1, 1, 1, 1), (1, 2, 2, 0);
        ALTER TABLE c RENAME p TO r; DELETE FROM p WHERE id = 1; SELECT * FROM c ORDER BY 2;
        DELETE FROM p WHERE id = 0; UPDATE p SET id = 3 WHERE id = 2;
        SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'c'::regclass AND conname = 'k';
        ALTER TABLE c ADD FOREIGN KEY (t, q) REFERENCES p ON DELETE SET NULL (r);
        ALTER TABLE c ADD FOREIGN KEY (t, q) REFERENCES p ON UPDATE SET NULL (q)""",
    "same table": """
        CREATE TABLE t (id int PRIMARY KEY, up int REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE);
        INSERT INTO t VALUES (3, 2), (2, 1), (1, 1), (5, 6), (6, 5); INSERT INTO t VALUES (7, 8);
        UPDATE t SET id = id + 10; SELECT * FROM t ORDER BY 1;
        DELETE FROM t WHERE id = 11; DELETE FROM t WHERE id = 15; SELECT * FROM t;
        INSERT INTO t SELECT n, nullif(n - 1, 0) FROM generate_series(1, 100) n;
        DELETE FROM t WHERE id = 2; SELECT * FROM t;
        CREATE TABLE u (id int PRIMARY KEY, up int REFERENCES u);
        INSERT INTO u VALUES (1, NULL), (2, 1); DELETE FROM u WHERE id = 1; DELETE FROM u""",
    "a key in the child's primary key": """
        CREATE TABLE nodes (name text PRIMARY KEY);
        CREATE TABLE edges (a text REFERENCES nodes ON UPDATE CASCADE, b text REFERENCES nodes ON UPDATE CASCADE,
            PRIMARY KEY (a, b));
        CREATE TABLE labels (a text, b text, FOREIGN KEY (a, b) REFERENCES edges ON UPDATE CASCADE);
        INSERT INTO nodes VALUES ('x'), ('y'); INSERT INTO edges VALUES ('x', 'x'), ('x', 'y');
        INSERT INTO labels SELECT * FROM edges; UPDATE nodes SET name = 'z' WHERE name = 'x';
        SELECT * FROM labels ORDER BY 1, 2; UPDATE nodes SET name = upper(name); SELECT * FROM labels ORDER BY 1, 2""",
    "an action that fails": """
        CREATE TABLE p (id bigint PRIMARY KEY);
        CREATE TABLE c (id int PRIMARY KEY, p int NOT NULL CHECK (p < 50) REFERENCES p ON DELETE SET NULL
            ON UPDATE CASCADE);
        CREATE TABLE d (p int DEFAULT 9 REFERENCES p ON DELETE SET DEFAULT);
        INSERT INTO p VALUES (1), (2), (5000000000); INSERT INTO c VALUES (1, 1); INSERT INTO d VALUES (2);
        DELETE FROM p WHERE id = 1; UPDATE p SET id = 60 WHERE id = 1;
        DELETE FROM p WHERE id = 2; DELETE FROM p WHERE id = 5000000000; SELECT * FROM p ORDER BY 1""",
    "statements with several steps": """
        CREATE TABLE p (id int PRIMARY KEY, code text UNIQUE);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p, code text REFERENCES p (code) ON UPDATE CASCADE);
        WITH child AS (INSERT INTO c VALUES (1, 1, 'a')) INSERT INTO p VALUES (1, 'a'), (2, 'b');
        INSERT INTO c VALUES (1, 9) ON CONFLICT DO NOTHING;
        INSERT INTO c VALUES (1, 9) ON CONFLICT (id) DO UPDATE SET p = excluded.p;
        INSERT INTO p VALUES (1, 'n') ON CONFLICT (id) DO UPDATE SET code = excluded.code; SELECT * FROM c;
        MERGE INTO c USING (VALUES (2)) s (id) ON c.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (2, 9);
        MERGE INTO p USING (VALUES (1)) s (id) ON p.id = s.id WHEN MATCHED THEN DELETE;
        INSERT INTO c (id, p) SELECT n, n FROM generate_series(2, 3) n;
        WITH gone AS (DELETE FROM p) DELETE FROM c; SELECT count(*) FROM p""",
    "other types": """
        CREATE TABLE p (n numeric UNIQUE, f float8 UNIQUE, s char(4) UNIQUE, u uuid UNIQUE, d date UNIQUE,
            t timestamp UNIQUE);
        CREATE TABLE c (n int REFERENCES p (n), f int REFERENCES p (f), s text REFERENCES p (s),
            u uuid REFERENCES p (u), d date REFERENCES p (d), t timestamp REFERENCES p (t));
        INSERT INTO p VALUES (1, 1, 'ab', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '2020-01-01', '2020-01-01 1:00');
        INSERT INTO p VALUES (2.5, 2.5, 'cd', 'b0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '2020-01-02', '2020-01-02');
        INSERT INTO c VALUES (1, 1, 'ab', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '2020-01-01', '2020-01-01 1:00');
        INSERT INTO c (n) VALUES (2); INSERT INTO c (f) VALUES (3); INSERT INTO c (s) VALUES ('abcde');
        INSERT INTO c (d) VALUES ('2021-01-01'); INSERT INTO c (t) VALUES ('2020-01-01 1:00:00.000001');
        UPDATE p SET n = n + 10; UPDATE p SET f = f + 10; UPDATE p SET s = NULL; UPDATE p SET u = NULL;
        UPDATE p SET d = NULL; UPDATE p SET t = NULL; UPDATE p SET n = 1.00 WHERE n = 1; DELETE FROM p WHERE n > 2""",
    "types that pad or round": """
        CREATE TABLE p (s char(4) UNIQUE, t text UNIQUE, f float4 UNIQUE);
        CREATE TABLE c (id int, s text, t char(3), i int, n numeric(9, 2), d float8);
        INSERT INTO p VALUES ('a', 'b', 16777216), ('x', 'b ', 0.1), ('y', 'z', 0.5);
        INSERT INTO c (id, s) VALUES (1, 'a '), (2, 'x  '); INSERT INTO c (id, t) VALUES (3, 'b');
        INSERT INTO c (id, i) VALUES (4, 16777217); INSERT INTO c (id, n) VALUES (5, 0.1);
        ALTER TABLE c ADD FOREIGN KEY (s) REFERENCES p (s) ON DELETE CASCADE ON UPDATE CASCADE;
        ALTER TABLE c ADD FOREIGN KEY (t) REFERENCES p (t) ON DELETE CASCADE;
        ALTER TABLE c ADD FOREIGN KEY (i) REFERENCES p (f) ON DELETE CASCADE;
        ALTER TABLE c ADD FOREIGN KEY (n) REFERENCES p (f) ON DELETE CASCADE;
        ALTER TABLE c ADD FOREIGN KEY (d) REFERENCES p (f) ON DELETE CASCADE;
        INSERT INTO c (id, d) VALUES (6, 0.1); INSERT INTO c (id, d) VALUES (7, 0.5);
        INSERT INTO c (id, s, t, i) VALUES (8, 'a     ', 'b ', 16777217);
        BEGIN; UPDATE p SET s = upper(s); SELECT id, s FROM c ORDER BY 1; ROLLBACK;
        BEGIN; DELETE FROM p WHERE s = 'x'; SELECT id FROM c ORDER BY 1; ROLLBACK;
        BEGIN; DELETE FROM p WHERE s = 'a'; SELECT id FROM c ORDER BY 1; ROLLBACK;
        DELETE FROM p; SELECT id FROM c""",
    "deferred": """
        CREATE TABLE p (id int PRIMARY KEY);
        CREATE TABLE c (id int PRIMARY KEY, p int CONSTRAINT late REFERENCES p DEFERRABLE INITIALLY DEFERRED,
            q int CONSTRAINT early REFERENCES p DEFERRABLE, r int CONSTRAINT never REFERENCES p);
        INSERT INTO c VALUES (1, 1);
        BEGIN; INSERT INTO c VALUES (1, 1); INSERT INTO p VALUES (1); COMMIT;
        BEGIN; INSERT INTO c VALUES (2, 8), (3, 9); DELETE FROM c WHERE id = 2; UPDATE c SET p = 1; COMMIT;
        BEGIN; INSERT INTO c VALUES (4, 9); UPDATE c SET id = 5 WHERE id = 4; COMMIT;
        BEGIN; DELETE FROM p; INSERT INTO p VALUES (1); COMMIT; BEGIN; DELETE FROM p; COMMIT;
        BEGIN; INSERT INTO c VALUES (6, 1, 2); ROLLBACK;
        BEGIN; SET CONSTRAINTS early DEFERRED; INSERT INTO c VALUES (6, 1, 2); INSERT INTO p VALUES (2); COMMIT;
        BEGIN; SET CONSTRAINTS ALL DEFERRED; INSERT INTO c VALUES (7, 1, 1, 3); ROLLBACK;
        BEGIN; SET CONSTRAINTS ALL DEFERRED; COMMIT; BEGIN; INSERT INTO c VALUES (7, 1, 3); ROLLBACK;
        BEGIN; INSERT INTO c VALUES (7, 3); SET CONSTRAINTS early IMMEDIATE; SET CONSTRAINTS late IMMEDIATE; ROLLBACK;
        BEGIN; SET CONSTRAINTS never DEFERRED; ROLLBACK; BEGIN; SET CONSTRAINTS unknown IMMEDIATE; ROLLBACK;
        SET CONSTRAINTS ALL DEFERRED; INSERT INTO c VALUES (7, 1, 3); SELECT * FROM c ORDER BY 1""",
    "savepoints": """
        CREATE TABLE p (id int PRIMARY KEY);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p DEFERRABLE INITIALLY DEFERRED);
        BEGIN; SAVEPOINT s; INSERT INTO c VALUES (1, 1); ROLLBACK TO s; INSERT INTO c VALUES (1, NULL); COMMIT;
        BEGIN; INSERT INTO c VALUES (2, 2); SAVEPOINT s; INSERT INTO p VALUES (2); SET CONSTRAINTS ALL IMMEDIATE;
            ROLLBACK TO s; INSERT INTO c VALUES (3, 2); COMMIT;
        BEGIN; INSERT INTO c VALUES (2, 2); SAVEPOINT s; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO s;
            INSERT INTO p VALUES (2); COMMIT;
        BEGIN; INSERT INTO c VALUES (4, 4); SAVEPOINT s; DELETE FROM c WHERE id = 4; ROLLBACK TO s; COMMIT;
        SELECT * FROM c ORDER BY 1""",
    "a migration": """
        BEGIN; CREATE TABLE p (id int PRIMARY KEY);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED); COMMIT;
        BEGIN; INSERT INTO p VALUES (1); ALTER TABLE p ALTER id TYPE bigint; INSERT INTO c VALUES (1, 1); COMMIT;
        BEGIN; INSERT INTO c VALUES (2, 2); ALTER TABLE p RENAME TO q; ALTER TABLE q RENAME id TO n; COMMIT;
        BEGIN; ALTER TABLE p RENAME TO q; ALTER TABLE c RENAME p TO q; DELETE FROM q; COMMIT; SELECT * FROM c""",
    "a renamed child stays deferred": """
        CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE c (p int CONSTRAINT k REFERENCES p DEFERRABLE);
        BEGIN; SET CONSTRAINTS k DEFERRED; ALTER TABLE c RENAME TO d; INSERT INTO d VALUES (1);
        INSERT INTO p VALUES (1); COMMIT; SELECT * FROM d""",
    "temporary tables": """
        CREATE TEMP TABLE p (id int PRIMARY KEY); CREATE TEMP TABLE c (p int REFERENCES p ON DELETE CASCADE);
        INSERT INTO p VALUES (1), (2); INSERT INTO c VALUES (1), (2); DELETE FROM p WHERE id = 1; SELECT * FROM c""",
    "many rows": """
        CREATE TABLE p (id int PRIMARY KEY) {CLUSTERED INTO 2 SHARDS};
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)
            {CLUSTERED INTO 2 SHARDS};
        CREATE INDEX ON c (p);
        INSERT INTO p SELECT generate_series(4200, 1, -1); INSERT INTO c SELECT n, n FROM generate_series(1, 4201) n;
        INSERT INTO c SELECT n, n FROM generate_series(1, 4200) n; UPDATE p SET id = id + 1;
        SELECT count(*) FROM c WHERE p = id + 1; DELETE FROM p WHERE id > 10; SELECT count(*) FROM c""",
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_gives_the_same_rows_and_errors(databases, name):
    compare(databases, SCRIPTS[name])


WAIT_TABLES = """
CREATE TABLE p (id int PRIMARY KEY, code text UNIQUE, n int);
CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p, code text REFERENCES p (code), n int);
CREATE TABLE d (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED)
"""
WAIT_ROWS = (
    "DELETE FROM c; DELETE FROM p; INSERT INTO p VALUES (1, 'a'), (2, 'b'); INSERT INTO c VALUES (1, 1); "
    "INSERT INTO d VALUES (1, 2)"
)
WAITS = [
    ("a: INSERT INTO c VALUES (2, 2)", "b waits: DELETE FROM p WHERE id = 2", "a: END"),
    ("a: INSERT INTO c VALUES (2, 2)", "b waits: UPDATE p SET code = 'z' WHERE id = 2", "a: END"),
    ("a: INSERT INTO c VALUES (2, NULL, 'b')", "b waits: UPDATE p SET code = 'z' WHERE id = 2", "a: END"),
    ("a: INSERT INTO c VALUES (2, 2)", "b: UPDATE p SET n = 1, code = code, id = id", "b: COMMIT", "a: END"),
    ("a: UPDATE p SET n = 1", "b: INSERT INTO c VALUES (2, 2, 'b')", "a: END"),
    ("a: DELETE FROM p WHERE id = 2", "b waits: INSERT INTO c VALUES (2, 2)", "a: END"),
    ("a: UPDATE p SET code = 'z' WHERE id = 2", "b waits: INSERT INTO c VALUES (2, NULL, 'b')", "a: END"),
    ("a: INSERT INTO p VALUES (3, 'c')", "b: INSERT INTO c VALUES (2, 3)", "a: END"),
    ("a: DELETE FROM c", "b waits: DELETE FROM p WHERE id = 1", "a: END"),
    ("a: UPDATE c SET id = 5", "b waits: DELETE FROM p WHERE id = 1", "a: END"),
    ("a: UPDATE c SET id = 5, p = NULL", "b waits: DELETE FROM p WHERE id = 1", "a: END"),
    ("a: DELETE FROM d; UPDATE p SET id = 5 WHERE id = 2", "b waits: INSERT INTO c VALUES (2, NULL, 'b')", "a: END"),
    ("a: UPDATE c SET p = 2", "b: DELETE FROM p WHERE id = 1", "a: END"),
    ("a: UPDATE c SET n = 1, p = p", "b: SELECT id FROM p ORDER BY id FOR UPDATE NOWAIT", "a: END"),
    ("a: UPDATE d SET p = 1", "b waits: DELETE FROM p WHERE id = 2", "a: END"),
    ("a: INSERT INTO d VALUES (2, 2)", "b: DELETE FROM p WHERE id = 2", "a waits: COMMIT", "b: END"),
    (
        "a: INSERT INTO d VALUES (2, 2)",
        "a: SET CONSTRAINTS ALL IMMEDIATE",
        "b waits: DELETE FROM p WHERE id = 2",
        "a: END",
    ),
    ("a: SAVEPOINT s", "a: INSERT INTO c VALUES (2, 2)", "b waits: DELETE FROM p WHERE id = 2", "a: ROLLBACK TO s"),
]


def test_a_key_that_a_block_adds_protects_the_earlier_rows_of_the_block(databases):
    reset = "CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE c (p int); INSERT INTO p VALUES (1)"
    steps = (
        "a: INSERT INTO c VALUES (1)",
        "a: ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p",
        "b waits: DELETE FROM p",
        "a: COMMIT",
    )
    outcomes, expected = (play(connect, steps, reset) for connect in databases)
    assert outcomes == expected == [1, 0, "23503", 0]


def test_sessions_wait_for_the_same_rows(databases):
    for connect in databases:
        with connect() as session:
            session.execute(WAIT_TABLES)
    for schedule, end in itertools.product(WAITS, ("COMMIT", "ROLLBACK")):
        steps = [step.replace("END", end) for step in schedule]
        steps += ["a: COMMIT", "b: COMMIT", *(f"c: SELECT * FROM {table} ORDER BY 1" for table in "pcd")]
        outcomes, expected = (play(connect, steps, WAIT_ROWS) for connect in databases)
        assert list(zip(steps, outcomes, strict=True)) == list(zip(steps, expected, strict=True))
