"""Tests that one user's materialized view cannot harm another user's table or views."""

from __future__ import annotations

import itertools

import pytest
from psycopg import errors

from harness.processes import polls
from tests.processes.jobs import Running, wait_running
from tests.processes.views.test_rollups import NEVER, Client
from tests.processes.waiting import wait_for
from tests.processes.web import request

pytestmark = pytest.mark.one_node

_NUMBERS = itertools.count()
ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
EVERY_SECOND = f"""{ONE_SHARD} WITH ("refresh.every" = '1 second')"""
RETENTION = """ALTER TABLE t SET ("retention.column" = 'ts', "retention.period" = '30 days')"""


@pytest.fixture
def users(cluster):
    """Return the sessions of the superuser, of the owner of the table ``t``, and of a user who may read it."""
    number = next(_NUMBERS)
    admin, owner, reader = (Client(cluster.node(1), f"{name}_{number}") for name in ("admin", "owner", "reader"))
    for user in owner, reader:
        admin.run(f"CREATE USER {user.schema}", f"GRANT DQL, DML, DDL ON SCHEMA {user.schema} TO {user.schema}")
        admin.run(f"GRANT DQL ON SCHEMA sys, {owner.schema} TO {user.schema}")
        user.run(f"SET SESSION AUTHORIZATION {user.schema}")
    owner.run(
        f"CREATE TABLE t (ts TIMESTAMPTZ, v INT, w INT, p AS date_trunc('year', ts)) {ONE_SHARD} PARTITIONED BY (p)",
        "INSERT INTO t (ts, v) VALUES ('2020-01-01', 1), ('2200-01-01', 2)",
    )
    yield admin, owner, reader
    admin.run("RESET GLOBAL cluster.retention.interval, cluster.materialized_views.refresh_timeout")
    for user in reader, owner, admin:
        admin.run(f"DROP SCHEMA IF EXISTS {user.schema} CASCADE", f"DROP USER IF EXISTS {user.schema}")
        user.connection.close()


def create_rollup(user, name, table, aggregate):
    query = f"SELECT date_trunc('day', ts) AS d, {aggregate} AS x FROM {table} GROUP BY 1"
    user.run(f"CREATE MATERIALIZED VIEW {name} {ONE_SHARD} WITH ({NEVER}) AS {query}")


def describe(user, name, column):
    return f"SELECT {column} FROM sys.materialized_views WHERE table_schema = '{user.schema}' AND table_name = '{name}'"


def test_only_a_privilege_on_the_table_lets_a_view_hold_back_retention(users, cluster):
    admin, owner, reader = users
    table, node = f"{owner.schema}.t", cluster.node(1)
    create_rollup(reader, "sound", table, "sum(v)")
    create_rollup(reader, "failing", table, "sum(10 / v)")
    owner.run("INSERT INTO t (ts, v) VALUES ('2020-01-01', 0)", "REFRESH TABLE t")
    admin.run(f"GRANT DDL ON TABLE {table} TO {reader.schema}", "SET GLOBAL cluster.retention.interval = '1s'")
    owner.run(RETENTION)
    ((oid, view_oid),) = admin.run(f"SELECT '{table}'::regclass::oid, '{reader.schema}.failing'::regclass::oid")
    metric = f'cratepy_retention_held_back_seconds{{oid="{oid}",view_oid="{view_oid}"}}'
    assert any(metric in request(node, "GET", "/metrics")[1].decode() for _ in polls(60))
    assert owner.run("SELECT count(*) FROM t") == [(3,)]

    admin.run(f"REVOKE DDL ON TABLE {table} FROM {reader.schema}")
    wait_for(node, f"SELECT count(*) FROM {table}", [[1]])
    assert reader.run("SELECT x FROM sound") == [(1,), (2,)]
    assert reader.run("SELECT x FROM failing") == [(5,)]
    assert reader.run(describe(reader, "sound", "last_notice")) == [(None,)]
    assert "it has lost them" in reader.run(describe(reader, "failing", "last_notice"))[0][0]


def test_a_rollup_keeps_expiring_rows_while_its_owner_may_not_read_a_joined_table(users, cluster):
    admin, owner, reader = users
    table, names = f"{owner.schema}.t", f"{owner.schema}.names"
    owner.run(f"CREATE TABLE names (v INT, name TEXT) {ONE_SHARD}", "INSERT INTO names VALUES (1, 'a'), (2, 'b')")
    create_rollup(reader, "joined", f"{names} JOIN {table} USING (v)", "max(name)")
    admin.run(f"DENY DQL ON TABLE {names} TO {reader.schema}", "SET GLOBAL cluster.retention.interval = '200ms'")
    owner.run(RETENTION)
    wait_for(cluster.node(1), f"SELECT count(*) FROM {table}", [[1]])
    with pytest.raises(errors.UndefinedTable, match="names"):
        reader.run("SELECT x FROM joined")
    admin.run(f"GRANT DQL ON TABLE {names} TO {reader.schema}")
    assert reader.run("SELECT x FROM joined") == [("a",), ("b",)]


@pytest.mark.parametrize(
    ("change", "notice"),
    [
        ("DROP TABLE t", "was dropped"),
        ("DROP SCHEMA {schema} CASCADE", "was dropped"),
        ("ALTER TABLE t RENAME v TO other", "Column 'v'"),
        ("ALTER TABLE t ALTER v TYPE text", "Column 'v'"),
    ],
)
def test_a_readers_view_does_not_block_ddl_and_tells_its_owner(users, change, notice):
    _, owner, reader = users
    create_rollup(reader, "rolled", f"{owner.schema}.t", "max(v)")
    reader.run(f"CREATE MATERIALIZED VIEW whole {ONE_SHARD} AS SELECT v FROM {owner.schema}.t")
    owner.run("ALTER TABLE t DROP COLUMN w")
    assert reader.run(describe(reader, "whole", "last_notice")) == [(None,)]
    owner.run(change.format(schema=owner.schema))
    for name in "rolled", "whole":
        assert notice in reader.run(describe(reader, name, "last_notice"))[0][0]
    assert reader.run("SELECT v FROM whole") == [(1,), (2,)]
    if "TYPE" in change:
        assert reader.run("SELECT x FROM rolled") == [("1",), ("2",)]
    else:
        with pytest.raises(errors.Error, match=f"cannot be read.*{notice}"):
            reader.run("SELECT x FROM rolled")


def make_slow_views(user, names, options):
    user.run("CREATE VIEW pause AS SELECT 'none' AS x")
    user.run(*(f"CREATE MATERIALIZED VIEW {name} {options} AS SELECT x FROM pause" for name in names))
    user.run("CREATE OR REPLACE VIEW pause AS SELECT pg_sleep(600)::text AS x")


@pytest.mark.long
def test_slow_views_leave_turns_to_others_and_end_with_their_views(users, cluster):
    _, owner, reader = users
    node = cluster.node(1)
    make_slow_views(reader, "abc", EVERY_SECOND)
    wait_for(node, f"SELECT count(*) >= 2 FROM sys.jobs WHERE stmt LIKE 'INSERT%refresh of {reader.schema}%'", [[True]])
    owner.run(f"CREATE MATERIALIZED VIEW m {EVERY_SECOND} AS SELECT sum(v) FROM t", "INSERT INTO t (v) VALUES (4)")
    wait_for(node, f"SELECT * FROM {owner.schema}.m", [[7]])
    reader.run("DROP MATERIALIZED VIEW a, b, c")
    wait_for(node, f"SELECT count(*) FROM sys.jobs WHERE stmt LIKE 'INSERT%refresh of {reader.schema}%'", [[0]])


def test_a_refresh_statement_ends_when_its_view_is_dropped(users, cluster):
    admin, _, reader = users
    make_slow_views(reader, "a", ONE_SHARD)
    refresh = Running(lambda: reader.run("REFRESH MATERIALIZED VIEW a"))
    wait_running(cluster.node(1), f"INSERT%refresh of {reader.schema}.a")
    admin.run(f"DROP MATERIALIZED VIEW {reader.schema}.a")
    assert "dropped" in str(refresh.result())


@pytest.mark.parametrize(
    "limit",
    ["SET GLOBAL cluster.materialized_views.refresh_timeout = '1s'", "ALTER USER {} SET (statement_timeout = '1s')"],
)
@pytest.mark.sampled(2)
def test_a_scheduled_refresh_stops_at_its_time_limit(users, cluster, limit):
    admin, _, reader = users
    admin.run(limit.format(reader.schema))
    make_slow_views(reader, "a", EVERY_SECOND)
    wait_for(
        cluster.node(1), describe(reader, "a", "last_error"), [["The refresh was stopped at its time limit of 1 s"]]
    )
