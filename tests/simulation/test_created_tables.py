"""Tests that CREATE TABLE AS fills its table although its query has to be planned again."""

from unittest import mock

import pytest

from cratepy.execution import plan_executor
from tests.simulation.nodes.scripts import fetch, run_local_script


@pytest.mark.parametrize("clause", ["", "IF NOT EXISTS"])
def test_a_source_that_is_swapped_after_the_table_was_created_is_copied_once(tmp_path, clause):
    async def script(node):
        for name in ("source", "other"):
            await node.sql(f"CREATE TABLE {name} AS SELECT unnest([1, 2, 3]) AS id")
        run_command = plan_executor.run_command

        async def create_and_swap(command, cluster):
            patch.stop()
            created = await run_command(command, cluster)
            await node.sql("ALTER CLUSTER SWAP TABLE other TO source WITH (drop_source = true)")
            return created

        patch = mock.patch.object(plan_executor, "run_command", create_and_swap)
        patch.start()
        await node.sql(f"CREATE TABLE {clause} copied AS SELECT * FROM source")
        assert await fetch(node, "SELECT id FROM copied ORDER BY id") == [(1,), (2,), (3,)]

    run_local_script(script, tmp_path)
