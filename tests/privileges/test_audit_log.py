"""Tests who can read and change the audit log, and what it records of statements."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import get_args
from unittest import mock

import pytest
import trio

from cratepy.errors import RequestTimeout, Unauthorized
from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.plan import plans
from cratepy.model.plan.audit_events import EVENTS_BY_PLAN
from tests.named_limits import limits
from tests.privileges.node import LocalNode, start_node
from tests.privileges.statements import STATEMENTS
from tests.privileges.test_identities import ONE_SHARD, STORE, WAIT, in_trio

SETUP = (
    STORE,
    "CREATE USER admin; GRANT ALL TO admin; GRANT FILES TO admin; GRANT ALL ON SCHEMA sys TO admin; CREATE USER ann",
    f"CREATE TABLE audit_log (a INT) {ONE_SHARD}; INSERT INTO audit_log VALUES (1)",
    f"SET GLOBAL audit.enabled = false; CREATE SNAPSHOT store.before ALL {WAIT}",
)
LOG = "sys.audit_log"
FORBIDDEN = (
    f"INSERT INTO {LOG} (id, ts) VALUES ('forged', now())",
    f"INSERT INTO {LOG} (id, ts) SELECT id, ts FROM {LOG} ON CONFLICT (id, week) DO UPDATE SET stmt = ''",
    f"UPDATE {LOG} SET stmt = ''",
    f"UPDATE {LOG} SET id = id || 'x'",
    f"DELETE FROM {LOG}",
    f"WITH gone AS (DELETE FROM {LOG} RETURNING id) SELECT * FROM gone",
    f"MERGE INTO {LOG} l USING (SELECT 1 AS a) s ON true WHEN MATCHED THEN DELETE",
    f"TRUNCATE {LOG}",
    f"COPY {LOG} FROM '$DIR/rows.json'",
    f"COPY {LOG} (id) FROM STDIN",
    f"ALTER TABLE {LOG} SET (\"retention.period\" = '1 second')",
    f'ALTER TABLE {LOG} SET ("blocks.write" = true)',
    f"ALTER TABLE {LOG} CLOSE",
    f"ALTER TABLE {LOG} DROP COLUMN stmt",
    f"ALTER TABLE {LOG} ADD CONSTRAINT nothing CHECK (false)",
    f"ALTER TABLE {LOG} RENAME TO other",
    f"ALTER TABLE {LOG} PARTITION (week = 0) MOVE TO REPOSITORY store",
    f"ALTER CLUSTER SWAP TABLE audit_log TO {LOG}",
    f"ALTER CLUSTER SWAP TABLE {LOG} TO audit_log WITH (drop_source = true)",
    f"DROP TABLE {LOG}",
    "DROP SCHEMA sys CASCADE",
    f"CREATE TABLE IF NOT EXISTS {LOG} (a INT)",
    f"CREATE OR REPLACE VIEW {LOG} AS SELECT 1",
    f"CREATE PUBLICATION p FOR TABLE {LOG}",
    f"CREATE SNAPSHOT store.taken TABLE {LOG}",
    f"RESTORE SNAPSHOT store.log TABLE {LOG} PARTITION (week = 0)",
    "RESTORE SNAPSHOT store.log ALL WITH (schema_rename_pattern = 'sys', schema_rename_replacement = 'doc2')",
    "RESTORE SNAPSHOT store.before TABLES WITH (schema_rename_pattern = 'doc', schema_rename_replacement = 'sys')",
    f"GRANT DML ON TABLE {LOG} TO admin",
    "SET GLOBAL audit.enabled = false",
    "SET GLOBAL PERSISTENT audit = {slow_statement_threshold = 0}",
    "RESET GLOBAL audit",
)


@contextlib.asynccontextmanager
async def start_audited() -> AsyncIterator[LocalNode]:
    """Start a node whose audit log was switched on after ``SETUP``."""
    async with start_node(SETUP) as node, trio.open_nursery() as nursery:
        await nursery.start(node.services.audit.run)
        assert "ERROR" in await node.attempt(f"CREATE TABLE {LOG} (a INT)", "admin")
        await node.run("SET GLOBAL audit.enabled = true")
        yield node
        nursery.cancel_scope.cancel()


async def wait_until(condition: Callable[[], object]) -> None:
    for _ in range(3000):
        if condition():
            return
        await trio.sleep(0.02)
    raise AssertionError("the condition does not come true")


async def read(node: LocalNode, columns: str, condition: str = "true") -> list[tuple]:
    await wait_until(lambda: not node.services.for_sessions.audit.queue)
    return await node.run(f"REFRESH TABLE {LOG}; SELECT {columns} FROM {LOG} WHERE {condition} ORDER BY {columns}")


def test_every_kind_of_plan_has_an_event_or_is_known_to_need_none():
    others = {kind.__name__.removesuffix("Plan") for kind in get_args(plans.Plan) if kind not in EVENTS_BY_PLAN}
    assert others == {
        *("Command", "Script", "Execute", "Prepare", "CopyStream", "Routine"),  # Their commands or statements decide.
        *("Insert", "Update", "KeyUpdate", "Delete", "CopyFrom", "MultiStep", "RefreshView", "ChangeHistory"),
        *("Query", "Explain", "Declare", "Fetch", "Close", "SessionCalls", "ReadPublication", "VerifySnapshot"),
        *("Refresh", "Optimize", "Set", "Reset", "Show", "Transaction", "Deallocate", "NoOperation"),
    }


@in_trio
async def test_an_administrator_with_every_grant_can_change_nothing_and_reads_only_with_a_grant_on_the_table():
    async with start_audited() as node:
        assert "unknown" in await node.attempt(f"SELECT * FROM {LOG}; GRANT DQL ON TABLE {LOG} TO admin", "admin")
        await node.run(f"CREATE ROLE auditors; GRANT ALL ON TABLE {LOG} TO auditors; GRANT auditors TO admin")
        before = await read(node, "id, stmt")
        await node.run(f"CREATE SNAPSHOT store.log TABLE {LOG} {WAIT}")
        definition = node.cluster.state.table(AUDIT_LOG).definition
        assert [text for text in FORBIDDEN if "ERROR" not in await node.attempt(text, "admin")] == []
        view = (
            f"CREATE MATERIALIZED VIEW m {ONE_SHARD} AS SELECT date_trunc('day', ts) d, count(*) FROM {LOG} GROUP BY 1"
        )
        assert "is not incremental" in await node.attempt(view, "admin")
        await node.run(f"CREATE VIEW v AS SELECT * FROM {LOG}; CREATE SNAPSHOT store.all_tables ALL {WAIT}", "admin")
        assert "ERROR" in await node.attempt("DELETE FROM v", "admin")
        assert await node.run(f"SELECT count(*) FROM {LOG} WHERE id = 'forged' OR stmt = ''", "admin") == [(0,)]
        await node.run("RESTORE SNAPSHOT store.before METADATA; SET GLOBAL stats.enabled = false", "admin")
        assert node.cluster.state.settings_persistent["audit.enabled"] is True
        assert node.cluster.state.table(AUDIT_LOG).definition == definition
        assert set(before) < set(await read(node, "id, stmt"))
        assert await node.run("REFRESH TABLE audit_log; SELECT * FROM audit_log") == [(1,)]
        assert len(await read(node, "stmt", "event = 'refusal' AND username = 'admin'")) >= len(FORBIDDEN) - 4
        assert await read(node, "stmt", "stmt LIKE '%stats.enabled%'") == [("SET GLOBAL stats.enabled = false",)]


@in_trio
async def test_each_statement_gets_one_entry_with_its_outcome():
    expected = [
        ("privileges", "ALTER USER ann SET (password = '********')", False),
        ("schema", "ALTER TABLE audit_log ADD COLUMN b INT DEFAULT 1 NOT NULL", False),
        ("schema", "ALTER TABLE audit_log ADD CONSTRAINT big CHECK (a > 5)", True),
        ("schema", "TRUNCATE audit_log", False),
        ("administration", "DROP REPOSITORY store", False),
        ("log_change", f"DELETE FROM {LOG} WHERE event = 'start'", False),
        ("log_change", f"EXPLAIN ANALYZE DELETE FROM {LOG} WHERE event = 'start'", False),
        ("administration", "SELECT pg_stat_statements_reset()", False),
        ("log_change", f"MERGE INTO {LOG} l USING (SELECT 1 AS a) s ON l.id = 'x' WHEN MATCHED THEN DELETE", False),
        ("settings", "SET GLOBAL audit.slow_statement_threshold = '300ms'", False),
        ("slow", "SELECT pg_sleep(0.3)", False),
        ("settings", "RESET GLOBAL audit", False),
    ]
    async with start_audited() as node:
        await read(node, "id")
        for text in ("SELECT * FROM audit_log", "SELECT * FROM missing", "SET SESSION AUTHORIZATION crate"):
            await node.attempt(text, "ann")
        await node.attempt("SET SESSION AUTHORIZATION ann; DROP USER admin", "crate")
        session = node.open_session("admin")
        await session.execute_bulk(await session.compile("TRUNCATE audit_log"), [()])
        await node.run("INSERT INTO audit_log VALUES (1)")
        for _, text, _ in expected:
            await node.attempt(text.replace("********", "hush"), "crate")
        await node.run("DROP TABLE audit_log")
        found = await read(node, "event, stmt, error IS NOT NULL", "username = 'crate'")
        assert found == sorted([*expected, ("settings", "SET GLOBAL audit.enabled = true", False)])
        assert await read(node, "event, login_user, stmt", "username <> 'crate'") == [
            ("refusal", "ann", "SELECT * FROM audit_log"),
            ("refusal", "ann", "SET SESSION AUTHORIZATION crate"),
            ("refusal", "crate", "DROP USER admin"),
            ("schema", "admin", "TRUNCATE audit_log"),
        ]
        assert await read(node, "event", "username IS NULL") == [("stop",)]


def test_every_statement_that_lacks_a_privilege_is_recorded_as_a_refusal(monkeypatch):
    monkeypatch.setattr(limits, "AUDIT_TABLE_WAIT_S", 0.0)

    async def run():
        async with start_node() as node:
            await node.run("CREATE USER ann; GRANT DQL, DML, DDL ON SCHEMA own TO ann; SET GLOBAL audit.enabled = true")
            await node.run("CREATE USER reader; GRANT DQL TO reader")
            audit = node.services.for_sessions.audit

            async def is_recorded(script: str, user: str = "ann") -> bool:
                audit.end_periods(are_all_over=True)
                count = len(audit.queue)
                await node.attempt(script, user)
                return any(entry.event == "refusal" for entry in audit.queue.list_all()[count:])

            # A subscriber is told which tables are withheld from it, and asks again and again.
            needing = [(needs, script) for needs, script in STATEMENTS if needs and "READ PUBLICATION" not in script]
            assert [script for _, script in needing if not await is_recorded(script)] == []
            changes = [script for needs, script in needing if not needs.startswith("DQL")]
            assert [script for script in changes if not await is_recorded(script, "reader")] == []
            for missing in ("DROP TABLE IF EXISTS vault.none", "DROP INDEX vault.none", "CREATE INDEX ON own.none (a)"):
                assert not await is_recorded(missing)
            assert await is_recorded("SELECT NULL::vault.motive")
            for missing in ("SELECT nextval('vault.none')", "DROP VIEW vault.none", "SELECT vault.none()"):
                assert await is_recorded(missing) is False

    trio.run(run)


@in_trio
async def test_the_columns_that_writes_add_or_widen_are_recorded_once():
    async with start_audited() as node:
        await node.run(f"CREATE TABLE t (id INT PRIMARY KEY, o OBJECT) {ONE_SHARD} WITH (column_policy = 'dynamic')")
        for text in (
            "INSERT INTO t (id, b) VALUES (1, 1)",
            "INSERT INTO t (id, b) VALUES (2, 2)",
            "INSERT INTO t (id, b) VALUES (3, 2.5)",
            """INSERT INTO t (id, o) VALUES (4, {"it's" = {x = true}})""",
            "UPDATE t SET o['password'] = 'hush' WHERE id = 4",
        ):
            await node.run(text, "admin")
        await node.run(f"CREATE TABLE c (a INT) {ONE_SHARD} WITH (column_policy = 'dynamic')")
        await node.run("COPY c FROM '$DIR/rows.json'", "admin")
        assert await read(node, "stmt", "event = 'schema' AND login_user = 'admin' AND error IS NULL") == [
            (f'ALTER TABLE "doc"."{table}" /* by a write */ {change}',)
            for table, change in (
                ("c", 'ADD COLUMN "id" bigint'),
                ("t", 'ADD COLUMN "b" bigint'),
                ("t", """ADD COLUMN "o"['it''s'] object, ADD COLUMN "o"['it''s']['x'] boolean"""),
                ("t", """ADD COLUMN "o"['password'] text"""),
                ("t", 'ALTER COLUMN "b" TYPE double precision'),
            )
        ]


@in_trio
async def test_signals_and_the_statements_of_a_revoked_token_are_recorded():
    async with start_audited() as node:
        await node.run("SELECT pg_terminate_backend(1); SELECT pg_cancel_backend(1); CREATE TOKEN t FOR admin", "admin")
        session = node.open_session("admin")
        (session.token,) = node.cluster.state.roles["admin"].tokens.values()
        insert = await session.compile("INSERT INTO audit_log VALUES (?)")
        await node.run("DROP TOKEN t FOR admin")
        with pytest.raises(Unauthorized) as refused:
            await session.execute_bulk(insert, [(1,)])
        session.fail(refused.value)
        assert await read(node, "event, stmt, token", "event IN ('administration', 'refusal')") == [
            ("administration", "SELECT pg_cancel_backend(1)", None),
            ("administration", "SELECT pg_terminate_backend(1)", None),
            ("refusal", insert.text, "t"),
        ]
        assert await read(node, "error", "event = 'administration'") == [("No session was found",)] * 2


@in_trio
async def test_filters_that_programs_for_other_versions_set_are_ignored_with_a_notice():
    async with start_node(SETUP[:1]) as node:
        for text in (
            "",
            "ended - started > 100",
            "no_such_function(stmt)",
            "((",
            "nosuch = 1",
            "7",
            "(SELECT true)",
            "?",
        ):
            reply = await node.attempt(f"SET GLOBAL stats.jobs_log_filter = '{text}'", "crate")
            assert ("is ignored" in reply, "ERROR" in reply) == (True, False)
            assert await node.run("SELECT passed FROM sys.checks WHERE id = 116") == [(False,)]


@in_trio
async def test_no_limit_of_an_administrator_stops_the_log_and_dropping_it_is_recorded():
    async with start_audited() as node:
        await read(node, "id")
        small = "cluster.max_shards_per_node = 1, cluster.max_shards_per_schema = 0, memory.operation_limit = 1"
        await node.run(f"SET GLOBAL {small}, cluster.max_partitions_per_table = 1", "admin")
        await node.run(f"DROP TABLE {LOG}")
        await wait_until(lambda: not node.services.for_sessions.audit.queue)
        await node.run(f"RESET GLOBAL memory.operation_limit; INSERT INTO {LOG} (id, ts) VALUES ('old', 0)")
        assert await read(node, "stmt", "event = 'schema'") == [(f"DROP TABLE {LOG}",)]


def test_entries_outlast_failed_writes_once_each_and_a_loss_is_shown(monkeypatch):
    for name, value in (("QUEUE_MAX", 4), ("RETRY_S", 0.02), ("WATCH_S", 0.02), ("STALLED_S", 0.0)):
        monkeypatch.setattr(limits, f"AUDIT_{name}", value)

    async def run():
        async with start_audited() as node:
            await read(node, "id")
            writer, insert = node.services.audit, node.services.audit._insert

            async def lose_reply(batch):
                await insert(batch)
                raise RequestTimeout("the reply was lost")

            writer._insert = lose_reply
            await node.run("; ".join(f"CREATE ROLE r{number}" for number in range(7)))
            await wait_until(lambda: writer.problems.list_all() == ["n1 cannot write 4 entries and has lost 3 events"])
            assert await node.run("SELECT passed FROM sys.checks WHERE id = 122") == [(False,)]
            writer._insert = insert
            found = await read(node, "event, occurrences", "event IN ('privileges', 'gap')")
            assert found == [("gap", 3), *[("privileges", 1)] * 4]

    trio.run(run)


@in_trio
@mock.patch.object(limits, "AUDIT_KINDS_PER_CLIENT_MAX", 3)
async def test_statements_that_need_no_privilege_neither_flood_the_log_nor_hide_a_kill():
    async with start_audited() as node, trio.open_nursery() as nursery:
        jobs = node.services.execution.jobs
        for number in range(20):
            await node.attempt(f"KILL ALL -- {number}; SELECT pg_cancel_backend({number})", "ann")
            await node.attempt(f"DROP TABLE IF EXISTS t{number}; ALTER USER ann SET (search_path = 's{number}')", "ann")
        assert len(await read(node, "id", "username = 'ann'")) <= 12
        for user in ("admin", "ann"):
            nursery.start_soon(node.attempt, "SELECT pg_sleep(60)", user)
        await wait_until(lambda: {"admin", "ann"} <= {job.username for job in jobs.jobs()})
        ids = {job.username: job.id for job in jobs.jobs()}
        assert "may stop" in await node.attempt(f"KILL '{ids['admin']}'; KILL '{ids['ann']}'", "ann")
        assert await read(node, "event, stmt, error IS NULL", "stmt LIKE 'KILL ''%'") == [
            ("administration", f"KILL '{ids['ann']}'", True),
            ("refusal", f"KILL '{ids['admin']}'", False),
        ]
        await node.run(f"KILL '{ids['admin']}'")


@in_trio
@mock.patch.object(limits, "AUDIT_KINDS_PER_CLIENT_MAX", 3)
async def test_only_the_tokens_of_an_administrator_get_a_row_each():
    async with start_audited() as node:
        for user in ("ann", "admin"):
            for name in "abcdefghij":
                await node.attempt(f"CREATE TOKEN {name} FOR {user}", user)
                await node.attempt(f"DROP TOKEN {name} FOR {user}", user)
        assert await read(node, "event", "username = 'ann' AND stmt IS NOT NULL") == [("refusal",)] * 6
        assert await read(node, "event", "username = 'admin'") == [("privileges",)] * 20


@in_trio
async def test_checks_name_a_repository_only_to_users_who_may_list_it():
    async with start_node(SETUP[:2]) as node:
        for table, shown in (("checks", "#1"), ("backups", "store")):
            await node.run(f"GRANT DQL ON TABLE sys.{table} TO ann")
            ((text,),) = await node.run("SELECT description FROM sys.checks WHERE id = 112", "ann")
            assert text.endswith(f"Repositories: {shown} (no good snapshot).")
