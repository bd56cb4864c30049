"""A session whose node is cut off loses its temporary table, and never reaches the permanent table of that name."""

from __future__ import annotations

import pytest

from cratepy.errors import TemporaryRelationLost
from tests.simulation.nodes.scenarios import find_master, isolate, run_scenario, wait_members, wait_until
from tests.simulation.nodes.world import World


def test_a_session_ends_when_the_master_dropped_its_temporary_table() -> None:
    async def script(world: World) -> None:
        master = find_master(world)
        node = next(node for node in world.living if node is not master)
        await master.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)")
        await master.sql("INSERT INTO t VALUES (1)")
        await node.sql("CREATE TEMPORARY TABLE t (id INT PRIMARY KEY)")
        session = node._session
        compiled = await session.compile("DELETE FROM t WHERE id = 1")
        context = session.make_context(compiled, ())
        isolate(world, node.name)
        await wait_until(lambda: len(master.cluster.state.nodes) == 2)
        # The simulation does not run the sweeper, which would send this command.
        await master.sql(f"DROP SCHEMA {session.settings.temporary_schemas[0]} CASCADE")
        world.cut({})
        await wait_members(world, 3)
        await wait_until(lambda: node.cluster.state.version == master.cluster.state.version)

        recompile = node.statements.execution.rerouting.recompile
        assert recompile is not None
        with pytest.raises(TemporaryRelationLost):
            await recompile(compiled, context, (), None)
        with pytest.raises(TemporaryRelationLost):
            await node.sql("DELETE FROM t WHERE id = 1")
        await session.aclose()
        with pytest.raises(TemporaryRelationLost):
            await recompile(compiled, context, (), None)
        assert await master.sql("SELECT id FROM t WHERE id = 1") == [(1,)]

    run_scenario(script)
