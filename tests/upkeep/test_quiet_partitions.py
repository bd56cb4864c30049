"""Checks that the policy for cold partitions can tell those that are still being written."""

from cratepy.upkeep.retention.quiet_partitions import QuietPartitions
from tests.simulation.nodes.scripts import run_local_script


def test_a_partition_is_quiet_after_a_round_without_writes(tmp_path):
    async def script(node):
        services = node.statements.for_sessions
        await node.sql("CREATE TABLE t (day INT, n INT) PARTITIONED BY (day) WITH (refresh_interval = 0)")
        await node.sql("INSERT INTO t VALUES (1, 0), (2, 0)")
        tables = [one.definition for one in services.cluster.state.tables.values()]
        (table,) = (one for one in tables if one.partition is None)
        first, second = sorted((one for one in tables if one.partition), key=lambda one: one.partition.values)
        quiet = QuietPartitions(services)
        assert await quiet.find(table, [first, second]) == []
        await node.sql("INSERT INTO t VALUES (2, 1)")
        assert await quiet.find(table, [first, second]) == [first]
        assert await quiet.find(table, [first, second]) == [first, second]

    run_local_script(script, tmp_path)
