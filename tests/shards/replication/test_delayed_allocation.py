"""Tests that replicas of departed nodes are reallocated after the table's delay, and after a full restart only once
enough nodes are back.
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
import trio
import trio.testing

from cratepy.cluster.allocation.gateway import Gateway, GatewayOptions
from cratepy.cluster.allocation.shard_copies import NODE_LEFT
from cratepy.model.cluster.commands import AllocateDelayed
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardCopy, ShardRouting, TableState
from cratepy.shards.replication.delayed_allocation import DelayedAllocator
from tests.execution.fakes import FakeCluster, table_definition
from tests.fake_clock import FakeClock


class _Clock(FakeClock):
    def monotonic(self) -> float:
        return trio.current_time()


def _state(nodes: int) -> ClusterState:
    primary = ShardCopy(allocation_id="a", node_id="n0", is_primary=True, state="started")
    lost = ShardCopy(
        allocation_id="b", node_id=None, is_primary=False, state="unassigned", reason=NODE_LEFT, last_node_id="n9"
    )
    routing = ShardRouting(shard=0, primary_term=1, in_sync=("a", "b"), copies=(primary, lost))
    definition = msgspec.structs.replace(table_definition(), settings={"unassigned.node_left.delayed_timeout": "10s"})
    there = {
        f"n{n}": NodeInfo(id=f"n{n}", name="", ephemeral_id="", host="", transport_port=0, http_port=0, psql_port=0)
        for n in range(nodes)
    }
    return ClusterState(nodes=there, master_id="n0", tables={definition.uuid: TableState(definition, (routing,))})


@pytest.mark.parametrize("expected", [1, 2])
def test_the_delay_starts_when_the_expected_nodes_have_joined(expected: int) -> None:
    async def main() -> None:
        cluster: Any = FakeCluster("n0")
        cluster.is_master, cluster.gateway = True, Gateway(GatewayOptions(expected_data_nodes=expected))
        cluster.apply(_state(1))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(DelayedAllocator(cluster=cluster, clock=_Clock()).run)
            await trio.sleep(15)
            assert bool(cluster.submitted) is (expected == 1)
            cluster.apply(_state(2))
            await trio.sleep(8)
            assert bool(cluster.submitted) is (expected == 1)
            await trio.sleep(5)
            assert cluster.submitted[0] == AllocateDelayed(("n9",), (table_definition().uuid,))
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
