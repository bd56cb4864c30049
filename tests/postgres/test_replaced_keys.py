"""Compares migrations that drop or replace a primary key with PostgreSQL: their errors, rows and catalogs."""

import re

import psycopg
import pytest

from tests.postgres.session_steps import run

pytestmark = pytest.mark.processes

TABLE = "CREATE TABLE t (a int CONSTRAINT pk PRIMARY KEY, b int, c text)"
ROWS = "INSERT INTO t (a, b, c) VALUES (1, 1, 'x'), (2, 1, 'y'), (3, 2, NULL)"
STATE = (
    "SELECT * FROM t ORDER BY 1, 2",
    "SELECT conname, contype::text FROM pg_constraint WHERE conrelid = 't'::regclass ORDER BY 1",
    "SELECT indexname FROM pg_indexes WHERE tablename = 't' AND schemaname = 'replaced' ORDER BY 1",
    "SELECT attname, attnotnull FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0 AND NOT attisdropped "
    "ORDER BY 1",
)
#: PostgreSQL gets the statements without the parts in braces.
MIGRATIONS = {
    "in a block": f"""{TABLE}; {ROWS}; BEGIN; ALTER TABLE t DROP CONSTRAINT pk; ALTER TABLE t ADD COLUMN d int;
        UPDATE t SET d = a, a = 1; INSERT INTO t VALUES (1, 5, 'z', 9); DELETE FROM t WHERE d = 2;
        ALTER TABLE t ADD CONSTRAINT pk PRIMARY KEY (a, d); COMMIT; INSERT INTO t VALUES (1, 0, '', 9);
        SELECT b FROM t WHERE a = 1 AND d = 3""",
    "without a key": f"""{TABLE}; {ROWS}; ALTER TABLE t DROP CONSTRAINT IF EXISTS pk; {ROWS};
        INSERT INTO t (b) VALUES (1); SELECT count(*) FROM t WHERE a = 1; ALTER TABLE t ADD PRIMARY KEY (a);
        UPDATE t SET b = 7 WHERE a = 2; DELETE FROM t WHERE a = 3; ALTER TABLE t ALTER a DROP NOT NULL""",
    "in one statement": f"""{TABLE}; {ROWS}; ALTER TABLE t DROP CONSTRAINT pk, ADD PRIMARY KEY (b);
        ALTER TABLE t DROP CONSTRAINT pk, ADD PRIMARY KEY (c); INSERT INTO t VALUES (1, 9, 'z');
        ALTER TABLE t ADD d int, DROP CONSTRAINT pk, ADD PRIMARY KEY (b, a); INSERT INTO t VALUES (1, 9, 'z');
        ALTER TABLE t DROP CONSTRAINT t_pkey, ADD CONSTRAINT again PRIMARY KEY (b, a), DROP d""",
    "after another constraint": f"""CREATE TABLE t (a int, b int CONSTRAINT small CHECK (b < 9), c text); {ROWS};
        ALTER TABLE t DROP CONSTRAINT small, ADD PRIMARY KEY (a); INSERT INTO t VALUES (4, 10)""",
    "with its column": f"""CREATE TABLE t (a serial PRIMARY KEY, b int, c text); {ROWS}; CREATE INDEX both_ ON t (b, a);
        ALTER TABLE t DROP COLUMN a; INSERT INTO t VALUES (1, 'x')""",
    "with one of its columns": f"""CREATE TABLE t (a int, b int, c text, PRIMARY KEY (a, b)); {ROWS};
        ALTER TABLE t DROP COLUMN a CASCADE; INSERT INTO t VALUES (1, 'x')""",
    "using an index": f"""{TABLE}; {ROWS}; CREATE UNIQUE INDEX pair ON t (b, a); ALTER TABLE t DROP CONSTRAINT pk;
        ALTER TABLE t ADD PRIMARY KEY USING INDEX pair; INSERT INTO t VALUES (1, 1); INSERT INTO t VALUES (1, 2)""",
    "beside a unique index on it": f"""{TABLE}; {ROWS}; CREATE UNIQUE INDEX same ON t (a); CREATE INDEX by_c ON t (c);
        ALTER TABLE t DROP CONSTRAINT pk; INSERT INTO t VALUES (1, 5); INSERT INTO t VALUES (2, 5);
        INSERT INTO t VALUES (3, 0) ON CONFLICT (a) DO UPDATE SET b = 8; SELECT a FROM t WHERE c = 'y'""",
    "beside a unique column": f"""CREATE TABLE t (a int PRIMARY KEY, b int, c text UNIQUE); {ROWS};
        ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (a, b); INSERT INTO t VALUES (1, 2, 'x');
        INSERT INTO t VALUES (1, 2, 'z')""",
    "with routing": f"""CREATE TABLE t (a int, b int, c text, PRIMARY KEY (a, b)) {{CLUSTERED BY (b) INTO 3 SHARDS}};
        {ROWS}; ALTER TABLE t DROP CONSTRAINT t_pkey; {ROWS}; UPDATE t SET c = 'z' WHERE b = 1 AND a = 2;
        DELETE FROM t WHERE a = 1; UPDATE t SET b = 5 WHERE b = 2; SELECT count(*) FROM t WHERE b = 5""",
    "with partitions": f"""CREATE TABLE t (a int, b int, c text, PRIMARY KEY (a, b))
        {{CLUSTERED INTO 2 SHARDS PARTITIONED BY (b)}}; {ROWS}; ALTER TABLE t DROP CONSTRAINT t_pkey;
        UPDATE t SET a = 1, c = a::text; ALTER TABLE t ADD PRIMARY KEY (c, b); INSERT INTO t VALUES (0, 2, '3')""",
    "with a sequence": """CREATE TABLE t (a int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, b int);
        INSERT INTO t (b) VALUES (5); ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (b);
        INSERT INTO t (b) VALUES (6)""",
    "under a foreign key": f"""{TABLE}; {ROWS}; CREATE TABLE child (a int REFERENCES t); INSERT INTO child VALUES (1);
        ALTER TABLE t DROP CONSTRAINT pk; ALTER TABLE t DROP a;
        ALTER TABLE t DROP CONSTRAINT pk, ADD PRIMARY KEY (a, b);
        ALTER TABLE t DROP CONSTRAINT pk CASCADE, ADD PRIMARY KEY (a, b); INSERT INTO child VALUES (9)""",
    "renaming a parent": """CREATE TABLE models (name text PRIMARY KEY);
        CREATE TABLE t (name text REFERENCES models ON UPDATE CASCADE, version int, PRIMARY KEY (name, version));
        CREATE TABLE tags (name text, version int, tag text, PRIMARY KEY (tag, name, version),
            FOREIGN KEY (name, version) REFERENCES t ON UPDATE CASCADE);
        INSERT INTO models VALUES ('a'), ('b'); INSERT INTO t VALUES ('a', 1), ('a', 2), ('b', 1);
        INSERT INTO tags VALUES ('a', 1, 'x'), ('a', 2, 'x'), ('b', 1, 'y'); BEGIN;
        UPDATE models SET name = name || '2'; ROLLBACK; UPDATE models SET name = 'c' WHERE name = 'a';
        UPDATE t SET version = version - 1; SELECT * FROM tags ORDER BY 1, 2""",
    "under views": f"""{TABLE}; {ROWS}; CREATE VIEW plain AS SELECT a FROM t;
        CREATE VIEW grouped AS SELECT a, c FROM t GROUP BY a; ALTER TABLE t DROP CONSTRAINT pk; DROP VIEW grouped;
        ALTER TABLE t DROP CONSTRAINT pk; {ROWS}; SELECT count(*) FROM plain""",
}


def migrate(session, script):
    session.execute("CREATE SCHEMA replaced; SET search_path = replaced")
    outcomes = []
    try:
        for statement in map(str.strip, (*script.split(";"), *STATE)):
            outcome = run(session, statement)
            is_ddl = isinstance(outcome, int) and statement.startswith(("CREATE", "ALTER", "DROP"))
            outcomes.append(None if is_ddl else outcome)
    finally:
        session.execute("ROLLBACK; DROP SCHEMA replaced CASCADE")
    return outcomes


@pytest.mark.parametrize("script", MIGRATIONS.values(), ids=MIGRATIONS)
def test_a_migration_does_what_it_does_in_postgresql(connect, postgres_database, script):
    session = connect()
    session.execute("SET profile = postgres")
    expected = migrate(postgres_database, re.sub("{.*}", "", script))
    outcomes = migrate(session, re.sub("[{}]", "", script))
    steps = (*script.split(";"), *STATE)
    assert list(zip(steps, outcomes, strict=True)) == list(zip(steps, expected, strict=True))


def test_a_key_stays_if_its_table_could_not_enforce_a_constraint_without_it(connect):
    session = connect()
    session.execute("CREATE TABLE routed (a int PRIMARY KEY, b int, UNIQUE (a, b)) CLUSTERED INTO 3 SHARDS")
    assert run(session, "ALTER TABLE routed DROP CONSTRAINT routed_pkey") == "0A000"
    assert run(session, "INSERT INTO routed VALUES (1, 1), (1, 2)") == "23505"
    session.execute("DROP TABLE routed")


def test_a_rollback_names_a_replaced_key_and_the_migration_can_be_repeated(connect):
    session = connect(options="-c profile=postgres -c search_path=doc")
    migration = "BEGIN; ALTER TABLE t DROP CONSTRAINT pk; ALTER TABLE t ADD CONSTRAINT pk PRIMARY KEY (a, b)"
    session.execute(TABLE)
    session.execute(ROWS)
    assert run(session, f"{migration}; SELECT 1 / 0") == "22012"
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="DROP CONSTRAINT pk"):
        session.execute("ROLLBACK")
    session.execute(f"{migration}; INSERT INTO t VALUES (1, 2); COMMIT")
    assert run(session, "SELECT count(*) FROM t") == [(4,)]
    session.execute("DROP TABLE t")


def test_a_rollup_follows_a_new_key_and_a_moved_row(connect):
    session = connect(options="-c transactions=on")
    hourly = "SELECT date_trunc('hour', ts) AS hour, sum(n) AS total FROM readings GROUP BY 1"
    session.execute("CREATE TABLE readings (ts timestamptz PRIMARY KEY, n int)")
    session.execute("INSERT INTO readings SELECT g * 600000, g FROM generate_series(1, 30) g")
    session.execute(f"CREATE MATERIALIZED VIEW readings_hourly AS {hourly}")
    for change in (
        "UPDATE readings SET ts = ts + interval '1 day' WHERE n < 9",
        "ALTER TABLE readings DROP CONSTRAINT readings_pkey",
        "INSERT INTO readings SELECT ts, -n FROM readings WHERE n > 20",
        "ALTER TABLE readings ADD PRIMARY KEY (n)",
        "UPDATE readings SET n = n + 100",
    ):
        session.execute("REFRESH MATERIALIZED VIEW readings_hourly")
        session.execute(change)
        expected = session.execute(f"{hourly} ORDER BY 1").fetchall()
        assert session.execute("SELECT * FROM readings_hourly ORDER BY 1").fetchall() == expected
    session.execute("DROP TABLE readings CASCADE")
