"""Compares with PostgreSQL what its applications rely on: the codes of errors, assignment casts, and small forms."""

from pathlib import Path

import pytest

from tests.postgres.session_steps import run

pytestmark = pytest.mark.processes

SETUP = """
CREATE TYPE mood AS ENUM ('glad');
CREATE TABLE t (
    id int PRIMARY KEY, name varchar(5) NOT NULL UNIQUE, n int CONSTRAINT positive CHECK (n > 0), note mood,
    twice int GENERATED ALWAYS AS (id * 2) STORED
);
CREATE TABLE child (id int GENERATED ALWAYS AS IDENTITY, parent int REFERENCES t); CREATE INDEX by_n ON t (n);
CREATE VIEW v AS SELECT 1 AS one; CREATE SEQUENCE s; INSERT INTO t (id, name, n) VALUES (1, 'a', 1), (2, 'b', 1)
"""
#: A value of each type that PostgreSQL assigns to a column of another.
VALUES = {
    "boolean": "true",
    "integer": "7",
    "numeric(4, 2)": "1.5",
    "double precision": "2.5",
    "uuid": "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'",
    "json": """'{"a": 1}'""",
    "jsonb": """'{"a": "b"}'""",
    "date": "'2024-03-01'",
    "time": "'10:20:30'",
    "timestamp": "'2024-03-01 10:20:30'",
    "timestamptz": "'2024-03-01 10:20:30+00'",
    "interval": "'2 hours'",
    "bytea": "'ab'",
    "integer[]": "'{1,2}'",
    "mood": "'glad'",
}
ASSIGNMENTS = [(source, target) for source in VALUES for target in ("text", "varchar(3)")] + [
    ("json", "jsonb"),
    ("jsonb", "json"),
    ("timestamp", "time"),
    ("timestamptz", "time"),
    ("timestamptz", "date"),
    ("interval", "time"),
    ("time", "interval"),
    ("numeric(4, 2)", "integer"),
    ("double precision", "smallint"),
]


@pytest.fixture
def compare(connect, postgres_database):
    """Yield a function that runs statements in both databases, and checks that they give the same rows or codes."""
    sessions = connect(options="-c profile=postgres"), postgres_database
    for session in sessions:
        session.execute(f"CREATE SCHEMA applications; SET search_path = applications; SET timezone = 'UTC'; {SETUP}")

    def answer(session, statement):
        outcome = run(session, statement)
        return None if isinstance(outcome, int) else outcome

    def compare_statements(statements):
        answers = [(statement, *(answer(session, statement) for session in sessions)) for statement in statements]
        differences = [f"{text}: {found} instead of {wanted}" for text, found, wanted in answers if found != wanted]
        assert not differences, "\n".join(differences)
        return [found for _, found, _ in answers]

    yield compare_statements
    sessions[0].execute("DROP SCHEMA applications CASCADE")


def test_errors_have_the_codes_of_postgresql(compare):
    statements = Path(__file__).with_name("error_statements.sql").read_text().splitlines()
    answers = compare([step for statement in statements for step in (f"BEGIN; {statement}", "ROLLBACK")])
    assert all(isinstance(code, str) for code in answers[::2])


def test_other_sessions_keep_their_codes_and_casts(connect):
    session = connect(options="-c compatibility=postgres")
    assert run(session, "SELECT * FROM nowhere.missing") == "3F000"
    assert run(session, "SELECT 1::missing") == "42601"
    assert run(session, "CREATE INDEX ON missing (n)") in (0, 1)
    session.execute("DO $$ BEGIN DELETE FROM nowhere.t; EXCEPTION WHEN invalid_schema_name THEN NULL; END $$")
    session.execute("CREATE TABLE notes (body text)")
    assert session.execute("INSERT INTO notes VALUES (%s) RETURNING body", [b"x"]).fetchall() == [("x",)]


def test_assignments_cast_as_in_postgresql(compare):
    sources = {source: f"s{number}" for number, source in enumerate(VALUES)}
    columns = [f"{name} {source}" for source, name in sources.items()]
    columns += [f"t{number} {target}" for number, (_, target) in enumerate(ASSIGNMENTS)]
    statements = [
        f"CREATE TABLE casts (id int, {', '.join(columns)})",
        f"INSERT INTO casts (id, {', '.join(sources.values())}) VALUES (1, {', '.join(VALUES.values())})",
    ]
    for number, (source, _) in enumerate(ASSIGNMENTS):
        statements += (
            f"UPDATE casts SET t{number} = {sources[source]} WHERE id = 1",
            f"INSERT INTO casts (id, t{number}) SELECT 2, {sources[source]} FROM casts WHERE id = 1",
            f"INSERT INTO casts (id, t{number}) VALUES (3, ({VALUES[source]})::{source})",
            f"SELECT id, t{number}::text FROM casts WHERE t{number} IS NOT NULL ORDER BY id",
        )
    compare(statements)


def test_bit_strings_are_cast_to_and_from_integers(compare):
    compare(
        [
            "SELECT ('x' || substr(md5('a'), 1, 16))::bit(64)::bigint, ('x' || md5('b'))::bit(32)::int",
            "SELECT B'101'::int, 'xFF'::bit(8)::int, 'xffffffff'::bit(32)::bigint, NULL::bit(3)::int",
            "SELECT (-2)::bit(40)::bigint, 300::bit(8)::int, 5::bit::int",
            "SELECT ('x' || md5(name))::bit(32)::int, n::bit(3)::int FROM t ORDER BY id",
            "SELECT 'xff00000000'::bit(40)::int",
            "SELECT 'xg'::bit(4)",
        ]
    )


def test_an_update_draws_from_sequences(compare):
    compare(
        [
            "CREATE TABLE turns (name text PRIMARY KEY, place bigint GENERATED ALWAYS AS IDENTITY, n serial, m int)",
            "INSERT INTO turns (name) VALUES ('a'), ('b')",
            "UPDATE turns SET place = DEFAULT, n = DEFAULT WHERE name = 'a' RETURNING *",
            "UPDATE turns SET place = DEFAULT, m = nextval('s')",
            "SELECT sum(place), sum(n), sum(m), count(DISTINCT m) FROM turns",
            "SELECT currval('s')",
            "INSERT INTO turns (name) VALUES ('a') ON CONFLICT (name) DO UPDATE SET m = nextval('s') RETURNING m",
            "UPDATE turns SET m = nextval('s') FROM t WHERE t.name = turns.name AND id = 2 RETURNING m",
            "MERGE INTO turns USING t ON t.name = turns.name WHEN MATCHED THEN UPDATE SET m = nextval('s')",
            "SELECT sum(m) FROM turns",
            "UPDATE turns SET place = nextval('s')",
            "CREATE TABLE numbered (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int)",
            "INSERT INTO numbered (n) VALUES (5)",
            "UPDATE numbered SET id = DEFAULT WHERE id = 1 RETURNING *",
        ]
    )


def test_small_forms_of_migrations(compare):
    compare(
        [
            'ALTER TABLE t ALTER name TYPE varchar(9) COLLATE "C"',
            'ALTER TABLE t ALTER name TYPE text COLLATE pg_catalog."default" USING name || 1',
            "SELECT name FROM t ORDER BY name",
            "CREATE INDEX IF NOT EXISTS by_n ON t (n)",
            "DO $$ BEGIN CREATE EXTENSION missing; EXCEPTION WHEN OTHERS THEN UPDATE t SET n = 5; END $$",
            "DO $$ BEGIN CREATE EXTENSION missing; EXCEPTION WHEN feature_not_supported THEN NULL; END $$",
            "DO $$ BEGIN DELETE FROM nowhere.t; EXCEPTION WHEN undefined_table THEN UPDATE t SET n = n + 1; END $$",
            "SELECT n FROM t",
        ]
    )
