"""Lets statements read a write that is then lost with its primary."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.execution.scan.row_reader import RowReader
from cratepy.storage.shard import Shard
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import find_master, find_table, wait_all_started, wait_until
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


async def change_a_row_after_a_lost_write(
    world: World, *, lost_write: str, earlier_reads: int, statement: str, expected_rows: list[tuple[int]]
) -> None:
    """Let a statement read a write after so many other reads, and kill the primary before it has replicated that."""
    shards = Shards(world)
    await shards.create()
    await shards.handler.sql("SET closed_access_paths = 'key_changes'")  # The handler node has to read the row itself.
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
