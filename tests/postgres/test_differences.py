"""Tests where cratepy reports a difference from PostgreSQL, and behaviour that involves several sessions."""

import pytest
from psycopg import OperationalError, errors

from harness.processes import SqlError, polls

UNENFORCED = [
    "CREATE TEMP TABLE u (id INT REFERENCES t (id) ON DELETE SET NULL NOT NULL)",
    "ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES t (id) DEFERRABLE INITIALLY DEFERRED",
    "LOCK TABLE t",
    "SELECT * FROM t LIMIT 1 FOR UPDATE SKIP LOCKED",
    "SELECT pg_try_advisory_lock(1)",
    "WITH gone AS (DELETE FROM t RETURNING id) INSERT INTO t SELECT * FROM gone",
]


@pytest.mark.parametrize("statement", UNENFORCED)
@pytest.mark.parametrize("setting", ["except_unique", "notice"])
def test_an_unenforced_constraint_or_lock_is_refused_or_gives_a_notice(connect, statement, setting):
    session = connect()
    session.execute("CREATE TEMP TABLE t (id INT)")
    with pytest.raises(errors.FeatureNotSupported, match=r"is not enforced: .* SET unenforced = except_unique"):
        session.execute(statement)
    session.execute(f"SET unenforced = {setting}")
    session.execute(statement)
    (notice,) = session.told
    assert "is not enforced" in notice


def test_a_rollback_warns_only_of_writes_that_it_would_undo(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (id INT); BEGIN; INSERT INTO t VALUES (1); SAVEPOINT a; ROLLBACK TO a")
    assert session.told == []
    session.execute("ROLLBACK")
    assert session.told == [
        "there are no transactions without profile = 'postgres': what was written since BEGIN stays written"
    ]


def test_committed_writes_are_visible_to_other_sessions_on_the_node(connect):
    writer, reader = connect(), connect(application_name="another pool")
    writer.execute("CREATE TABLE committed (id INT) WITH (refresh_interval = 0)")
    writer.execute("INSERT INTO committed VALUES (1)")
    assert reader.execute("SELECT sum(id) FROM committed").fetchall() == [(None,)]
    writer.execute("BEGIN; INSERT INTO committed VALUES (2); COMMIT")
    assert reader.execute("SELECT sum(id) FROM committed").fetchall() == [(3,)]


def test_multi_step_writes_refuse_unsupported_cases_before_writing(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (id INT PRIMARY KEY)")
    with pytest.raises(errors.FeatureNotSupported, match="after its WITH has changed it"):
        session.execute("WITH new AS (INSERT INTO t VALUES (1)) SELECT * FROM t")
    with pytest.raises(errors.OutOfMemory, match="more than 100000 rows"):
        session.execute("WITH new AS (INSERT INTO t SELECT * FROM generate_series(0, 100000) RETURNING id) SELECT 1")
    with pytest.raises(errors.UniqueViolation, match="earlier steps of the statement have changed 1 rows"):
        session.execute(
            "WITH new AS (INSERT INTO t VALUES (%s) RETURNING id) INSERT INTO t SELECT id * %s FROM new", (5, 1)
        )
    assert session.execute("SELECT * FROM t").fetchall() == [(5,)]


def test_qualify_filters_by_window_functions(connect):
    query = (
        "SELECT n, rank() OVER (PARTITION BY n % 2 ORDER BY n DESC) AS place "
        "FROM generate_series(1, 6) n QUALIFY place = 2 ORDER BY n"
    )
    assert connect().execute(query).fetchall() == [(3, 2), (4, 2)]
    assert connect().execute("SELECT qualify FROM generate_series(1, 1) qualify").fetchall() == [(1,)]


def test_temporary_tables_are_private_to_their_session_and_end_with_it(cluster, connect):
    admin = connect()
    admin.execute("CREATE USER maker WITH (password = 'p'); GRANT DDL ON SCHEMA doc TO maker")
    admin.execute("CREATE USER reader WITH (password = 'p'); GRANT DQL TO reader")
    maker, reader = connect(1, user="maker", password="p"), connect(1, user="reader", password="p")
    maker.execute("CREATE TEMP TABLE mine (id INT); INSERT INTO mine VALUES (1)")
    assert maker.execute("SELECT * FROM mine").fetchall() == [(1,)]
    listed = "SELECT table_schema FROM information_schema.tables WHERE table_name = 'mine'"
    ((schema,),) = admin.execute(listed).fetchall()
    with pytest.raises(errors.UndefinedTable):
        admin.execute("SELECT * FROM mine")
    with pytest.raises(errors.InvalidSchemaName):
        reader.execute(f"SELECT * FROM {schema}.mine")
    with pytest.raises(errors.InsufficientPrivilege):
        reader.execute("CREATE TEMP TABLE other (id INT)")
    with pytest.raises(SqlError, match="need a session over PostgreSQL's protocol"):
        cluster.nodes[0].sql("CREATE TEMP TABLE other (id INT)")
    with pytest.raises(errors.InsufficientPrivilege):
        reader.execute("SELECT pg_terminate_backend(%s)", (maker.info.backend_pid,))
    ended = connect(1).execute("SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'maker'")
    assert ended.fetchall() == [(maker.info.backend_pid, True)]
    assert any(not admin.execute(listed).fetchall() for _ in polls(30))
    with pytest.raises(OperationalError):
        maker.execute("SELECT 1")


def test_prepared_and_multi_table_statements_check_privileges_on_every_execution(connect):
    admin = connect()
    admin.execute("CREATE TABLE guarded (id INT); CREATE USER visitor WITH (password = 'p'); GRANT DQL, DML TO visitor")
    visitor = connect(user="visitor", password="p")
    visitor.execute("PREPARE wipe AS DELETE FROM guarded")
    admin.execute("REVOKE DML FROM visitor")
    for statement in ("EXECUTE wipe", "DROP TABLE IF EXISTS guarded, other", "TRUNCATE guarded, guarded"):
        with pytest.raises(errors.InsufficientPrivilege):
            visitor.execute(statement)


def test_jsonb_is_not_sorted_as_its_text(connect):
    query = "WITH t(j) AS (VALUES ('10'::jsonb), ('9'::jsonb)) SELECT json_agg(j ORDER BY j), min(j), max(j) FROM t"
    assert connect().execute(query).fetchall() == [([9, 10], 9, 10)]


def test_results_are_written_as_by_postgresql_with_its_compatibility(connect):
    session = connect()
    session.execute("SET compatibility = postgres")
    result = session.execute("SELECT ARRAY['a', 'b c', '', 'Null', NULL, 'x\"']").pgresult
    assert result.get_value(0, 0) == b'{a,"b c","","Null",NULL,"x\\""}'
    assert session.execute("CREATE TEMP RECURSIVE VIEW r (n) AS VALUES (1)").statusmessage == "CREATE VIEW"
