"""Tests the parts of PostgreSQL's protocol that the test suites of drivers look at."""

import psycopg
import pytest
from psycopg.types.json import Jsonb

POSTGRES = "-c compatibility=postgres"


@pytest.mark.parametrize("reset", ["DISCARD ALL", "DEALLOCATE ALL"])
def test_driver_forgets_its_prepared_statements_after_a_reset(connect, reset):
    session = connect()
    listed = "SELECT statement, from_sql FROM pg_prepared_statements"
    session.execute("SELECT %s::int + 1", [1], prepare=True)
    assert session.execute(listed).fetchall() == [("SELECT $1::int + 1", False)]
    assert connect().execute(listed).fetchall() == []
    assert session.execute(reset).statusmessage == reset
    assert session.execute("SELECT %s::int + 1", [2], prepare=True).fetchone() == (3,)


def test_tags_modifiers_and_names_in_errors_are_those_of_postgresql(connect):
    session = connect(options=POSTGRES, dbname="drivers")
    for statement, tag in (
        (
            "/* a */ create table t (id int PRIMARY KEY, code varchar(5) NOT NULL, "
            "price numeric(8, 2) CONSTRAINT positive CHECK (price > 0)) CLUSTERED INTO 3 SHARDS",
            "CREATE TABLE",
        ),
        ("INSERT INTO t VALUES (1, 'a', 1)", "INSERT 0 1"),
        ("CREATE OR REPLACE VIEW v AS SELECT 1 AS one", "CREATE VIEW"),
        ("SET application_name = 'x'", "SET"),
    ):
        assert session.execute(statement).statusmessage == tag
    code, price = session.execute("SELECT code, price FROM t").description
    assert (code.display_size, price.precision, price.scale) == (5, 8, 2)
    for row, names in (
        ((1, "a", 1), ("t_pkey", None)),
        ((2, None, 1), (None, "code")),
        ((2, "a", -1), ("positive", None)),
    ):
        for prepare in (False, True, True):
            with pytest.raises(psycopg.IntegrityError) as raised:
                session.execute("INSERT INTO t VALUES (%s, %s, %s)", row, prepare=prepare)
            about = raised.value.diag
            assert (about.schema_name, about.table_name) == ("drivers", "t")
            assert (about.constraint_name, about.column_name) == names
    assert session.execute("DROP SCHEMA drivers CASCADE").statusmessage == "DROP SCHEMA"


@pytest.mark.parametrize("placeholder", ["%t", "%b"])
def test_parameters_may_be_nested_arrays_and_any_json(connect, placeholder):
    session, grid = connect(), [[1, 2], [3, None]]
    for value in (grid, [5], grid):
        assert session.execute(f"SELECT {placeholder}::int[]", [value], prepare=True).fetchone() == (value,)
    session.execute("CREATE TEMP TABLE grids (id INT PRIMARY KEY, grid INT[][])")
    session.execute(f"INSERT INTO grids VALUES (1, {placeholder})", [grid])
    assert session.execute("SELECT grid FROM grids").fetchone() == (grid,)
    with pytest.raises(psycopg.DataError):
        session.execute(f"INSERT INTO grids VALUES (2, {placeholder})", [[1, 2]])
    for value, text in (("plum", '"plum"'), (None, "null"), ({"n": 1}, '{"n": 1}')):
        assert session.execute(f"SELECT {placeholder}::text", [Jsonb(value)]).fetchone() == (text,)


def test_only_the_start_of_a_dump_changes_the_compatibility(connect):
    empty = "SELECT set_config('search_path', '', false)"
    for before, expected in (
        ("SELECT 1", "cratedb"),
        (f"SET dump_mode = off; {empty}", "cratedb"),
        (f"{empty}; RESET ALL", "cratedb"),
        (f"{empty}; RESET search_path", "cratedb"),
        ("BEGIN; SET LOCAL search_path = ''; COMMIT", "cratedb"),
        (empty, "postgres"),
    ):
        session = connect()
        session.execute(f"{before}; SET xmloption = content")
        assert session.execute("SHOW compatibility").fetchone() == (expected,)


@pytest.mark.parametrize("password", ["pasted\u200bword", "\U0002f868x", "\u2135a\u00a0", "e\u0340\u00aa"])
def test_libpq_logs_in_with_a_password_that_saslprep_changes(connect, password):
    session = connect()
    session.execute("DROP USER IF EXISTS prepared")
    psycopg.RawCursor(session).execute("CREATE USER prepared WITH (password = $1)", [password])
    assert connect(user="prepared", password=password).execute("SELECT current_user").fetchone() == ("prepared",)
    session.execute("DROP USER prepared")


def test_python_function_has_time_zones_and_random_numbers(connect):
    session = connect(dbname="sandboxed")
    source = """def hour_of(t):
        assert np.random.default_rng(1).random() < 1
        return pc.strftime(t.cast(pa.timestamp("ms", "Asia/Tokyo")), format="%H")"""
    session.execute(f"CREATE FUNCTION hour_of(timestamptz) RETURNS text LANGUAGE python AS '{source}'")
    assert session.execute("SELECT hour_of('2024-05-01'::timestamptz)").fetchone() == ("09",)
    session.execute("DROP SCHEMA sandboxed CASCADE")


def test_explain_gives_json(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE explained (id INT PRIMARY KEY, n INT); INSERT INTO explained VALUES (1, 2)")
    session.execute("REFRESH TABLE explained")
    ((document,),) = session.execute("EXPLAIN (ANALYZE, FORMAT JSON) SELECT n FROM explained ORDER BY n").fetchone()
    assert document["Plan"]["Actual Rows"] == 1
    assert [node["Node Type"] for node in document["Plan"]["Plans"]] == ["Collect"]
    for statement in (
        "SELECT n FROM explained WHERE id = 1",
        "SELECT count(*) FROM explained",
        "DELETE FROM explained",
    ):
        ((document,),) = session.execute(f"EXPLAIN (FORMAT JSON, COSTS) {statement}").fetchone()
        assert "explained" in str(document["Plan"])
