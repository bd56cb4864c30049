"""Tests which replicas a node accepts from a primary."""

from types import SimpleNamespace

import pytest

from cratepy.shards.replication.replica_messages import ReplicaId
from cratepy.shards.replication.replicas import ReplicaHost
from tests.cluster.states import THREE, created, started


@pytest.mark.parametrize(("incarnation", "is_taken"), [(1, True), (2, False)])
def test_a_copy_assigned_to_the_node_before_its_restart_is_rejected(incarnation, is_taken):
    state = started(created(THREE, shards=1))
    (routing,) = state.tables["uuid-t"].routing
    copy = routing.copies[1]
    cluster = SimpleNamespace(
        node_id=copy.node_id, transport=SimpleNamespace(ephemeral_id=f"{copy.node_id}#{incarnation}")
    )
    host = ReplicaHost(cluster=cluster, store=None, workers=None, readers=None, durability=None, clock=None)
    asked = ReplicaId("uuid-t", 0, copy.allocation_id, routing.primary_term, 1)
    assert (host._find_routing(state, asked) is not None) is is_taken
