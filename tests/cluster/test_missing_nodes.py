"""Tests which departed nodes are reported as missing, and for how long."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.cluster.missing_nodes import MissingNodeTracker
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo
from tests.cluster.states import node
from tests.fake_clock import FakeClock
from tests.named_limits import limits

A, B, C, D, E = map(node, "abcde")


class Observer:
    """A node that applies a series of states, in which a, b and c vote."""

    def __init__(self) -> None:
        self.clock, self.state = FakeClock(wall_ms=0), ClusterState()
        self.tracker = MissingNodeTracker(self.clock)

    def apply(self, *nodes: NodeInfo, retired: tuple[str, ...] = ()) -> dict[str, int | None]:
        """Apply a state with these members, and return since when each node is missing."""
        coordination = Coordination(committed_config=("a", "b", "c"), retired=retired)
        old, self.state = self.state, ClusterState(nodes={n.id: n for n in nodes}, coordination=coordination)
        self.tracker.apply(old, self.state)
        return {missing.id: missing.since_ms for missing in self.tracker.find_missing(self.state)}


def test_a_node_is_missing_from_its_departure_until_it_returns() -> None:
    observer = Observer()
    assert observer.apply(A, B, C, D) == {}
    observer.clock.advance(5)
    assert observer.apply(A, B, C) == {"d": 5000}
    observer.clock.advance(5)
    assert observer.apply(A, B) == {"c": 10_000, "d": 5000}
    assert observer.apply(A, B, C) == {"d": 5000}
    assert observer.apply(A, B, C, D) == {}


def test_a_voter_that_left_before_this_node_started_is_missing_without_a_time() -> None:
    assert Observer().apply(A, B) == {"c": None}


def test_a_decommissioned_node_is_not_missing() -> None:
    observer = Observer()
    observer.apply(A, B, C, D, retired=("d",))
    assert observer.apply(A, B, C, retired=("d",)) == observer.apply(A, B, C) == {}


def test_a_new_node_replaces_one_missing_node_with_its_name_or_its_roles() -> None:
    observer = Observer()
    observer.apply(A, B, C, D, E)
    observer.apply(A, B, C)
    assert observer.apply(A, B, C, node("f", is_data=False)).keys() == {"d", "e"}
    members = (*observer.state.nodes.values(), replace(E, id="wiped"))
    assert observer.apply(*members).keys() == {"d"}
    assert observer.apply(*members, node("g")) == {}


def test_only_a_voter_stays_missing_indefinitely() -> None:
    observer = Observer()
    observer.apply(A, B, C, D)
    observer.apply(A, B)
    observer.clock.advance(limits.MISSING_NODE_KEPT_MS / 1000)
    assert observer.apply(A, B) == {"c": 0}


def test_a_node_that_joined_before_a_loss_replaces_nothing_but_a_restart_forgets_the_loss() -> None:
    observer = Observer()
    observer.apply(A, B, C, D)
    observer.apply(A, B, C, D, E)
    assert observer.apply(A, B, C, E) == {"d": 0}
    assert Observer().apply(A, B, C, E) == {}
