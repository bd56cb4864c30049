"""Builds balanced cluster states for the tests of allocation."""

from __future__ import annotations

from cratepy.cluster.metadata.commands import apply
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import (
    AlterTableSettings,
    CopyStale,
    ShardsStarted,
    StartedCopy,
)
from cratepy.model.cluster.state import ClusterState, ShardCopy
from tests.cluster.states import next_version


def copies(state: ClusterState) -> list[ShardCopy]:
    return [copy for table in state.tables.values() for routing in table.routing for copy in routing.copies]


def finish_recoveries(state: ClusterState) -> ClusterState:
    """Start all assigned copies and remove the leaving primaries, until nothing is in progress."""
    for _ in range(100):
        if all(copy.state in ("started", "unassigned") for copy in copies(state)):
            return state
        for uuid, table in state.tables.items():
            for routing in table.routing:
                for copy in routing.copies:
                    if copy.state == "initializing":
                        started = StartedCopy(
                            table_uuid=uuid,
                            shard=routing.shard,
                            allocation_id=copy.allocation_id,
                            primary_term=state.tables[uuid].routing[routing.shard].primary_term,
                        )
                        state = next_version(apply(state, ShardsStarted((started,))))
                    elif copy.state == "leaving":
                        state = next_version(apply(state, stale_command(uuid, state, routing.shard, copy)))
    raise AssertionError("it never comes to rest")


def stale_command(uuid: str, state: ClusterState, shard: int, copy: ShardCopy) -> CopyStale:
    routing = state.tables[uuid].routing[shard]
    return CopyStale(
        table_uuid=uuid,
        shard=shard,
        allocation_id=copy.allocation_id,
        primary_allocation_id=routing.copies[0].allocation_id,
        primary_term=routing.primary_term,
        reason="moved",
    )


def with_replicas(state: ClusterState, name: str, count: int) -> ClusterState:
    command = AlterTableSettings(name=RelationName("doc", name), settings={"number_of_replicas": str(count)})
    return finish_recoveries(next_version(apply(state, command)))
