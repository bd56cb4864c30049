"""Tests which replicas a node accepts from a primary, and how it opens them."""

from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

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
    host = ReplicaHost(cluster=cluster, store=None, workers=None, readers=None, durability=None, clock=None, guard=None)
    asked = ReplicaId("uuid-t", 0, copy.allocation_id, routing.primary_term, 1)
    assert (host._find_routing(state, asked) is not None) is is_taken


def test_a_replica_gets_the_definition_that_was_being_applied_while_it_opened():
    state = started(created(THREE, shards=1))
    table = state.tables["uuid-t"]
    (routing,) = table.routing
    newer = replace(table.definition, version=table.definition.version + 1)
    cluster, applied = SimpleNamespace(state=state), []

    async def run_shard_opener(function, *args):
        result = function(*args)
        # The appliers did not find the copy, and the state becomes visible only after the thread has ended.
        cluster.state = replace(state, tables={"uuid-t": replace(table, definition=newer)})
        return result

    opened = SimpleNamespace(was_created=True, replication=SimpleNamespace(logged_seq_no=-1))
    store = SimpleNamespace(open_shard=lambda *_, **__: opened, update_definition=applied.append)
    workers = SimpleNamespace(run_shard_opener=run_shard_opener)
    host = ReplicaHost(
        cluster=cluster, store=store, workers=workers, readers=None, durability=None, clock=None, guard=None
    )
    trio.run(host._open, ReplicaId("uuid-t", 0, routing.copies[1].allocation_id, 1, 1), routing, None)
    assert applied == [newer]
