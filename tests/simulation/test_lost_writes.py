"""Tests that a write which is lost with its primary has no influence on the answer of another statement.

UPDATE, DELETE and upserts read rows that are not replicated yet. In each test, the statement reads such a row, and the
primary then dies without having sent it to the replica.
"""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import OutcomeUnknown
from cratepy.execution.scan.row_reader import RowReader, ShardRead
from cratepy.storage.shard import Shard
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import find_master, find_table, run_scenario, wait_all_started, wait_until
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

ZERO = "UPDATE t SET n = 0 WHERE id = 1"
DELETE = "DELETE FROM t WHERE id = 1"


class Shards:
    """The table ``t`` with the row (1, 10), whose primary and replica are not on the master."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.handler = find_master(world)
        self.primary: Process
        self.replica: Process

    async def create(self) -> None:
        await self.handler.sql(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER) CLUSTERED INTO 1 SHARDS "
            f"""WITH (number_of_replicas = 1, "routing.allocation.exclude._name" = '{self.handler.name}')"""
        )
        await wait_all_started(self.world)
        await self.handler.sql("INSERT INTO t VALUES (1, 10)")
        await self.handler.sql("REFRESH TABLE t")
        (routing,) = find_table(self.handler, "t").routing
        nodes = {node.cluster.node_id: node for node in self.world.living if node is not self.handler}
        self.primary = nodes.pop(routing.primary.node_id)
        (self.replica,) = nodes.values()

    @property
    def primary_copy(self) -> Shard:
        (copy,) = self.primary.statements.store.shards()
        return copy

    async def log_without_replicating(self, statement: str, nursery: trio.Nursery) -> None:
        """Start a write on the primary that cannot reach the replica, and return once the primary has logged it."""

        async def write() -> None:
            with pytest.raises(ConnectionLost):
                await self.primary.sql(statement)

        seq_no = self.primary_copy.last_seq_no
        self.world.cut({(self.primary.name, self.replica.name): None})
        nursery.start_soon(write)
        await wait_until(lambda: self.primary_copy.last_seq_no > seq_no)


@pytest.mark.parametrize(
    ("lost_write", "earlier_reads", "statement", "expected_rows"),
    [
        # The lookup by key sees the lost write.
        (ZERO, 0, "UPDATE t SET n = 11 WHERE id = 1 AND _version = 1", [(11,)]),
        (ZERO, 0, "UPDATE t SET n = 11 WHERE id = 1 AND 100 / n = 10", [(11,)]),
        (ZERO, 0, "DELETE FROM t WHERE id = 1 AND _seq_no = 0 AND _primary_term = 1", []),
        (DELETE, 0, "UPDATE t SET n = n + 1 WHERE id = 1", [(11,)]),
        # The read of the whole row sees it, after the row was found by key, by a scan or as a duplicate.
        (ZERO, 1, "UPDATE t SET n = 11 WHERE id = 1 AND _version = 1", [(11,)]),
        (ZERO, 1, "UPDATE t SET n = 100 / n + 1 WHERE id = 1", [(11,)]),
        (DELETE, 1, "UPDATE t SET n = n + 1 WHERE id = 1", [(11,)]),
        (ZERO, 0, "UPDATE t SET n = n - 1 WHERE n > 0", [(9,)]),
        (ZERO, 0, "UPDATE t SET n = 11 WHERE 100 / n = 10", [(11,)]),
        (ZERO, 0, "INSERT INTO t VALUES (1, 11) ON CONFLICT (id) DO UPDATE SET n = excluded.n WHERE t.n = 10", [(11,)]),
    ],
)
def test_a_lost_write_does_not_keep_a_row_from_being_changed(lost_write, earlier_reads, statement, expected_rows):
    async def script(world: World) -> None:
        shards = Shards(world)
        await shards.create()
        read, reads = RowReader.read, []

        async def read_the_lost_write(*arguments: Any, for_change: bool = False, **options: Any) -> Any:
            if for_change:
                reads.append(arguments)
            if not for_change or len(reads) != earlier_reads + 1:
                return await read(*arguments, for_change=for_change, **options)
            async with trio.open_nursery() as nursery:
                await shards.log_without_replicating(lost_write, nursery)
                rows = await read(*arguments, for_change=True, **options)
                world.crash(shards.primary.name, is_power_cut=False)
            return rows

        with mock.patch.object(RowReader, "read", read_the_lost_write):
            assert await shards.handler.sql(statement) == 1
        assert shards.primary not in world.living
        assert await fetch(shards.handler, "SELECT n FROM t WHERE id = 1") == expected_rows

    run_scenario(script)


def test_a_primary_that_is_demoted_during_a_lookup_on_a_thread_shows_no_unreplicated_row():
    async def script(world: World) -> None:
        shards = Shards(world)
        await shards.create()
        copy, get = shards.primary_copy, Shard.get

        def get_until_demoted(*arguments: Any) -> Any:
            rows = get(*arguments)
            while world.threads.current is not None and copy.is_primary:
                world.threads.sleep(0.001)
            return rows

        async def demote() -> None:
            await trio.sleep(0.3)
            cancel = f"CANCEL SHARD 0 ON '{shards.primary.name}' WITH (allow_primary = true)"
            await shards.handler.sql(f"ALTER TABLE t REROUTE {cancel}")

        async with trio.open_nursery() as nursery:
            await shards.log_without_replicating(ZERO, nursery)
            nursery.start_soon(demote)
            with (
                mock.patch.object(ShardRead, "read_nowait", return_value=None),
                mock.patch.object(Shard, "get", get_until_demoted),
                pytest.raises(OutcomeUnknown),
            ):
                await shards.handler.sql("SELECT n FROM t WHERE id = 1")
            world.crash(shards.primary.name, is_power_cut=False)
        assert await fetch(shards.handler, "SELECT n FROM t WHERE id = 1") == [(10,)]

    run_scenario(script)
