"""Tests a round of retention that another change overtakes while it hands rows over to a rollup."""

from unittest import mock

from cratepy.upkeep.views.handover import Handover
from tests.simulation.nodes.scripts import fetch
from tests.simulation.test_retention_by_size import create, list_ages, run_rounds, run_script, write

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
