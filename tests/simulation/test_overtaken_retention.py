"""Tests a round of retention that another change overtakes while it hands rows over to a rollup."""

from unittest import mock

import pytest
import trio

from cratepy.errors import ResizeFailed
from cratepy.shards.mirroring.resizing import Resizer
from cratepy.upkeep.views.handover import Handover
from tests.simulation.nodes.scripts import fetch
from tests.simulation.test_retention_by_size import alter_partition, create, list_ages, run_rounds, run_script, write
from tests.simulation.test_rewrites import is_copied

CREATE_ROLLUP = """CREATE MATERIALIZED VIEW {} CLUSTERED INTO 1 SHARDS WITH ("refresh.every" = 'never') AS
    SELECT date_trunc('hour', ts) AS hour, count(*) AS n FROM t GROUP BY 1"""
LAST_ERROR = "SELECT last_error FROM sys.materialized_views WHERE table_name = 'hourly'"


def test_a_rollup_records_no_failure_if_another_is_created_while_rows_expire():
    async def script(node):
        errors, publish = [], Handover.publish

        async def overtake_once(handover, command):
            if not errors:
                await node.sql(CREATE_ROLLUP.format("later"))
            errors.extend(await fetch(node, LAST_ERROR))
            await publish(handover, command)

        await create(node)
        await write(node, 0, 60, rows=1)
        await node.sql(CREATE_ROLLUP.format("hourly"))
        with mock.patch.object(Handover, "publish", overtake_once):
            await node.sql("""ALTER TABLE t SET ("retention.period" = '30 days')""")
            await run_rounds(node, 3)
        # The second attempt sees what the first has recorded.
        assert errors == [(None,), (None,)]
        assert await list_ages(node) == [0]
        for rollup in ("hourly", "later"):
            assert await fetch(node, f"SELECT sum(n) FROM {rollup}") == [(2,)]

    run_script(script)


@pytest.mark.parametrize(
    ("reader", "handover_s"), [(CREATE_ROLLUP.format("hourly"), 40), ("CREATE PUBLICATION p FOR TABLE t", 5)]
)
def test_a_rewrite_of_values_waits_while_retention_blocks_the_expiring_partitions(reader, handover_s):
    async def script(node):
        reasons, publish, advance = [], Handover.publish, Resizer._advance

        async def advance_after_block(resizer, *arguments, **options):
            if reasons:
                await advance(resizer, *arguments, **options)

        async def publish_late(handover, command):
            reasons.extend(await fetch(node, "SELECT DISTINCT reason FROM sys.resizes ORDER BY 1"))
            await trio.sleep(handover_s)
            assert await list_ages(node) == [0, 60]
            await publish(handover, command)

        await create(node)
        await write(node, 0, 60, rows=1)
        await node.sql(reader)
        with (
            mock.patch.object(Resizer, "_advance", advance_after_block),
            mock.patch.object(Handover, "publish", publish_late),
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(node.sql, "ALTER TABLE t ALTER age TYPE BIGINT USING age + 1")
                await node.cluster.wait_for(is_copied, timeout_s=120)
                await node.sql("""ALTER TABLE t SET ("retention.period" = '30 days')""")
                await run_rounds(node)
        assert reasons == [("in another partition, writes are blocked",), ("writes are blocked",)]
        assert await list_ages(node) == [1]
        if "hourly" in reader:
            assert await fetch(node, "SELECT sum(n) FROM hourly") == [(2,)]

    run_script(script)


def test_a_blocked_rewrite_lets_other_partitions_be_written_and_gives_up_in_the_end():
    async def script(node):
        advance_after_writes, is_blocked = Resizer._advance_after_writes, trio.Event()

        async def block_first(resizer, *arguments):
            if not is_blocked.is_set():
                await alter_partition(node, 1, 'SET ("blocks.write" = true)')
                is_blocked.set()
            await advance_after_writes(resizer, *arguments)

        async def rewrite():
            with pytest.raises(ResizeFailed, match="made read-only"):
                await node.sql("ALTER TABLE t ALTER age TYPE BIGINT USING age + 1")

        await create(node)
        await write(node, 0, 1, rows=1)
        await node.sql("""ALTER TABLE t SET ("retention.period" = '30 days')""")
        with mock.patch.object(Resizer, "_advance_after_writes", block_first):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(rewrite)
                await is_blocked.wait()
                await trio.sleep(1)
                with trio.fail_after(1):  # This is simulated time.
                    await write(node, 0, rows=1, is_flushed=False)
        assert await list_ages(node) == [0, 1]

    run_script(script)
