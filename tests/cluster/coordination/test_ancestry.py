"""A node does not mistake the states of two masters for one history, even if both have won the same term."""

from __future__ import annotations

import pytest

from cratepy.cluster.coordination.coordinator import Coordinator
from cratepy.cluster.coordination.messages import Publish, PublishRejected, Received, Send
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.model.cluster.state import ClusterState, Coordination, Election
from tests.cluster.states import THREE


def _make_state(election_id: int, version: int) -> ClusterState:
    elections = (Election(1, 1), Election(election_id, 5))
    return ClusterState(version=version, coordination=Coordination(term=2, elections=elections))


@pytest.mark.parametrize("version", [6, 60])
def test_a_second_master_of_a_term_is_sent_into_a_new_one(version: int) -> None:
    me, master, _ = THREE.nodes.values()
    node = Coordinator(
        me=me, term=2, accepted=_make_state(2, 50), settings=CoordinationSettings(), random=lambda: 0.5, new_id=str
    )
    node.start()
    effects = node.step(Received(master.id, Publish(_make_state(3, version), (0, 0))), 0)
    assert Send(master.id, PublishRejected(2, version, 3)) in effects
