"""Tests the steps of a resize on the cluster state alone."""

from __future__ import annotations

import msgspec

from cratepy.cluster.metadata.commands import apply
from cratepy.model.catalog.mirrors import LogPoint, MirrorCheckpoint
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import (
    AdvanceResize,
    BeginResize,
    CreateTable,
    MirrorReport,
    ReportMirrors,
    ShardsStarted,
    StartedCopy,
)
from cratepy.model.cluster.state import ClusterState
from tests.cluster.states import THREE, definition

NAME = RelationName("doc", "t")


def start_assigned_copies(state: ClusterState) -> ClusterState:
    """Report all initializing copies as started. Replicas are assigned only after their primaries have started."""
    copies = tuple(
        StartedCopy(
            table_uuid=uuid, shard=routing.shard, allocation_id=copy.allocation_id, primary_term=routing.primary_term
        )
        for uuid, table in state.tables.items()
        for routing in table.routing
        for copy in routing.copies
        if copy.state == "initializing"
    )
    return apply(state, ShardsStarted(copies))


def test_a_sealed_table_is_replaced_as_soon_as_the_last_replica_of_its_mirror_starts() -> None:
    """Otherwise its writes would wait until the seal times out."""
    state = apply(THREE, CreateTable(definition=msgspec.structs.replace(definition(), replicas="1")))
    state = start_assigned_copies(start_assigned_copies(state))
    state = apply(state, BeginResize(table_uuid="uuid-t", shards=1, mirror_uuid="mirror", started_ms=0))
    state = apply(start_assigned_copies(state), AdvanceResize(mirror_uuid="mirror", step=0))
    caught_up = MirrorCheckpoint(source_uuid="uuid-t", written=LogPoint(-1, 0), stale_until=-1, caught_up=1)
    term = state.tables["mirror"].routing[0].primary_term
    state = apply(state, ReportMirrors((MirrorReport("mirror", 0, term, caught_up),)))
    assert state.table(NAME).definition.is_sealed
    assert start_assigned_copies(state).table(NAME).definition.uuid == "mirror"
