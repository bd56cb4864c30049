"""Tests how a node's primaries react to changes of the cluster state."""

from types import SimpleNamespace

from cratepy.shards.replication.history_guard import HistoryGuard
from cratepy.shards.replication.replicator import Replicator
from tests.cluster.states import THREE, created, started
from tests.storage.shards import open_shard


def test_a_primary_whose_shards_were_replaced_is_demoted(tmp_path):
    """Otherwise, after a resize that it was cut off from, it would acknowledge writes that its replicas lack."""
    state = started(created(THREE, shards=1))
    primary = state.tables["uuid-t"].routing[0].primary
    shard = open_shard(tmp_path, allocation_id=primary.allocation_id)
    cluster = SimpleNamespace(
        node_id=primary.node_id,
        state=state,
        transport=None,
        add_applier=lambda applier: None,
        on_settled=[],
        settled_version=state.version,
    )
    store = SimpleNamespace(copy=lambda uuid, number: shard)
    guard = HistoryGuard(cluster=cluster, store=store, workers=None)
    replicator = Replicator(
        cluster=cluster, store=store, workers=None, readers=None, durability=None, clock=None, guard=guard
    )
    replicator.on_state(THREE, state)
    assert shard.is_primary
    replicator.on_state(state, THREE)
    assert not shard.is_primary
