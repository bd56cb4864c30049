"""Tests that each feature which is left out on purpose is refused by name, and with what to use instead."""

import pytest
from psycopg import errors

pytestmark = pytest.mark.processes

BODY = "$$ BEGIN RETURN NEW; END $$"
#: By the alternative, each statement with the name that its error has to begin with.
REFUSED = {
    "a generated column": {
        "CREATE TRIGGER r BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()": "CREATE TRIGGER",
        "create or replace trigger r after update of a on t execute procedure f()": "CREATE TRIGGER",
        "CREATE CONSTRAINT TRIGGER r AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()": "CREATE TRIGGER",
        "CREATE EVENT TRIGGER r ON ddl_command_start EXECUTE FUNCTION f()": "CREATE EVENT TRIGGER",
        "ALTER TRIGGER r ON t RENAME TO s": "ALTER TRIGGER",
        "DROP TRIGGER r ON t": "DROP TRIGGER",
        "ALTER TABLE t ENABLE ALWAYS TRIGGER r": "ENABLE ALWAYS TRIGGER",
        f"CREATE FUNCTION f() RETURNS trigger AS {BODY} LANGUAGE plpgsql": "CREATE FUNCTION RETURNS TRIGGER",
        "CREATE FUNCTION f() RETURNS TRIGGER LANGUAGE c STRICT AS 'a', 'b'": "CREATE FUNCTION RETURNS TRIGGER",
    },
    "Use DO": {
        f"CREATE PROCEDURE p(INOUT a int) LANGUAGE plpgsql AS {BODY}": "CREATE PROCEDURE",
        "CREATE OR REPLACE PROCEDURE s.p() BEGIN ATOMIC DELETE FROM t": "CREATE PROCEDURE",
        "ALTER ROUTINE p RENAME TO q": "ALTER ROUTINE",
        "DROP PROCEDURE p": "DROP PROCEDURE",
        'CALL "S".p(1, a => 2)': "CALL",
        "GRANT EXECUTE ON PROCEDURE p() TO crate": "GRANT ON PROCEDURE",
        f"CREATE FUNCTION f() RETURNS void AS {BODY} LANGUAGE plpgsql": "CREATE FUNCTION LANGUAGE PLPGSQL",
        f"CREATE FUNCTION f(a int) RETURNS int LANGUAGE 'PLPGSQL' AS {BODY}": "CREATE FUNCTION LANGUAGE PLPGSQL",
        f'CREATE FUNCTION f() RETURNS SETOF t AS {BODY} LANGUAGE "plpgsql"': "CREATE FUNCTION LANGUAGE PLPGSQL",
        f"CREATE OR REPLACE FUNCTION f(OUT a int) STABLE LANGUAGE plpgsql AS {BODY}": "CREATE FUNCTION LANGUAGE",
    },
    "Poll a table": {
        "SELECT pg_notify('jobs', 'new')": "pg_notify",
        "SELECT pg_catalog.pg_notify('jobs', a::text) FROM t": "pg_notify",
        "SELECT * FROM pg_notify('jobs', '')": "pg_notify",
        "SELECT * FROM pg_listening_channels()": "pg_listening_channels",
    },
    "grant a view": {
        "CREATE POLICY p ON t AS RESTRICTIVE FOR SELECT USING (a > 0)": "CREATE POLICY",
        "ALTER POLICY p ON t USING (true)": "ALTER POLICY",
        "DROP POLICY p ON t": "DROP POLICY",
        "ALTER TABLE ONLY t ENABLE ROW LEVEL SECURITY": "ENABLE ROW LEVEL SECURITY",
        "ALTER TABLE t ADD b int, FORCE ROW LEVEL SECURITY": "FORCE ROW LEVEL SECURITY",
        "ALTER TABLE IF EXISTS t NO FORCE ROW LEVEL SECURITY": "NO FORCE ROW LEVEL SECURITY",
    },
    "Use PARTITIONED BY": {
        "CREATE TABLE u (a int) PARTITION BY RANGE (a)": "PARTITION BY",
        f"CREATE TABLE u ({', '.join(f'c{n} int' for n in range(200))}) PARTITION BY HASH (c1)": "PARTITION BY",
        "CREATE TEMP TABLE u (LIKE t INCLUDING ALL) PARTITION BY LIST (a)": "PARTITION BY",
        "CREATE UNLOGGED TABLE IF NOT EXISTS u PARTITION OF t DEFAULT": "PARTITION OF",
        "CREATE FOREIGN TABLE u PARTITION OF t FOR VALUES IN (1) SERVER s": "PARTITION OF",
        "ALTER TABLE t ATTACH PARTITION u FOR VALUES FROM (1) TO (2)": "ATTACH PARTITION",
        "ALTER TABLE t DETACH PARTITION u CONCURRENTLY": "DETACH PARTITION",
    },
}
#: Release 0.6.0 has accepted these with a notice.
REFUSED_BY_PROFILE = {
    "LISTEN jobs": "LISTEN",
    "NOTIFY \"Jobs\", 'new'": "NOTIFY",
    "ALTER TABLE t DISABLE TRIGGER r": "DISABLE TRIGGER",
    "ALTER INDEX i ATTACH PARTITION j": "ATTACH PARTITION",
    "COMMENT ON TRIGGER r ON t IS 'x'": "COMMENT ON TRIGGER",
    "COMMENT ON POLICY p ON t IS 'x'": "COMMENT ON POLICY",
}


@pytest.fixture
def sessions(connect):
    """Yield a session with the profile, and one without."""
    opened = [connect(options=f"{options} -c search_path=excluded") for options in ("-c profile=postgres", "")]
    opened[0].execute("CREATE TABLE t (a int)")
    yield opened
    opened[0].execute("DROP SCHEMA excluded CASCADE")


def refuse(session, statement):
    with pytest.raises(errors.FeatureNotSupported) as caught:
        session.execute(statement)
    return caught.value.diag.message_primary


def as_block(statement, handler=""):
    return f"DO $do$ BEGIN {statement}; {handler} END $do$"


def test_each_spelling_is_refused_with_its_alternative(sessions):
    for alternative, statements in REFUSED.items():
        for statement, name in statements.items():
            for session in sessions:
                for text in (statement, as_block(statement)):
                    message = refuse(session, text)
                    assert message.startswith(name), text
                    assert alternative in message, text
            sessions[0].execute(as_block(statement, "EXCEPTION WHEN feature_not_supported THEN NULL;"))
            assert name in sessions[0].told[-1]
    assert [column.name for column in sessions[0].execute("SELECT * FROM t").description] == ["a"]


def test_what_had_no_effect_is_refused_only_under_the_profile(sessions):
    for statement, name in REFUSED_BY_PROFILE.items():
        for text in (statement, as_block(statement)):
            assert refuse(sessions[0], text).startswith(f"{name} is not supported: there ")
        sessions[1].execute(statement)
    assert len(sessions[1].told) == len(REFUSED_BY_PROFILE)
    assert refuse(sessions[1], as_block("NOTIFY jobs")).startswith("NOTIFY")
    assert "Use DO" in refuse(sessions[0], "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'")


def test_what_holds_without_the_features_is_accepted(sessions):
    for statement in ("UNLISTEN *", "DROP TRIGGER IF EXISTS r ON t", "ALTER TABLE t DISABLE TRIGGER USER"):
        sessions[0].execute(statement)
    with pytest.raises(errors.SyntaxError):
        sessions[0].execute("CREATE TABLE u AS SELECT sum(a) OVER (PARTITION BY a) FROM t WHERE")
