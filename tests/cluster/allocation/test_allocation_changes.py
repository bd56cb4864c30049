"""Tests that a shard copy which a rule kept unassigned is assigned by the same command that lifts the rule."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.commands import (
    AlterTableSettings,
    BeginResize,
    Command,
    CreatePartitions,
    CreateTable,
    DropTable,
    NewPartition,
    RetireNodes,
    SetClusterSettings,
)
from cratepy.model.cluster.state import ClusterState
from tests.cluster.states import THREE, created, definition, started

NAME = RelationName("doc", "t")
NOWHERE: dict[str, SettingValue] = {"routing.allocation.require._name": "nobody"}


def _create(state: ClusterState, **changes: object) -> ClusterState:
    return apply(state, CreateTable(definition=msgspec.structs.replace(definition(), replicas="0", **changes)))


def _count_unassigned(state: ClusterState) -> int:
    return sum(routing.copies[0].node_id is None for table in state.tables.values() for routing in table.routing)


def _assert_assigns(state: ClusterState, command: Command) -> None:
    assert _count_unassigned(state) > 0
    assert _count_unassigned(apply(state, command)) == 0


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("routing.allocation.require._name", "nobody"),
        ("routing.allocation.exclude._name", "*"),
        ("routing.allocation.enable", "none"),
        ("routing.allocation.total_shards_per_node", 1),
    ],
)
def test_resetting_a_setting_of_the_table_or_the_cluster_assigns(name: str, value: SettingValue) -> None:
    _assert_assigns(_create(THREE, settings={name: value}), AlterTableSettings(name=NAME, settings={name: None}))
    restricted = apply(THREE, SetClusterSettings(settings={f"cluster.{name}": value}))
    _assert_assigns(_create(restricted), SetClusterSettings(settings={f"cluster.{name}": None}))


@pytest.mark.parametrize("partition", ["", "part"])
def test_resetting_a_filter_assigns_partitions(partition: str) -> None:
    state = _create(THREE, settings=NOWHERE, partitioned_by=("a",))
    state = apply(state, CreatePartitions(table_uuid="uuid-t", partitions=(NewPartition("part", ("1",)),)))
    _assert_assigns(state, AlterTableSettings(name=NAME, settings=dict.fromkeys(NOWHERE), partition=partition))


def test_resetting_a_filter_assigns_the_target_of_a_resize() -> None:
    state = apply(started(_create(THREE)), AlterTableSettings(name=NAME, settings=NOWHERE))
    state = apply(state, BeginResize(table_uuid="uuid-t", shards=2, mirror_uuid="target", started_ms=0))
    _assert_assigns(state, AlterTableSettings(name=NAME, settings=dict.fromkeys(NOWHERE)))


def test_dropping_a_table_makes_room_under_the_limit_of_shards_per_node() -> None:
    limited = apply(THREE, SetClusterSettings(settings={"cluster.routing.allocation.total_shards_per_node": 2}))
    _assert_assigns(_create(created(limited, "other")), DropTable(name=RelationName("doc", "other")))


def test_nodes_that_return_to_service_get_shards() -> None:
    _assert_assigns(_create(apply(THREE, RetireNodes(("a", "b", "c")))), RetireNodes(()))
