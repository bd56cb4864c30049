"""Tests materialized views with arbitrary queries: refreshes, schedules, dependencies and privileges."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psycopg
import pytest
from psycopg import errors

from harness.processes import polls
from tests.processes.jobs import Running, wait_running
from tests.processes.waiting import wait_for
from tests.processes.web import request

pytestmark = pytest.mark.one_node

_NUMBERS = itertools.count()
ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
TOTALS = "SELECT k, sum(v) AS total FROM t GROUP BY k"


@pytest.fixture
def schema():
    return f"stored_{next(_NUMBERS)}"


@pytest.fixture
def connect(cluster, schema):
    """Return a function that opens a session on a node, in a new schema with the table ``t``."""
    opened = []

    def open_session(number=0):
        opened.append(psycopg.connect(cluster.node(number).dsn, autocommit=True))
        opened[-1].execute(f"SET search_path = {schema}")
        return opened[-1]

    first = open_session()
    first.execute("CREATE TABLE t (k TEXT, v INTEGER, spare TEXT) CLUSTERED INTO 2 SHARDS WITH (refresh_interval = 0)")
    first.execute("INSERT INTO t (k, v) VALUES ('a', 1), ('a', 2), ('b', 5)")
    yield open_session
    first.execute(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
    for session in opened:
        session.close()


def rows(session, query):
    return sorted(session.execute(query).fetchall())


def status(session, columns):
    return rows(session, f"SELECT {columns} FROM sys.materialized_views WHERE table_schema = current_schema")


def test_a_view_changes_only_with_a_refresh_and_is_in_the_catalogs(connect):
    db, other = connect(0), connect(1)
    db.execute(f"CREATE MATERIALIZED VIEW m (key) {ONE_SHARD} AS {TOTALS} WITH NO DATA")
    with pytest.raises(errors.ObjectNotInPrerequisiteState, match="has not been populated"):
        db.execute("SELECT count(*) FROM m")
    described = "SELECT oid, relkind, relispopulated FROM pg_class WHERE oid = 'm'::regclass"
    ((oid, kind, is_populated),) = rows(db, described)
    assert (kind, is_populated) == ("m", False)
    db.execute("REFRESH MATERIALIZED VIEW m")
    other.execute("INSERT INTO t (k, v) VALUES ('c', 7)")
    assert rows(db, "SELECT key, total FROM m") == [("a", 3), ("b", 5)]
    db.execute("REFRESH MATERIALIZED VIEW CONCURRENTLY m")
    assert rows(db, "SELECT * FROM m") == [("a", 3), ("b", 5), ("c", 7)]
    assert rows(db, described) == [(oid, "m", True)]
    kinds = "SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = current_schema"
    assert rows(db, kinds) == [("m", "MATERIALIZED VIEW"), ("t", "BASE TABLE")]
    ((text,),) = rows(db, "SHOW CREATE MATERIALIZED VIEW m")
    db.execute("DROP MATERIALIZED VIEW m")
    db.execute(text)
    assert rows(db, "SHOW CREATE TABLE m") == [(text,)]
    for statement in (
        "INSERT INTO m VALUES ('x', 1)",
        "UPDATE m SET total = 0",
        "DELETE FROM m",
        "TRUNCATE m",
        "MERGE INTO m USING t ON t.k = m.key WHEN MATCHED THEN DELETE",
        "COPY m FROM 'file:///none'",
        "ALTER TABLE m ADD COLUMN extra INTEGER",
        "DROP TABLE m",
        "DROP MATERIALIZED VIEW t",
        "REFRESH MATERIALIZED VIEW t",
    ):
        with pytest.raises(errors.WrongObjectType):
            db.execute(statement)


def test_a_refresh_keeps_the_meaning_that_the_query_had(connect):
    db = connect()
    db.execute("SET TIME ZONE 'Asia/Tokyo'")
    hour = "extract(hour FROM (v * 3600000)::timestamptz)::int AS h"
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT *, {hour} FROM t WHERE t.k = 'b' -- the end")
    db.execute("ALTER TABLE t ADD COLUMN later INTEGER")
    db.execute("ALTER TABLE t RENAME TO renamed")
    db.execute(f"CREATE TABLE t (k TEXT) {ONE_SHARD}")
    other = connect(2)
    other.execute("REFRESH MATERIALIZED VIEW m")
    assert rows(other, "SELECT * FROM m") == [("b", 5, None, 14)]


def test_a_view_follows_the_inferred_types_of_its_table(connect):
    db = connect()
    db.execute(f"CREATE TABLE loose (o OBJECT) {ONE_SHARD} WITH (column_policy = 'dynamic')")
    db.execute("INSERT INTO loose (o, n) VALUES ({a = 1}, 1)")
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT o, n + 1 AS next FROM loose")
    db.execute("INSERT INTO loose (o, n) VALUES ({b = 'x'}, 0.5)")
    db.execute("REFRESH MATERIALIZED VIEW m")
    assert rows(db, "SELECT next, o['b'] FROM m") == [(1.5, "x"), (2, None)]


def test_what_a_view_reads_cannot_be_taken_away(connect):
    db = connect()
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS {TOTALS}")
    db.execute(f"CREATE MATERIALIZED VIEW top {ONE_SHARD} AS SELECT max(total) FROM m")
    db.execute(f"CREATE TABLE narrow (k TEXT) {ONE_SHARD}")
    for statement in (
        "DROP TABLE t",
        "DROP MATERIALIZED VIEW m",
        "ALTER TABLE t DROP COLUMN v",
        "ALTER TABLE t RENAME v TO w",
        "ALTER TABLE t ALTER v TYPE bigint",
        "ALTER CLUSTER SWAP TABLE narrow TO t",
        "ALTER CLUSTER SWAP TABLE top TO t",
    ):
        with pytest.raises(errors.DependentObjectsStillExist):
            db.execute(statement)
    db.execute("ALTER TABLE t DROP COLUMN spare")
    db.execute("ALTER TABLE narrow ADD COLUMN v INTEGER")
    db.execute("INSERT INTO narrow VALUES ('z', 9)")
    db.execute("ALTER CLUSTER SWAP TABLE narrow TO t WITH (drop_source = true)")
    db.execute("ALTER MATERIALIZED VIEW m RENAME TO totals")
    db.execute("ALTER MATERIALIZED VIEW totals SET (number_of_shards = 2)")
    db.execute("REFRESH MATERIALIZED VIEW totals")
    db.execute("REFRESH MATERIALIZED VIEW top")
    assert rows(db, "SELECT * FROM top") == [(9,)]
    db.execute("DROP TABLE t CASCADE")
    assert status(db, "table_name") == []


def test_the_keys_of_an_object_that_a_view_reads_stay(connect):
    db = connect()
    db.execute("ALTER TABLE t ADD COLUMN o OBJECT AS (a INTEGER)")
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT o['a'] AS a FROM t")
    for action in "DROP COLUMN o['a']", "RENAME o['a'] TO o['b']", "ALTER o TYPE OBJECT AS (a TEXT)":
        with pytest.raises(errors.DependentObjectsStillExist):
            db.execute(f"ALTER TABLE t {action}")
    db.execute("ALTER TABLE t ADD COLUMN o['c'] TEXT")


def test_a_view_stores_the_maximum_of_padded_strings(connect):
    db = connect()
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT max(k::char(3)) FROM t")
    assert rows(db, "SELECT * FROM m") == [("b  ",)]


def test_a_rewrite_gives_way_to_a_new_view_and_a_new_constraint_waits_for_it(cluster, connect, schema):
    """A running write keeps both rewrites from ending."""
    db, writer, node = connect(), connect(), cluster.nodes[0]
    write = "INSERT INTO t (v) SELECT 1 FROM generate_series(1, 1) WHERE pg_sleep(600) IS NULL"
    running = "SELECT count(*) > 0 FROM sys.jobs WHERE stmt LIKE '{}%'"
    copying = f"SELECT count(*) FROM sys.resizes WHERE table_schema = '{schema}' AND state <> 'FAILED'"
    with ThreadPoolExecutor(3) as pool:
        pool.submit(writer.execute, write)
        try:
            wait_for(node, running.format("INSERT INTO t (v)"), [[True]])
            refused = pool.submit(connect().execute, "ALTER TABLE t ALTER v TYPE text")
            wait_for(node, copying, [[1]])
            db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS {TOTALS}")
            assert 'a new materialized view reads column "v"' in str(refused.exception())
            rewrite = pool.submit(connect().execute, "ALTER TABLE t ALTER spare TYPE int USING spare::int")
            wait_for(node, copying, [[1]])
            constraint = pool.submit(connect().execute, "ALTER TABLE t ALTER k SET NOT NULL")
            wait_for(node, running.format("ALTER TABLE t ALTER k"), [[True]])
        finally:
            writer.cancel()
        assert (rewrite.exception(), constraint.exception()) == (None, None)
    with pytest.raises(errors.NotNullViolation):
        db.execute("INSERT INTO t (v) VALUES (1)")


@pytest.mark.parametrize("layout", ["CLUSTERED INTO 3 SHARDS", f"{ONE_SHARD} PARTITIONED BY (k)"])
def test_readers_see_all_of_one_refresh(connect, layout):
    db, done, seen = connect(), threading.Event(), set()
    db.execute("INSERT INTO t (k) SELECT 'a' FROM generate_series(4, 300)")
    db.execute(f"CREATE MATERIALIZED VIEW m {layout} AS SELECT k, now() AS made FROM t")

    def read(session):
        while not done.is_set():
            seen.update(rows(session, "SELECT count(*), count(DISTINCT made) FROM m WHERE k <> current_user"))
            seen.update(rows(session, "SELECT count(*), 1 FROM m"))

    readers = [Running(partial(read, connect(number))) for number in (1, 2)]
    writers = [Running(partial(connect(number).execute, "REFRESH MATERIALIZED VIEW m")) for number in (0, 1)]
    try:
        assert [writer.result() for writer in writers] == [None, None]
    finally:
        done.set()
    assert [reader.result() for reader in readers] == [None, None]
    assert seen == {(300, 1)}


def test_a_failed_or_cancelled_statement_leaves_nothing_behind(cluster, connect, schema):
    db, node = connect(), cluster.nodes[0]
    with pytest.raises(errors.DivisionByZero):
        db.execute("CREATE MATERIALIZED VIEW m AS SELECT 1 / (v - 5) AS x FROM t")
    db.execute("CREATE VIEW pause AS SELECT 'none' AS x")
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT k, x FROM t, pause WHERE v = 5")
    db.execute("CREATE OR REPLACE VIEW pause AS SELECT pg_sleep(600)::text AS x")
    waiting = connect()
    refresh = Running(lambda: waiting.execute("REFRESH MATERIALIZED VIEW m"))
    wait_running(node, f"INSERT%refresh of {schema}.m")
    assert rows(db, "SELECT * FROM m") == [("b", "none")]
    waiting.cancel()
    assert isinstance(refresh.result(), errors.QueryCanceled)
    assert status(db, "refreshing_since, last_error") == [(None, "The refresh was cancelled")]
    assert rows(db, "SELECT * FROM m") == [("b", "none")]


def test_the_schedule_runs_as_the_owner_and_reports_errors(cluster, connect, schema):
    admin, db, node = connect(), connect(), cluster.nodes[0]
    owner = f"{schema}_owner"
    admin.execute(f"CREATE USER {owner}")
    admin.execute(f"GRANT DDL, DQL ON SCHEMA {schema} TO {owner}")
    db.execute(f"SET SESSION AUTHORIZATION {owner}")
    db.execute(f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT current_user::text AS who, sum(v) FROM t")
    admin.execute(f"DENY DQL ON TABLE t TO {owner}")
    admin.execute("INSERT INTO t (v) VALUES (10)")
    admin.execute("""ALTER MATERIALIZED VIEW m SET ("refresh.every" = '1 second')""")
    failure = f"SELECT last_error FROM sys.materialized_views WHERE table_schema = '{schema}'"
    wait_for(node, failure, [[f"Missing 'DQL' privilege for user '{owner}'"]])
    assert rows(db, "SELECT * FROM m") == [(owner, 8)]
    ((oid,),) = rows(admin, "SELECT 'm'::regclass::oid")
    for _ in polls(60):
        if f'cratepy_view_refresh_failed{{oid="{oid}"}} 1' in request(cluster.master(), "GET", "/metrics")[1].decode():
            break
    else:
        raise AssertionError("the metrics do not show the failure")
    with pytest.raises(errors.DependentObjectsStillExist):
        admin.execute(f"DROP USER {owner}")
    admin.execute(f"REVOKE DQL ON TABLE t FROM {owner}")
    wait_for(node, f"SELECT * FROM {schema}.m", [[owner, 18]])
    assert status(admin, "last_error, refresh_every_ms") == [(None, 1000)]
    admin.execute("DROP MATERIALIZED VIEW m")
    admin.execute(f"DROP USER {owner}")
