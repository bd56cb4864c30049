"""sys.allocations explains why a shard copy is unassigned or has to move."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from cratepy.cluster.allocation.balance import next_moves
from cratepy.cluster.metadata.commands import apply
from cratepy.execution.system.allocations import allocations
from cratepy.execution.system.view import SystemView
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import (
    AlterTableSettings,
    CopiesFound,
    DiskFilled,
    FoundCopy,
    MoveCopies,
    SetClusterSettings,
)
from cratepy.model.cluster.state import ClusterState
from tests.cluster.allocation.balancing import finish_recoveries, with_replicas
from tests.cluster.states import created, next_version, node, with_nodes
from tests.execution.system.views import LOCAL

TWO = with_nodes(ClusterState(), node("a"), node("b"))


def _rows(state: ClusterState) -> list[dict[str, Any]]:
    return list(allocations(SystemView(dataclasses.replace(LOCAL, state=state), None, lambda _: {})))


def _table(replicas: int) -> ClusterState:
    return with_replicas(finish_recoveries(created(TWO, shards=1)), "t", replicas)


def _set(state: ClusterState, name: str, value: str) -> ClusterState:
    return next_version(apply(state, SetClusterSettings(settings={f"cluster.routing.allocation.{name}": value})))


def test_started_copies_have_no_explanation() -> None:
    assert {(row["current_state"], row["explanation"], row["decisions"]) for row in _rows(_table(1))} == {
        ("STARTED", None, None)
    }


def test_an_unassigned_replica_lists_the_reasons_against_each_node() -> None:
    (_, _, missing) = _rows(_table(2))
    assert missing["explanation"] == "cannot allocate because allocation is not permitted to any of the nodes"
    assert [(one["node_name"], one["explanations"]) for one in missing["decisions"]] == [
        ("a", ["a copy of this shard is on the node already"]),
        ("b", ["a copy of this shard is on the node already"]),
    ]


@pytest.mark.parametrize(
    ("state", "explanation"),
    [
        (
            _set(_table(0), "exclude._name", "a,b"),
            r"it should move away, and no node may take it: the node does not match",
        ),
        (next_version(apply(_table(0), DiskFilled("a", "high"))), r"it is about to move away: its disk is fuller than"),
        (with_replicas(_set(_table(0), "enable", "primaries"), "t", 1), r"is \[primaries\], so no new replica is made"),
        (with_nodes(_table(1), node("b")), "its node a left and is waited for"),
        (with_nodes(_table(0), node("b")), "it waits for a node with its data"),
    ],
)
def test_the_explanation_gives_the_reason(state: ClusterState, explanation: str) -> None:
    told = [row["explanation"] or "" for row in _rows(state)]
    assert any(explanation.replace("\\", "") in one for one in told), told


def test_a_shard_without_a_primary_explains_how_to_promote_a_stale_copy() -> None:
    found = CopiesFound("b", (FoundCopy(table_uuid="uuid-t", shard=0, allocation_id="old"),))
    primary, _ = _rows(apply(with_nodes(_table(0), node("b")), found))
    assert "PROMOTE REPLICA SHARD 0 ON 'b' WITH (accept_data_loss = true)" in primary["explanation"]


def test_a_relocation_is_explained_on_both_copies() -> None:
    state = next_version(apply(_table(0), DiskFilled("a", "high")))
    state = next_version(apply(state, MoveCopies(tuple(next_moves(state)))))
    assert [row["explanation"] for row in _rows(state)] == [
        "it is moving to another node",
        "it takes the place of a copy on another node when it is complete",
    ]


def test_a_table_setting_overrides_the_cluster_setting() -> None:
    state = _set(_table(0), "enable", "none")
    table = AlterTableSettings(
        name=RelationName("doc", "t"), settings={"routing.allocation.enable": "all", "number_of_replicas": "1"}
    )
    assert {row["current_state"] for row in _rows(finish_recoveries(next_version(apply(state, table))))} == {"STARTED"}
