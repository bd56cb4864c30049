"""Tests that a bug in the master's work for one table stops neither the node nor the work for other tables."""

from unittest import mock

import trio

from cratepy.server.retention_schedule import RetentionSchedule
from cratepy.server.views.refresh import ViewRefresher
from cratepy.server.views.schedule import RefreshSchedule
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
