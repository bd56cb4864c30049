"""Drives the routing of one table through recoveries and failures."""

from __future__ import annotations

from typing import Any

import msgspec

from cratepy.cluster.allocation.allocation import change_nodes
from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import (
    CopyStale,
    CreateTable,
    ShardsStarted,
    StartedCopy,
)
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting
from tests.cluster.states import THREE, definition, next_version

UUID = "uuid-t"


def table(state: ClusterState, replicas: str, *, shards: int = 1) -> ClusterState:
    wanted = msgspec.structs.replace(definition(shards=shards), replicas=replicas)
    return next_version(apply(state, CreateTable(definition=wanted)))


def routing_of(state: ClusterState, shard: int = 0) -> ShardRouting:
    return state.tables[UUID].routing[shard]


def start_initializing(state: ClusterState, copy: ShardCopy, shard: int = 0) -> ClusterState:
    term = routing_of(state, shard).primary_term
    started = StartedCopy(table_uuid=UUID, shard=shard, allocation_id=copy.allocation_id, primary_term=term)
    return next_version(apply(state, ShardsStarted((started,))))


def complete_recovery(replicas: str, state: ClusterState = THREE) -> ClusterState:
    """Create a table with one shard, and start all copies that can be assigned."""
    state = table(state, replicas)
    while waiting := [copy for copy in routing_of(state).copies if copy.state == "initializing"]:
        state = start_initializing(state, waiting[0])
        state = next_version(change_nodes(state, state.nodes))
    return state


def with_stale_copy(state: ClusterState, copy: ShardCopy, **changes: Any) -> CopyStale:
    routing = routing_of(state)
    stale = CopyStale(
        table_uuid=UUID,
        shard=0,
        allocation_id=copy.allocation_id,
        primary_allocation_id=routing.copies[0].allocation_id,
        primary_term=routing.primary_term,
        reason="no answer",
    )
    return msgspec.structs.replace(stale, **changes)
