"""A prepared query with a call that the session evaluates can be retried, as it is when a shard moves."""

from msgspec.structs import replace

from tests.simulation.nodes.scenarios import find_master, run_scenario
from tests.simulation.nodes.world import World


def test_the_inner_query_keeps_its_result_type() -> None:
    async def script(world: World) -> None:
        node = find_master(world)
        await node.sql("CREATE TABLE logins (name TEXT) CLUSTERED INTO 1 SHARDS")
        session = node._session
        compiled = await session.compile("SELECT set_config('role', name, false) FROM logins")
        query = replace(compiled, plan=compiled.plan.query, columns=compiled.plan.query.columns, is_described=True)
        again = await node.statements.execution.rerouting.recompile(query, session.make_context(query, ()), (), None)
        assert again.columns == query.columns

    run_scenario(script)
