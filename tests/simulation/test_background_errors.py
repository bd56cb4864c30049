"""Tests that a bug in the work for one table, view or command stops neither the node nor the other work."""

from unittest import mock

import pytest
import trio

from cratepy.cluster.coordination import leadership
from cratepy.errors import InternalError, ShardUnavailable
from cratepy.execution.multi_step import collect_rows
from cratepy.shards.lifecycle import refresh
from cratepy.statements.session.session import Session
from cratepy.upkeep.retention import retention_schedule
from cratepy.upkeep.retention.retention_schedule import RetentionSchedule
from cratepy.upkeep.views import schedule
from cratepy.upkeep.views.refresh import ViewRefresher
from cratepy.upkeep.views.schedule import RefreshSchedule
from tests.named_limits import limits
from tests.simulation.nodes.scripts import fetch, run_local_script


async def wait_for(node, query, expected):
    for _ in range(1200):
        if await fetch(node, query) == expected:
            return
        await trio.sleep(0.05)
    raise AssertionError(f"{query} does not return {expected}")


def run_beside_schedules(script, path):
    async def both(node):
        services, views = node.statements.for_sessions, node.statements.views
        async with trio.open_nursery() as nursery:
            nursery.start_soon(RetentionSchedule(node.cluster, services, views).run)
            nursery.start_soon(RefreshSchedule(node.cluster, views, services).run)
            await script(node)
            nursery.cancel_scope.cancel()

    run_local_script(both, path)


def test_retention_goes_on_after_an_unexpected_error(tmp_path):
    async def script(node):
        await node.sql("SET GLOBAL cluster.retention.interval = '200ms'")
        with mock.patch.object(RetentionSchedule, "_remove_old_rows", side_effect=KeyError):
            await node.sql(
                """CREATE TABLE t (ts TIMESTAMPTZ) WITH ("retention.column" = 'ts', "retention.period" = '1 day')"""
            )
            await node.sql("INSERT INTO t VALUES (0), (now())")
            await node.sql("REFRESH TABLE t")
            await wait_for(node, "SELECT reason FROM sys.retention", [("An internal error occurred: KeyError",)])
        await wait_for(node, "SELECT count(*) FROM t", [(1,)])

    run_beside_schedules(script, tmp_path)


@pytest.mark.parametrize("fails", [False, True])
def test_tables_whose_retention_never_ends_do_not_hold_up_another(tmp_path, monkeypatch, fails):
    """With ``fails``, there are more such tables than places, and each has failed once before it hangs."""
    monkeypatch.setattr(limits, "RETENTION_TABLE_WAIT_S", 0.1)
    monkeypatch.setattr(limits, "RETENTION_TABLES_AT_ONCE_MAX", 1 if fails else 4)
    remove, attempts = RetentionSchedule._remove_old_rows, []

    async def hang(schedule, table, *arguments):
        if table.name.name == "t":
            return await remove(schedule, table, *arguments)
        attempts.append(table.name.name)
        if fails and attempts.count(table.name.name) == 1:
            raise ShardUnavailable("no primary")
        return await trio.sleep_forever()

    async def script(node):
        for name in "abct":
            await node.sql(
                f"CREATE TABLE {name} (ts TIMESTAMPTZ) CLUSTERED INTO 1 SHARDS "
                """WITH ("retention.column" = 'ts', "retention.period" = '1 day')"""
            )
        await node.sql("SET GLOBAL cluster.retention.interval = '200ms'")
        for deleted in (1, 2, 3):
            await node.sql("INSERT INTO t VALUES (0)")
            await node.sql("REFRESH TABLE t")
            await wait_for(node, "SELECT rows_deleted FROM sys.retention WHERE table_name = 't'", [(deleted,)])
        assert len(attempts) == 3 + fails * limits.RETENTION_RETRIES_AT_ONCE_MAX

    with mock.patch.object(RetentionSchedule, "_remove_old_rows", hang):
        run_beside_schedules(script, tmp_path)


def test_scheduled_refreshes_go_on_after_an_unexpected_error(tmp_path):
    async def script(node):
        await node.sql("CREATE TABLE t (n INT)")
        has_failed = trio.Event()

        def fail(*_):
            has_failed.set()
            raise KeyError

        with mock.patch.object(ViewRefresher, "is_current", fail):
            await node.sql("""CREATE MATERIALIZED VIEW v WITH ("refresh.every" = '1 second') AS SELECT n FROM t""")
            await node.sql("INSERT INTO t VALUES (1)")
            await has_failed.wait()
        await wait_for(node, "SELECT n FROM v", [(1,)])

    run_beside_schedules(script, tmp_path)


@pytest.mark.parametrize(
    "repair",
    [
        "SET GLOBAL cluster.materialized_views.refresh_timeout = '2h'",
        """ALTER MATERIALIZED VIEW v SET ("refresh.every" = '2 seconds')""",
        "ALTER USER ann SET (statement_timeout = '1h')",
    ],
)
def test_a_change_of_configuration_ends_the_backoff_of_a_failing_view(tmp_path, repair):
    async def script(node):
        for statement in ("CREATE TABLE t (n INT) CLUSTERED INTO 1 SHARDS", "CREATE USER ann", "GRANT ALL TO ann"):
            await node.sql(statement)
        session = Session(node.statements.for_sessions, user="ann", aborts_transactions=False)
        create = """CREATE MATERIALIZED VIEW v CLUSTERED INTO 1 SHARDS WITH ("refresh.every" = '1 second')
            AS SELECT n FROM t"""
        find_due_time_ms, is_backing_off = schedule.find_due_time_ms, trio.Event()

        def wait_for_ever_after_two_failures(view, last):
            if last is not None and last.failures >= 2:
                is_backing_off.set()
                return None
            return find_due_time_ms(view, last)

        with mock.patch.object(schedule, "find_due_time_ms", wait_for_ever_after_two_failures):
            with mock.patch.object(ViewRefresher, "is_current", side_effect=KeyError):
                await session.execute(await session.compile(create))
                await node.sql("INSERT INTO t VALUES (1)")
                await is_backing_off.wait()
            await node.sql(repair)
            await wait_for(node, "SELECT n FROM v", [(1,)])

    with mock.patch.object(schedule, "VIEW_RETRY_MS", 10):
        run_beside_schedules(script, tmp_path)


def fail_for(module, name, is_affected):
    """Make a function of a module raise KeyError for some of its first arguments."""
    original = getattr(module, name)

    def replacement(first, *others):
        if is_affected(first):
            raise KeyError("injected")
        return original(first, *others)

    return mock.patch.object(module, name, replacement)


FAILING = "SELECT name, failing FROM sys.background_tasks WHERE state = 'failing'"
CHECK = "SELECT passed FROM sys.node_checks WHERE id = 104"


def test_an_unreadable_policy_holds_up_no_other_table_and_is_shown_until_its_table_is_dropped(tmp_path):
    async def script(node):
        await node.sql("SET GLOBAL cluster.retention.interval = '200ms'")
        with fail_for(retention_schedule, "retention_policy", lambda table: table.name.name == "bad"):
            for name in ("bad", "good"):
                await node.sql(
                    f"""CREATE TABLE {name} (ts TIMESTAMPTZ) CLUSTERED INTO 1 SHARDS
                    WITH ("retention.column" = 'ts', "retention.period" = '1 day')"""
                )
            await node.sql("INSERT INTO good VALUES (0), (now())")
            await node.sql("REFRESH TABLE good")
            await wait_for(node, "SELECT count(*) FROM good", [(1,)])
            assert await fetch(node, FAILING) == [("retention", ["table doc.bad"])]
            assert await fetch(node, CHECK) == [(False,)]
            await check_who_sees_the_error(node)
            await node.sql("DROP TABLE bad")
            await wait_for(node, FAILING, [])
            assert await fetch(node, CHECK) == [(True,)]

    run_beside_schedules(script, tmp_path)


async def check_who_sees_the_error(node):
    await node.sql("CREATE USER ann")
    query = "SELECT state, last_error, failing FROM sys.background_tasks WHERE name = 'retention'"
    hidden, shown = ("failing", None, None), ("failing", "table doc.bad: KeyError: 'injected'", ["table doc.bad"])
    for change, expected in (
        ("GRANT DQL TO ann", hidden),
        ("GRANT AL TO ann", shown),
        ("DENY DQL ON TABLE bad TO ann", hidden),
    ):
        await node.sql(change)
        session = Session(node.statements.for_sessions, user="ann", aborts_transactions=False)
        rows = await collect_rows(await session.execute(await session.compile(query)))
        assert list(map(tuple, rows)) == [expected], change


def test_an_unreadable_schedule_holds_up_no_other_view(tmp_path):
    async def script(node):
        await node.sql("CREATE TABLE t (n INT) CLUSTERED INTO 1 SHARDS")
        with fail_for(schedule, "refresh_interval_ms", lambda view: view.name.name == "bad"):
            for name in ("bad", "good"):
                await node.sql(
                    f"""CREATE MATERIALIZED VIEW {name} CLUSTERED INTO 1 SHARDS WITH ("refresh.every" = '1 second')
                    AS SELECT n FROM t"""
                )
            await node.sql("INSERT INTO t VALUES (1)")
            await wait_for(node, "SELECT n FROM good", [(1,)])
            assert await fetch(node, FAILING) == [("view_schedule", ["materialized view doc.bad"])]
        await wait_for(node, "SELECT n FROM bad", [(1,)])
        assert await fetch(node, FAILING) == []

    run_beside_schedules(script, tmp_path)


def test_an_unreadable_refresh_interval_holds_up_no_other_shard(tmp_path):
    async def script(node):
        with fail_for(refresh, "refresh_interval_ms", lambda settings: settings.get("refresh_interval") == 77):
            for name, interval in (("bad", 77), ("good", 50)):
                await node.sql(
                    f"CREATE TABLE {name} (n INT) CLUSTERED INTO 1 SHARDS WITH (refresh_interval = {interval})"
                )
                await node.sql(f"INSERT INTO {name} VALUES (1)")
            await wait_for(node, "SELECT n FROM good", [(1,)])
            assert [name for name, _ in await fetch(node, FAILING)] == ["shard_schedule"]
        await wait_for(node, "SELECT n FROM bad", [(1,)])

    run_local_script(script, tmp_path)


def test_a_bug_in_a_command_refuses_it_and_the_master_goes_on(tmp_path):
    async def script(node):
        with mock.patch.object(leadership, "apply", side_effect=KeyError), pytest.raises(InternalError):
            await node.sql("CREATE USER ann")
        assert await node.sql("CREATE USER ann") == 1

    run_local_script(script, tmp_path)


def test_a_bug_in_the_condition_of_a_wait_fails_only_the_waiting_task(tmp_path):
    async def script(node):
        async def wait():
            with pytest.raises(KeyError):
                await node.cluster.wait_for(lambda state: bool(state.roles) and state.roles["bob"], timeout_s=60)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await node.sql("CREATE USER ann")
        assert await node.sql("DROP USER ann") == 1

    run_local_script(script, tmp_path)
