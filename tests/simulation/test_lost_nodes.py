"""What an operator and a client see in the first moments after the loss of a node."""

from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_members


def test_the_master_logs_why_it_removes_a_node(caplog):
    async def script(world):
        lost = next(name for name in world.names if name != find_master(world).name)
        world.crash(lost, is_power_cut=False)
        await wait_members(world, 2)
        assert f"removing node {lost} from the cluster: disconnected" in caplog.messages

    with caplog.at_level("INFO", logger="cratepy.cluster.driver"):
        run_scenario(script)


def test_a_refresh_gives_up_the_lost_replicas_of_many_shards_together():
    async def script(world):
        master = find_master(world)
        await master.sql(
            "CREATE TABLE t (id INT) CLUSTERED INTO 12 SHARDS WITH (number_of_replicas = 2, refresh_interval = 0)"
        )
        await wait_all_started(world)
        world.crash(next(name for name in world.names if name != master.name), is_power_cut=False)
        await wait_members(world, 2)
        version = master.cluster.state.version
        await master.sql("REFRESH TABLE t")
        # One of the two nodes has at least six primaries, which would take a cluster state each.
        assert 0 < master.cluster.state.version - version < 6

    run_scenario(script)
