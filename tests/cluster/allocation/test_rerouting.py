"""Tests ALTER TABLE … REROUTE and its errors, and the table blocks caused by full disks."""

from __future__ import annotations

from typing import Any

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import SQLParseError
from cratepy.model.cluster.commands import DiskFilled, RerouteShard
from cratepy.model.cluster.state import ClusterState
from tests.cluster.allocation.balancing import finish_recoveries, with_replicas
from tests.cluster.states import created, next_version, node, started, with_nodes

TWO = with_nodes(ClusterState(), node("a"), node("b"))


def _reroute(state: ClusterState, action: str, on: str, **options: Any) -> ClusterState:
    command = RerouteShard(table_uuid="uuid-t", shard=options.pop("shard", 0), action=action, node=on, **options)
    return next_version(apply(state, command))


def _table(state: ClusterState, replicas: int = 0) -> ClusterState:
    return with_replicas(started(created(state, shards=1)), "t", replicas)


def _homes(state: ClusterState) -> list[tuple[str | None, str]]:
    return [(copy.node_id, copy.state) for copy in state.tables["uuid-t"].routing[0].copies]


def test_a_shard_is_moved() -> None:
    state = _reroute(_table(TWO), "move", "a", target="b")
    assert _homes(state) == [("a", "started"), ("b", "initializing")]
    assert _homes(finish_recoveries(state)) == [("b", "started")]


def test_a_move_is_cancelled() -> None:
    state = _reroute(_reroute(_table(TWO), "move", "a", target="b"), "cancel", "b")
    assert _homes(state) == [("a", "started")]


@pytest.mark.parametrize(
    ("action", "options", "message"),
    [
        ("move", {"on": "a", "target": "x"}, r"^Node: 'x' could not be found$"),
        ("move", {"on": "x", "target": "b"}, r"^Node: 'x' could not be found$"),
        (
            "move",
            {"on": "a", "target": "b", "shard": 9},
            r"^\[move_allocation\] can't move 9, failed to find it on node \{a\}",
        ),
        ("move", {"on": "a", "target": "a"}, "a copy of this shard is on the node already"),
        ("cancel", {"on": "a"}, "shard is primary and started"),
        ("cancel", {"on": "b"}, "failed to find it on node"),
        ("promote_replica", {"on": "b", "accepts_data_loss": True}, r"primary \[doc.t\]\[0\] is already assigned"),
        ("allocate_replica", {"on": "b"}, "all copies of .* are already assigned"),
    ],
)
def test_an_impossible_reroute_is_rejected_with_the_reason(action: str, options: dict[str, Any], message: str) -> None:
    with pytest.raises(SQLParseError, match=message):
        _reroute(_table(TWO), action, **options)


def test_a_stale_copy_is_promoted_only_if_data_loss_is_accepted() -> None:
    state = _table(TWO, 1)
    primary, replica = state.tables["uuid-t"].routing[0].copies
    # The replica's node leaves, the primary marks it stale, and then the primary's node is lost for good.
    state = with_nodes(state, node(str(primary.node_id)))
    from tests.cluster.allocation.balancing import stale_command

    state = next_version(apply(state, stale_command("uuid-t", state, 0, replica)))
    state = with_nodes(state, node(str(replica.node_id), incarnation=2))
    assert state.tables["uuid-t"].routing[0].primary is None
    with pytest.raises(SQLParseError, match="accept_data_loss"):
        _reroute(state, "promote_replica", str(replica.node_id))
    state = finish_recoveries(_reroute(state, "promote_replica", str(replica.node_id), accepts_data_loss=True))
    leader = state.tables["uuid-t"].routing[0].primary
    assert leader is not None
    assert leader.allocation_id == replica.allocation_id


def test_an_empty_primary_is_allocated_only_if_data_loss_is_accepted() -> None:
    state = with_nodes(_table(TWO), node("b"))
    assert _homes(state) == [(None, "unassigned")]
    with pytest.raises(SQLParseError, match="No data"):
        _reroute(state, "allocate_stale_primary", "b", accepts_data_loss=True)
    with pytest.raises(SQLParseError, match="accept_data_loss"):
        _reroute(state, "allocate_empty_primary", "b")
    state = finish_recoveries(_reroute(state, "allocate_empty_primary", "b", accepts_data_loss=True))
    assert _homes(state) == [("b", "started")]


def _is_blocked(state: ClusterState) -> bool:
    return state.tables["uuid-t"].definition.settings.get("blocks.read_only_allow_delete") is True


def test_tables_on_a_nearly_full_disk_are_blocked_until_it_has_space_again() -> None:
    state = _table(TWO)
    for level, blocked in (("low", False), ("high", False), ("flood_stage", True), ("high", True), ("low", False)):
        state = next_version(apply(state, DiskFilled("a", level)))
        assert _is_blocked(state) == blocked, level
    assert apply(state, DiskFilled("gone", "high")) is state
    assert next_version(apply(state, DiskFilled("a", ""))).full_disks == {}


def test_a_table_is_unblocked_when_none_of_its_copies_is_on_a_full_disk() -> None:
    state = _table(TWO, 1)
    for node_id in ("a", "b"):
        state = next_version(apply(state, DiskFilled(node_id, "flood_stage")))
    # The copy on a moves to c, which has space. Then b has space again.
    moved = with_nodes(state, node("a"), node("b"), node("c"))
    moved = finish_recoveries(_reroute(moved, "move", "a", target="c"))
    assert {home for home, _ in _homes(moved)} == {"b", "c"}
    assert _is_blocked(moved)
    assert not _is_blocked(apply(moved, DiskFilled("b", "")))
    # Alternatively, both full nodes leave the cluster.
    state = with_nodes(state, node("b"))
    assert _is_blocked(state)
    assert not _is_blocked(with_nodes(state, node("c")))


def test_a_table_is_unblocked_as_soon_as_it_has_left_the_full_disk():
    state = next_version(apply(_table(TWO), DiskFilled("a", "flood_stage")))
    moving = _reroute(state, "move", "a", target="b")
    assert _is_blocked(moving)
    moved = finish_recoveries(moving)
    assert _homes(moved) == [("b", "started")]
    assert moved.full_disks == {"a": "flood_stage"}
    assert not _is_blocked(moved)


def test_a_cancelled_primary_stays_in_sync_until_its_node_has_seen_the_handover() -> None:
    before = _table(TWO, 1)
    old, replica = before.tables["uuid-t"].routing[0].copies
    routing = _reroute(before, "cancel", str(old.node_id), allows_primary=True).tables["uuid-t"].routing[0]
    assert [(copy.allocation_id, copy.state) for copy in routing.copies[:1]] == [(replica.allocation_id, "started")]
    assert old.allocation_id in routing.in_sync
    assert next(copy.state for copy in routing.copies if copy.allocation_id == old.allocation_id) == "leaving"
