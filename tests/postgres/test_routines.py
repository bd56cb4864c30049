"""Tests where PL/pgSQL differs from PostgreSQL. ``scripts/compatibility_routines.sql`` has what is the same."""

import pytest
from psycopg import errors

from cratepy.sql.parse.grammar.routines import ROUTINE_NESTING_MAX
from cratepy.statements.session.routines import SESSION_ROUTINES_MAX

HALF_DONE = "DO 'BEGIN INSERT INTO t VALUES (1); DELETE FROM missing; EXCEPTION WHEN others THEN NULL; END'"


@pytest.fixture
def session(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (id int) CLUSTERED INTO 1 SHARDS")
    return session


def test_the_writes_before_a_caught_error_stay_and_are_reported(session):
    session.execute("DO $$ BEGIN DELETE FROM missing; EXCEPTION WHEN others THEN RAISE NOTICE 'caught'; END $$")
    assert session.told == ["caught"]
    session.execute(HALF_DONE)
    assert session.told[1].startswith("An error was caught, but transactions are off: the changes to")
    session.execute("SET rollback_after_writes = error")
    with pytest.raises(errors.UndefinedTable, match=r"\.t stay"):
        session.execute(HALF_DONE)
    assert session.execute("SELECT count(*) FROM t").fetchone() == (2,)


def test_what_cannot_be_run_is_refused_before_the_first_step(session):
    for step in ("LOOP NULL; END LOOP", "EXECUTE 'SELECT 1'", "COMMIT", "RAISE unique_violation", "DO 'BEGIN END'"):
        with pytest.raises(errors.FeatureNotSupported):
            session.execute(f"DO $$ BEGIN INSERT INTO t VALUES (1); {step}; END $$")
    assert session.execute("SELECT count(*) FROM t").fetchone() == (0,)


def test_a_handler_hides_neither_a_missing_feature_nor_a_timeout(session):
    with pytest.raises(errors.FeatureNotSupported):
        session.execute("DO 'BEGIN LOCK TABLE t; EXCEPTION WHEN others THEN NULL; END'")
    session.execute("SET statement_timeout = 20")
    with pytest.raises(errors.QueryCanceled):
        session.execute("DO 'BEGIN PERFORM pg_sleep(60); EXCEPTION WHEN others THEN NULL; END'")


def test_nesting_recursion_and_the_number_of_functions_are_bounded(session):
    depth = ROUTINE_NESTING_MAX + 1
    with pytest.raises(errors.StatementTooComplex):
        session.execute(f"DO '{'BEGIN ' * depth}{'END;' * depth}'")
    create = "CREATE FUNCTION pg_temp.f{}(OUT n int) AS 'BEGIN PERFORM n FROM pg_temp.f0(); END' LANGUAGE plpgsql"
    for number in range(SESSION_ROUTINES_MAX):
        session.execute(create.format(number))
    with pytest.raises(errors.OperationalError, match="at most"):
        session.execute(create.format("_more"))
    with pytest.raises(errors.FeatureNotSupported, match="within PL/pgSQL"):
        session.execute("SELECT n FROM pg_temp.f0()")


def test_each_session_calls_its_own_function(connect):
    sessions = [connect(), connect()]
    for n, session in enumerate(sessions):
        session.execute(f"CREATE FUNCTION pg_temp.f(OUT n int) AS 'BEGIN SELECT {n} INTO n; END' LANGUAGE plpgsql")
    assert [session.execute("SELECT n FROM pg_temp.f()").fetchone() for session in sessions] == [(0,), (1,)]
    with pytest.raises(errors.FeatureNotSupported, match="can only list"):
        sessions[0].execute("SELECT n FROM pg_temp.f() WHERE n > 0")


def test_a_step_sees_the_earlier_ones_over_http(cluster):
    cluster.nodes[0].sql(
        "DO 'BEGIN CREATE TABLE stepped (id int) WITH (refresh_interval = 0); INSERT INTO stepped VALUES (1);"
        " IF (SELECT sum(id) FROM stepped) = 1 THEN DROP TABLE stepped; END IF; END'"
    )
    assert cluster.nodes[0].sql("SELECT to_regclass('stepped')")["rows"] == [[None]]


def test_a_new_constraint_is_reported_as_staying(session):
    with pytest.raises(errors.UndefinedTable, match="stay"):
        session.execute("DO 'BEGIN ALTER TABLE t ADD CHECK (id > 0); DELETE FROM missing; END'")


@pytest.mark.parametrize(
    "text",
    [
        "DO $x$ BEGIN CREATE USER leaky PASSWORD 'hunter2'; LOOP; END $x$",
        "DO 'BEGIN IF EXISTS (SELECT 1) THEN CREATE USER leaky PASSWORD ''hunter2''; LOOP; END'",
        r"DO LANGUAGE plpgsql E'BEGIN CREATE REPOSITORY leaky TYPE s3 WITH (secret_key = \'hunter2\'); LOOP; END'",
        "CREATE FUNCTION pg_temp.f(OUT n int) AS $$BEGIN CREATE USER leaky PASSWORD 'hunter2'; LOOP$$ LANGUAGE plpgsql",
    ],
)
def test_a_secret_in_a_body_is_not_logged(connect, text):
    session = connect()
    with pytest.raises(errors.FeatureNotSupported):
        session.execute(text)
    logged = str(session.execute("SELECT stmt FROM sys.jobs_log WHERE error LIKE '%LOOP%'").fetchall())
    assert "leaky" in logged
    assert "hunter2" not in logged
