"""Compares with PostgreSQL what its applications rely on: the codes of errors, assignment casts, and small forms."""

from pathlib import Path

import psycopg
import pytest
from psycopg import errors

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


def test_missing_names_and_bad_values_have_the_codes_of_postgresql(compare):
    answers = compare(
        [
            "ALTER TABLE t DROP CONSTRAINT missing",
            "DROP INDEX missing",
            "DROP INDEX by_n, missing",
            "ALTER INDEX missing RENAME TO other",
            "REINDEX INDEX missing",
            "DEALLOCATE missing",
            "SELECT id FROM t LIMIT -1",
            "SELECT id FROM t ORDER BY n OFFSET -1",
            "SELECT id FROM t LIMIT 1 - 2 FOR UPDATE",
            "SELECT n, count(*) FROM t GROUP BY n OFFSET 1 - 2",
            "SELECT 'a:x'::tsvector",
            "SELECT 'a & & b'::tsquery",
            "SELECT (name || ' ''b')::tsvector FROM t",
            "SELECT (name || ' &')::tsquery FROM t",
        ]
    )
    assert all(isinstance(code, str) for code in answers)
    skipping = ["ALTER TABLE t DROP CONSTRAINT IF EXISTS missing", "ALTER INDEX IF EXISTS missing RENAME TO other"]
    compare([*skipping, "DROP INDEX by_n", "DROP INDEX IF EXISTS by_n, missing", "PREPARE p AS SELECT 1; DEALLOCATE p"])


def test_statements_that_other_sessions_tolerate_fail_as_in_postgresql(compare):
    refused = [
        "DROP INDEX t_pkey",
        "DROP VIEW t",
        "SELECT 1 FROM t WHERE n",
        "CREATE TABLE pairs (a int PRIMARY KEY, b int PRIMARY KEY)",
        "CREATE TABLE pairs (a int PRIMARY KEY, b int, PRIMARY KEY (b))",
        "SET TRANSACTION READ ONLY; CREATE INDEX ON t (note)",
        "SET TRANSACTION READ ONLY; DROP INDEX by_n",
    ]
    answers = compare([step for statement in refused for step in (f"BEGIN; {statement}", "ROLLBACK")])
    assert all(isinstance(code, str) for code in answers[::2])


def test_a_reader_may_analyze_a_table_but_not_change_its_indexes(compare, connect):
    superuser = connect()
    superuser.execute("CREATE USER reader WITH (password = 'secret', profile = 'postgres')")
    superuser.execute("GRANT DQL ON SCHEMA applications TO reader")
    reader = connect(user="reader", password="secret", dbname="applications")
    reader.execute("ANALYZE t")
    assert run(reader, "CREATE INDEX ON t (note)") == run(reader, "DROP INDEX by_n") == "42501"
    superuser.execute("DROP USER reader")


def test_a_string_after_a_nested_comment_keeps_its_at_signs(compare):
    assert compare(["SELECT /* a /* b */ isn't */ 'a@@b'"]) == [[("a@@b",)]]


def test_an_index_that_serves_no_query_can_be_listed_renamed_and_dropped(compare, connect):
    listed = "SELECT indexname::text, indexdef FROM pg_indexes WHERE tablename IN ('docs', 'copied') ORDER BY 1"
    compare(
        [
            "CREATE EXTENSION pg_trgm; CREATE TABLE docs (body jsonb, title text)",
            "CREATE INDEX by_body ON docs USING gin (body jsonb_path_ops); CREATE INDEX ON docs USING gin (body)",
            "CREATE INDEX by_title ON docs USING gin (lower(title) gin_trgm_ops)",
            """INSERT INTO docs VALUES ('{"a": 1}', 'One'); REINDEX TABLE docs""",
            "CREATE TABLE copied (LIKE docs INCLUDING ALL)",
            "ALTER TABLE docs RENAME body TO content; ALTER INDEX by_body RENAME TO by_content",
            listed,
            "SELECT bool_and(indisvalid), count(*) FROM pg_index WHERE indrelid = 'docs'::regclass",
            """SELECT title FROM docs WHERE content = '{"a": 1}' AND lower(title) = 'one'""",
            "BEGIN; DROP INDEX by_title; ROLLBACK",
            "DROP INDEX by_title",
            "ALTER TABLE docs DROP content",
            "DROP INDEX by_content",
            listed,
        ]
    )
    assert run(connect(), "SELECT description FROM sys.checks WHERE id = 139 AND NOT passed") == []


def test_raise_has_the_messages_and_codes_of_postgresql(compare, connect):
    bodies = [
        "UPDATE t SET n = 9; RAISE EXCEPTION 'stop'",
        "IF (SELECT count(*) FROM t) > 5 THEN RAISE 'too many: %', (SELECT count(*) FROM t); END IF",
        "RAISE 'taken' USING ERRCODE = 'unique_violation', HINT = 'Choose another'",
        "RAISE EXCEPTION 'own' USING ERRCODE = 'AB123'",
        "RAISE 'caught'; EXCEPTION WHEN raise_exception THEN UPDATE t SET n = n + 1",
        "RAISE 'passed'; EXCEPTION WHEN division_by_zero THEN NULL",
        "PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN RAISE",
        "PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN RAISE NOTICE '%, skipping', SQLERRM USING ERRCODE = SQLSTATE",
        "PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN RAISE 'failed: %', SQLERRM USING ERRCODE = SQLSTATE",
        "RAISE 'fine' USING ERRCODE = '00000'",
        "RAISE WARNING 'a'; RAISE LOG 'b'",
        "RAISE NOTICE '% and %', 1",
    ]
    compare([*(f"DO $$ BEGIN {body}; END $$" for body in bodies), "SELECT sum(n) FROM t"])
    session = connect()
    session.execute("DO $$ BEGIN RAISE NOTICE '% %% of %: %', 5, true, NULL; RAISE DEBUG 'hidden'; END $$")
    session.execute("DO $$ BEGIN RAISE 'a'; EXCEPTION WHEN OTHERS THEN RAISE INFO '% %', SQLSTATE, SQLERRM; END $$")
    session.execute("DO $$ BEGIN RAISE NOTICE '100% done'; EXCEPTION WHEN SQLSTATE '22p02' THEN NULL; END $$")
    assert session.told == ["5 % of t: <NULL>", "P0001 a", "100% done"]


def test_an_upsert_cannot_meet_a_row_twice(compare, connect):
    def upsert(rows, action="DO UPDATE SET n = excluded.n", key="id"):
        return f"INSERT INTO t (id, name, n) {rows} ON CONFLICT ({key}) {action}"

    higher = "DO UPDATE SET n = excluded.n WHERE excluded.n > t.n"
    many = "SELECT i % {}, (i % {})::text, i FROM generate_series(1, 1001) AS i"
    answers = compare(
        [
            upsert("VALUES (1, 'a', 2), (1, 'a', 3)"),
            upsert("VALUES (3, 'c', 2), (3, 'c', 3)"),
            upsert("VALUES (3, 'c', 2), (4, 'c', 3)", key="name"),
            upsert("VALUES (1, 'a', 2), (1, 'a', 2)", higher),
            upsert("VALUES (1, 'a', 2), (1, 'a', 3)", "DO UPDATE SET id = excluded.id, n = excluded.n"),
            upsert(many.format(1000, 1000)),
            upsert("VALUES (1, 'a', 1), (1, 'a', 2), (2, 'b', 1), (2, 'b', 1)", higher),
            upsert("VALUES (3, 'c', 2), (3, 'c', 3)", "DO NOTHING"),
            upsert("VALUES (3, 'c', 4), (4, 'd', 4)"),
            upsert("VALUES (4, 'd', 5), (4, 'e', 6)", "DO UPDATE SET id = 40"),
            "SELECT id, name, n FROM t ORDER BY id",
            "CREATE TABLE plain (id int PRIMARY KEY, n int)",
            "INSERT INTO plain VALUES (1, 1), (1, 2) ON CONFLICT (id) DO UPDATE SET n = excluded.n",
        ]
    )
    assert answers[:6] == ["21000"] * 6
    twice = "INSERT INTO applications.plain VALUES (%s, 1), (%s, 2) ON CONFLICT (id) DO UPDATE SET n = excluded.n"
    cursor = connect(options="-c profile=postgres").cursor()
    cursor.executemany(twice, [(1, 2), (2, 1), (1, 3)])
    with pytest.raises(errors.CardinalityViolation):
        cursor.executemany(twice, [(1, 2), (4, 4), (1, 3)])
    assert connect().execute(twice, (5, 5)).rowcount == 2


def test_a_query_may_fill_only_the_first_columns(compare):
    compare(
        [
            "CREATE TABLE wide (a int, b text DEFAULT 'none', c serial); CREATE TABLE narrow AS SELECT 7 AS a",
            "INSERT INTO wide SELECT 1",
            "INSERT INTO wide SELECT * FROM narrow",
            "INSERT INTO wide SELECT nextval('s'), 'x'",
            "INSERT INTO wide SELECT n.*, 'y' FROM narrow n UNION SELECT *, 'y' FROM narrow",
            "INSERT INTO wide (a, b) SELECT 1",
            "INSERT INTO wide SELECT 1, 'a', 2, 3",
            "SELECT a, b, c > 0 FROM wide ORDER BY c",
        ]
    )


def test_a_message_that_fails_undoes_its_settings(compare, connect):
    messages = [
        "SET application_name = 'kept'",
        "SET application_name = 'a'; SELECT 1 / 0",
        "SELECT set_config('application_name', 'b', false); SELECT 1 / 0",
        "SET application_name = 'c'; ROLLBACK",
        "SET application_name = 'd'; BEGIN; ROLLBACK",
        "RESET ALL; SELECT 1 / 0",
        "SET application_name = 'e'; COMMIT; SET application_name = 'f'; SELECT 1 / 0",
        "SELECT 1 / 0",
    ]
    compare([step for message in messages for step in (message, "SHOW application_name", "SELECT count(*) FROM t")])
    for options, name in [("-c profile=postgres -c application_name=first", "first"), ("", "other")]:
        session = connect(options=options)
        run(session, "SET application_name = 'other'; SELECT 1 / 0")
        assert run(session, "SHOW application_name") == [(name,)]


def test_the_operator_of_text_search_needs_no_spaces(compare, connect):
    source = "(SELECT 'a b'::tsvector AS v, 'a'::tsquery AS q, 1 AS \"c@@d\") AS s"
    items = ["v@@q", "s.v@@ q", "v @@q", "v@@to_tsquery('simple', 'c')", "(v)@@q", "'x@@y'", '"c@@d"', "$$x@@y$$"]
    compare([f"SELECT {item} FROM {source}{rest}" for item in items for rest in ("", "; SELECT 1")])
    assert run(connect(), f"SELECT c@@d FROM {source}") == [(1,)]


def test_the_catalogs_find_functions_by_their_parameters(compare):
    takes_type = (
        "SELECT EXISTS (SELECT FROM pg_proc WHERE proname = 'lower' AND proargtypes = ARRAY['{0}'::regtype]::oidvector)"
        " OR EXISTS (SELECT FROM pg_proc JOIN pg_cast ON ARRAY[casttarget]::oidvector = proargtypes"
        " WHERE proname = 'lower' AND castsource = '{0}'::regtype)"
    )
    is_array = "typinput = 'array_in(cstring,oid,integer)'::regprocedure"
    answers = compare(
        [
            *map(takes_type.format, ("text", "varchar", "character", "integer", "uuid")),
            f"SELECT {is_array} FROM pg_type WHERE typname IN ('int4', '_int4') ORDER BY oid",
        ]
    )
    assert answers == [[(True,)]] * 3 + [[(False,)]] * 2 + [[(False,), (True,)]]


def test_types_have_their_standard_names_and_modifiers(compare):
    names = ["nchar(3)", "nchar", "NCHAR VARYING(4)", "national char(2)", "national character varying(5)", "dec(4, 1)"]
    modified = ["character varying(30)", "numeric(10, 2)", "timestamp(6) with time zone", "numeric (3)[]", "float(24)"]
    answers = compare(
        [
            f"CREATE TABLE names ({', '.join(f'c{number} {name}' for number, name in enumerate(names))})",
            "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'names'::regclass"
            " AND attnum > 0 ORDER BY attnum",
            "SELECT 'abcd'::nchar(3), 1.25::dec(4, 1)",
            *(f"SELECT '{name}'::regtype::oid::int" for name in modified),
        ]
    )
    assert all(isinstance(rows, list) for rows in answers[1:])


def test_constant_defaults_are_shown_with_their_types(compare):
    defaults = {"varchar(3)": "x", "varchar": "", "text": "it''s", "char(2)": "a", "date": "2020-01-02", "jsonb": "{}"}
    defaults |= {"mood": "glad", "mood[]": "{glad}", "varchar(5)[]": "{a}", "text[]": "{}", "boolean": "f", "bool": "t"}
    defaults |= {"timestamp": "2020-01-01 00:00:00", "bigint": "5"}
    columns = (f"c{number} {kind} DEFAULT '{text}'" for number, (kind, text) in enumerate(defaults.items()))
    _, *answers = compare(
        [
            f"CREATE TABLE defaults ({', '.join(columns)})",
            "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'defaults'::regclass ORDER BY adnum",
            "SELECT column_default::text FROM information_schema.columns WHERE table_name = 'defaults'"
            " ORDER BY ordinal_position",
        ]
    )
    assert [len(rows) for rows in answers] == [len(defaults)] * 2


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


def test_a_date_minus_null_is_a_number_of_days(compare):
    compare(
        [
            "SELECT pg_typeof(current_date - NULL)::text, pg_typeof(NULL - current_date)::text",
            "SELECT interval '1 day' * (current_date + n - NULL), current_date - NULL::interval FROM t",
        ]
    )


def test_a_regtype_is_written_as_in_sql(compare):
    compare(
        [
            "SELECT data_type FROM pg_sequences WHERE schemaname = 'applications' ORDER BY sequencename",
            "SELECT oid::regtype, ARRAY[oid::regtype] FROM pg_type WHERE oid IN (16, 21, 1007, 1043, 1184) ORDER BY 1",
        ]
    )


@pytest.mark.parametrize(
    ("kind", "value"), [("varchar({})", "abc"), ("varchar({})[]", "{a,abc}"), ("char({})[][]", "{{abc}}")]
)
def test_strings_that_are_too_long_for_a_new_type(compare, connect, postgres_database, kind, value):
    compare([f"CREATE TABLE words (w {kind.format(4)})", f"INSERT INTO words VALUES ('{value}')"])
    messages = []
    for session in connect(options="-c profile=postgres"), postgres_database:
        with pytest.raises(psycopg.errors.StringDataRightTruncation) as raised:
            session.execute(f"ALTER TABLE applications.words ALTER w TYPE {kind.format(2)}")
        messages.append(raised.value.diag.message_primary)
    assert messages[0] == messages[1]
    compare([f"ALTER TABLE words ALTER w TYPE {kind.format(3)}", "SELECT * FROM words"])


def test_explain_analyze_takes_all_details_at_once(connect):
    statement = "EXPLAIN (ANALYZE, COSTS, VERBOSE, BUFFERS, FORMAT JSON) SELECT count(*) FROM sys.nodes"
    session = connect(options="-c profile=postgres")
    (plan,) = session.execute(statement).fetchone()
    assert "Access Paths" in str(plan)
    assert run(connect(), statement) == "42601"


@pytest.mark.parametrize("filling", ["x" * 70, "é" * 35])
def test_long_names_of_indexes_and_constraints_are_cut(compare, filling):
    a, b, c, d, e, f, g, h = (f"{letter}_{filling}" for letter in "abcdefgh")
    listings = [
        "SELECT indexname FROM pg_indexes WHERE tablename = 'named' ORDER BY 1",
        "SELECT conname, convalidated FROM pg_constraint WHERE conrelid = 'named'::regclass ORDER BY 1",
    ]
    changes = [
        f"""CREATE TABLE named (id int CONSTRAINT {a} PRIMARY KEY, n int CONSTRAINT {b} CHECK (n > 0), m int,
            CONSTRAINT {c} UNIQUE (n), CONSTRAINT {d} FOREIGN KEY (m) REFERENCES t DEFERRABLE)""",
        f"CREATE INDEX {e} ON named (m)",
        f"CREATE INDEX {e}_differs_later ON named (n)",
        f"SELECT '{e}'::regclass::text, to_regclass('{e}')::text",
        f"ALTER INDEX {e} RENAME TO {f}",
        f"DROP INDEX {f.encode()[:63].decode(errors='ignore')}",
        f"INSERT INTO named VALUES (1, 1, 1) ON CONFLICT ON CONSTRAINT {c} DO NOTHING",
        f"BEGIN; SET CONSTRAINTS {d} DEFERRED; INSERT INTO named VALUES (2, 2, 9); DELETE FROM named; COMMIT",
        f"ALTER TABLE named ADD CONSTRAINT {e} CHECK (m > 0) NOT VALID",
        f"ALTER TABLE named VALIDATE CONSTRAINT {e}",
        f"ALTER TABLE named RENAME CONSTRAINT {e} TO {f}",
        f"ALTER TABLE named ADD COLUMN k int CONSTRAINT {g} UNIQUE CONSTRAINT {h} REFERENCES t",
        f"ALTER TABLE named DROP CONSTRAINT {b}, DROP CONSTRAINT {h}",
        f"ALTER TABLE named DROP CONSTRAINT {a}, ADD CONSTRAINT {b} PRIMARY KEY (id, n)",
    ]
    compare([statement for change in changes for statement in (change, *listings)])
    compare(
        [f"CREATE TABLE {'t' * 61} (id int PRIMARY KEY)", "SELECT conname FROM pg_constraint WHERE conname ~ '^ttt'"]
    )


@pytest.mark.parametrize("filling", ["x" * 70, "é" * 35])
def test_a_guard_finds_a_cut_name_in_the_catalogs(compare, filling):
    check, index = f"ab_{filling}", f"i_{filling}"
    migration = f"""DO $$ BEGIN
        IF NOT EXISTS (SELECT 1 FROM pg_constraint WHERE conname = '{check}') THEN
            ALTER TABLE t ADD CONSTRAINT {check} CHECK (1 > 0);
        END IF;
        IF NOT EXISTS (SELECT 1 FROM pg_class c WHERE '{index}' = c.relname) THEN
            CREATE INDEX {index} ON t (id);
        END IF;
    END $$"""
    searches = [
        # The short names come first, so that the long one meets their plan template.
        *(f"SELECT indexname FROM pg_indexes WHERE indexname = '{name}'" for name in (*"abcde", index)),
        f"SELECT count(*) FROM information_schema.table_constraints WHERE constraint_name IN ('a', '{check}')",
        f"SELECT conname FROM pg_constraint WHERE conname ~ '^ab_' AND conname <> '{check}'::name",
        f"SELECT conname FROM pg_constraint WHERE conname ~ '^ab_' AND conname NOT IN ('{check}')",
    ]
    compare([migration, migration, *searches])


def test_a_long_name_from_before_the_profile_can_still_be_used(connect):
    name = "i" * 70
    earlier = connect()
    earlier.execute(f"CREATE TABLE doc.long_named (n int); CREATE INDEX {name} ON doc.long_named (n)")
    listing = "SELECT indexname FROM pg_indexes WHERE tablename = 'long_named'"
    assert earlier.execute(listing).fetchall() == [(name,)]
    later = connect(options="-c profile=postgres")
    assert later.execute("SELECT relname FROM pg_class WHERE relname = %s", [name]).fetchall() == [(name,)]
    # The name is still cut for another table.
    later.execute(f"CREATE TABLE doc.other (n int CONSTRAINT {name} CHECK (n > 0))")
    later.execute(f"ALTER TABLE doc.other DROP CONSTRAINT {name}; DROP TABLE doc.other")
    later.execute(f"DROP INDEX doc.{name}")
    assert earlier.execute(listing).fetchall() == []
    earlier.execute("DROP TABLE doc.long_named")
