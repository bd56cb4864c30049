"""Tests how the master handles the copies that nodes find on their disks, in a cluster of two data nodes."""

from __future__ import annotations

from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import CopiesFound, FoundCopy
from cratepy.model.cluster.state import ClusterState
from tests.cluster.allocation.routings import UUID, complete_recovery, routing_of, with_stale_copy
from tests.cluster.states import node, with_nodes


def _report(state: ClusterState, node_id: str, allocation_id: str) -> ClusterState:
    return apply(state, CopiesFound(node_id, (FoundCopy(table_uuid=UUID, shard=0, allocation_id=allocation_id),)))


def test_the_replica_of_an_expanding_table_is_promoted_unless_it_was_marked_stale() -> None:
    state = complete_recovery("0-1", with_nodes(ClusterState(), node("a"), node("b")))
    primary, replica = routing_of(state).copies
    assert (primary.node_id, replica.node_id) == ("a", "b")
    alone = with_nodes(state, node("a"))
    assert routing_of(alone).copies == (primary,)
    assert _report(alone, "b", replica.allocation_id) is alone

    returned = node("b", incarnation=2)
    promoted = routing_of(_report(with_nodes(alone, returned), "b", replica.allocation_id)).opening
    assert promoted is not None
    assert (promoted.allocation_id, promoted.node_id) == (replica.allocation_id, "b")

    written = apply(alone, with_stale_copy(alone, replica))
    routing = routing_of(_report(with_nodes(written, returned), "b", replica.allocation_id))
    assert routing.in_sync == (primary.allocation_id,)
    assert [(copy.node_id, copy.last_node_id) for copy in routing.copies] == [(None, "a"), (None, "b")]
