"""Tests a round of retention that another change overtakes while it hands rows over to a rollup."""

from unittest import mock

import pytest
import trio

from cratepy.errors import ResizeFailed
from cratepy.shards.mirroring.resizing import Resizer
from cratepy.upkeep.views.handover import Handover
from tests.simulation.nodes.scripts import fetch
from tests.simulation.test_retention_by_size import alter_partition, create, list_ages, run_rounds, run_script, write
from tests.simulation.test_rewrites import is_copied, rewriting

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


def test_a_rewrite_of_values_gives_up_if_a_user_blocks_a_partition_of_a_table_with_retention():
    async def script(node):
        await create(node)
        await write(node, 0, 1, rows=1)
        await node.sql("""ALTER TABLE t SET ("retention.period" = '30 days')""")
        with pytest.raises(ResizeFailed, match="made read-only"):
            async with rewriting(node, "ALTER age TYPE BIGINT USING age + 1"):
                await alter_partition(node, 1, 'SET ("blocks.write" = true)')
        assert await list_ages(node) == [0, 1]

    run_script(script)
