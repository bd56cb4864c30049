"""Tests that the phases of a move always leave the rows in the in-sync copies or in the repository."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError
from cratepy.model.catalog.cold_tier import ColdOwner, ColdRelease
from cratepy.model.cluster.commands import (
    AdvanceMoves,
    CreatePartitions,
    CreateTable,
    DropPartitions,
    DropRepository,
    MovePartition,
    NewPartition,
    PutRepository,
    ReportShardMove,
    ShardsStarted,
    StartedCopy,
    UpdateColdOwner,
)
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.protocols.node.capabilities import Capability
from tests.cluster.metadata.test_restores import REPOSITORY
from tests.cluster.states import definition, next_version, node, with_nodes

NODES = [replace(node(name), protocol_level=Capability.COLD_PARTITIONS) for name in "abc"]
TO_REPOSITORY = MovePartition(table_uuid="part", repository="r", id="files")
TO_LOCAL = MovePartition(table_uuid="part", repository=None)


def _apply(state: ClusterState, *commands: object) -> ClusterState:
    for command in commands:
        state = next_version(apply(state, command))
    return state


def _shard(state: ClusterState) -> ShardRouting:
    return state.tables["part"].routing[0]


def _phase(state: ClusterState) -> str:
    cold = state.tables["part"].definition.cold
    return "local" if cold is None else cold.phase


def _start_copies(state: ClusterState) -> ClusterState:
    for _ in range(2):
        term, waiting = _shard(state).primary_term, [c for c in _shard(state).copies if c.state == "initializing"]
        started = (
            StartedCopy(table_uuid="part", shard=0, allocation_id=c.allocation_id, primary_term=term) for c in waiting
        )
        state = _apply(state, ShardsStarted(tuple(started)))
    return _apply(state, AdvanceMoves(table_uuids=("part",), released=()))


def _report(state: ClusterState) -> ReportShardMove:
    manifest = b"manifest" if _phase(state) == "uploading" else b""
    primary = _shard(state).copies[0].allocation_id
    return ReportShardMove(table_uuid="part", cold_id="files", shard=0, allocation_id=primary, manifest=manifest)


def _lose_primary(state: ClusterState) -> ClusterState:
    state = with_nodes(state, *(one for one in NODES if one.id != _shard(state).copies[0].node_id))
    return _apply(state, AdvanceMoves(table_uuids=("part",), released=()))


@pytest.fixture
def uploading() -> ClusterState:
    state = _apply(
        with_nodes(ClusterState(), *NODES),
        PutRepository(repository=REPOSITORY),
        CreateTable(definition=replace(definition(shards=1), partitioned_by=("a",), replicas="1")),
        CreatePartitions(table_uuid="uuid-t", partitions=(NewPartition("part", ("1",)),)),
    )
    return _apply(_start_copies(state), TO_REPOSITORY)


@pytest.fixture
def cold(uploading: ClusterState) -> ClusterState:
    return _start_copies(_apply(uploading, _report(uploading)))


def test_only_the_upload_of_the_current_primary_counts(uploading: ClusterState) -> None:
    state = _apply(_lose_primary(uploading), _report(uploading))
    assert _phase(state) == "uploading"
    assert _phase(_apply(state, _report(state))) == "cold"


def test_the_upload_of_a_cancelled_move_is_released_and_does_not_count_for_the_next(uploading: ClusterState) -> None:
    state = _apply(uploading, TO_LOCAL, replace(TO_REPOSITORY, id="next"), _report(uploading))
    assert (_phase(state), list(state.cold_releases)) == ("uploading", ["files"])
    assert _shard(state) == _shard(uploading)


def test_a_cold_shard_has_one_copy_that_another_node_takes_over_at_once(cold: ClusterState) -> None:
    (before,), (after,) = _shard(cold).copies, _shard(_lose_primary(cold)).copies
    assert after.node_id not in (None, before.node_id)


def test_the_files_are_released_only_when_the_replicas_have_started(cold: ClusterState) -> None:
    state = _apply(cold, TO_LOCAL)
    state = _apply(state, _report(state))
    assert (_phase(state), state.cold_releases) == ("replicating", {})
    lost = _start_copies(_lose_primary(state))
    assert (_phase(lost), lost.cold_releases, len(_shard(lost).copies)) == ("downloading", {}, 1)
    state = _start_copies(state)
    assert (_phase(state), list(state.cold_releases), len(_shard(state).copies)) == ("local", ["files"], 2)


def test_a_repository_stays_until_its_partitions_are_dropped(cold: ClusterState) -> None:
    with pytest.raises(CrateError, match="cold partition"):
        apply(cold, DropRepository("r"))
    assert list(_apply(cold, DropPartitions(table_uuid="uuid-t", partitions=("part",))).cold_releases) == ["files"]


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_a_cluster_that_finds_its_copy_takes_new_holders_and_releases_none_of_the_old(
    uploading: ClusterState, is_uploaded: bool
) -> None:
    old, new = ColdOwner(id="old"), ColdOwner(id="new", has_new_holders=True)
    state = _apply(uploading, UpdateColdOwner(repository="r", expected=None, changed=old))
    if is_uploaded:
        state = _apply(state, _report(state))
    state = replace(state, cold_releases={"dropped": ColdRelease("r", "dropped")})
    assert apply(state, UpdateColdOwner(repository="r", expected=replace(old, stamps={"a": 1}), changed=new)) == state
    state = _apply(state, UpdateColdOwner(repository="r", expected=old, changed=new))
    cold = state.tables["part"].definition.cold
    assert (cold.holder != "files", cold.id, state.cold_releases) == (True, "files" if is_uploaded else cold.holder, {})
