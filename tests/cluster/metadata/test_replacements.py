"""Tests that a subscribed table keeps its shards until a staging table has all the new rows."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.metadata.replacements import has_replacements
from cratepy.model.catalog.mirrors import FormerIdentity, LogPoint, MirrorCheckpoint
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import Partition, TableDefinition
from cratepy.model.catalog.shard_growth import ShardChoice, ShardGrowth
from cratepy.model.cluster.commands import (
    AlterTableSettings,
    CreateSubscription,
    DropSubscription,
    MirrorReport,
    ReportMirrors,
    SetClusterSettings,
    SyncSubscription,
)
from cratepy.model.cluster.partitions import full_definition, tables_with_shards
from cratepy.model.cluster.publications import PublishedTables, Subscription, parse_publisher_address
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from tests.cluster.states import THREE, definition, started

T = RelationName("doc", "t")
PLAIN = replace(definition(shards=2, uuid="old"), replicas="0")
PARTED = replace(PLAIN, partitioned_by=("b",))


def partition(table: TableDefinition, value: str, uuid: str = "") -> TableDefinition:
    own = Partition(table.uuid, (value,))
    return replace(PLAIN, uuid=uuid or f"{table.uuid}/{value}", columns=(), shards=1, routing_shards=1, partition=own)


def with_partitions(table: TableDefinition, values: str = "xy") -> tuple[TableDefinition, ...]:
    return table, *(partition(table, value) for value in values)


def rewritten(table: TableDefinition, uuid: str = "new") -> TableDefinition:
    return replace(table, uuid=uuid, primary_key=("a", "b"), rewritten_from=(*table.rewritten_from, table.uuid))


def publish(tables: tuple[TableDefinition, ...]) -> PublishedTables:
    return PublishedTables(cluster_uuid="publisher", version=1, tables=tables)


def subscribe(*tables: TableDefinition) -> ClusterState:
    """Return a state with a subscription whose tables have caught up."""
    address = parse_publisher_address("crate://127.0.0.1?user=crate")
    subscription = Subscription(id="1", name="s", owner="crate", address=address, publications=("p",))
    state = started(apply(THREE, CreateSubscription(subscription=subscription, published=publish(tables))))
    return report(state, *state.tables)


def sync(state: ClusterState, *tables: TableDefinition, may_stage: bool = True) -> ClusterState:
    return started(apply(state, SyncSubscription(name="s", id="1", published=publish(tables), may_stage=may_stage)))


def report(state: ClusterState, *uuids: str, shards: int = 2, needs_replacement: bool = False) -> ClusterState:
    """Return the state after the first ``shards`` shards of these mirrors have caught up."""
    done = MirrorCheckpoint(source_uuid="", written=LogPoint(0, 1), caught_up=0, needs_replacement=needs_replacement)
    reports = (
        MirrorReport(uuid, one.shard, one.primary_term, done)
        for uuid in uuids
        for one in state.tables[uuid].routing[:shards]
    )
    return apply(state, ReportMirrors(tuple(reports)))


def table_of(state: ClusterState) -> TableDefinition:
    table = state.table(T)
    assert table is not None
    return table.definition


def list_visible(state: ClusterState) -> set[str]:
    return set(tables_with_shards(state, table_of(state).uuid))


def list_staged(state: ClusterState) -> list[str]:
    return [uuid for uuid, table in state.tables.items() if table.definition.is_hidden and table.routing]


def assert_is_settled(state: ClusterState) -> None:
    assert not has_replacements(state, "s")
    assert not any(one.definition.is_hidden or one.definition.replacement_uuid for one in state.tables.values())


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((PLAIN,), (rewritten(PLAIN),)),
        ((PLAIN,), (replace(PLAIN, uuid="new", shards=4, formerly=(FormerIdentity("old", 0),)),)),
        (with_partitions(PARTED), with_partitions(rewritten(PARTED), "xyz")),
    ],
)
def test_a_failover_finds_the_old_shards_until_all_new_ones_have_caught_up(before, after) -> None:
    first = subscribe(*before)
    state = sync(first, *after)
    staged = list_staged(state)
    state = sync(report(state, *staged[:2], shards=1), *after)
    assert list_staged(state) == staged
    assert (list_visible(state), table_of(state).primary_key) == (list_visible(first), ())
    failed_over = apply(state, DropSubscription("s"))
    assert failed_over.tables.keys() == first.tables.keys()
    assert_is_settled(failed_over)

    complete = report(state, *staged)
    for switched in (sync(complete, *after), apply(complete, DropSubscription("s"))):
        assert list_visible(switched) == set(staged)
        assert (table_of(switched).oid, table_of(switched).primary_key) == (table_of(first).oid, after[0].primary_key)
        assert set(switched.dropped) == first.tables.keys()
        assert_is_settled(switched)
    assert not any(one.definition.subscription for one in switched.tables.values())


def test_a_resized_partition_is_replaced_alone_and_keeps_its_settings() -> None:
    table, x, y = with_partitions(PARTED)
    state = apply(subscribe(table, x, y), AlterTableSettings(name=T, settings={"blocks.read_only": True}))
    old, after = list_visible(state), (table, x, replace(partition(table, "y", "resized"), shards=2, routing_shards=2))
    state = sync(state, *after)
    (staged,) = list_staged(state)
    assert (list_visible(state), state.tables[staged].definition.settings) == (old, {})
    version = full_definition(state, state.tables[staged]).version
    state = sync(report(state, staged), *after)
    (replaced,) = old - list_visible(state)
    new = full_definition(state, state.tables[staged])
    assert (state.current_uuid(replaced), new.shards, new.settings) == (staged, 1, {"blocks.read_only": True})
    assert new.version > version
    assert_is_settled(state)


def test_a_second_rewrite_discards_what_was_copied_for_the_first() -> None:
    first = subscribe(PLAIN)
    state = sync(first, rewritten(PLAIN))
    (discarded,) = list_staged(state)
    state = sync(report(state, discarded), rewritten(rewritten(PLAIN), "newer"))
    assert discarded in state.dropped
    assert list_visible(state) == list_visible(first)
    assert len(list_staged(state)) == 1


def test_a_shard_that_has_missed_changes_is_replaced() -> None:
    state = subscribe(PLAIN)
    state = report(state, *list_visible(state), shards=1, needs_replacement=True)
    assert has_replacements(state, "s")
    state = sync(state, PLAIN)
    staged = list_staged(state)
    state = sync(report(state, *staged), PLAIN)
    assert list_visible(state) == set(staged)
    assert_is_settled(state)


def test_a_table_at_the_shard_limit_can_be_replaced_but_cannot_grow_beyond_it() -> None:
    state = subscribe(*with_partitions(PARTED, "xyz"))
    state = apply(state, SetClusterSettings(settings={"cluster.max_shards_per_node": 1}, is_persistent=True))
    assert len(list_staged(sync(state, *with_partitions(rewritten(PARTED), "xyz")))) == 3
    refused = sync(state, *with_partitions(rewritten(PARTED), "wxyz"))
    assert "maximum shards" in refused.subscriptions["s"].problem
    assert list_visible(refused) == list_visible(state)


def test_a_rewritten_table_keeps_its_rows_while_some_nodes_are_not_upgraded() -> None:
    first = subscribe(PLAIN)
    state = sync(first, rewritten(PLAIN), may_stage=False)
    assert state.tables == first.tables
    assert "once all nodes here are upgraded" in state.subscriptions["s"].problem
    assert list_staged(sync(state, rewritten(PLAIN)))


def test_a_subscriber_keeps_its_own_sort_key_when_the_publisher_changes_the_table() -> None:
    a, b = (replace(column, oid=oid) for oid, column in enumerate(PLAIN.columns, 1))
    published = replace(PLAIN, columns=(a, b), sort_key=("a",))
    state = subscribe(published)
    assert table_of(state).sort_key == ("a",)
    state = apply(state, AlterTableSettings(name=T, settings={"sort_key": "b, a"}))
    renamed = replace(published, columns=(a, replace(b, name="c")), version=2)
    state = sync(state, renamed)
    assert table_of(state).sort_key == ("c", "a")
    keyed = replace(rewritten(renamed), primary_key=("a",))
    state = sync(state, keyed)
    assert [state.tables[uuid].definition.sort_key for uuid in list_staged(state)] == [("c", "a")]
    state = apply(state, AlterTableSettings(name=T, settings={"sort_key": "c"}))
    state = sync(report(state, *list_staged(state)), keyed)
    assert (table_of(state).primary_key, table_of(state).sort_key) == (("a",), ("c",))


@pytest.mark.parametrize("level", [Capability.AUTO_SHARDS - 1, Capability.AUTO_SHARDS])
def test_the_growth_of_a_published_table_is_recorded_only_if_all_nodes_can_read_it(level: int) -> None:
    state = subscribe(*with_partitions(PARTED))
    state = replace(state, nodes={name: replace(node, protocol_level=level) for name, node in state.nodes.items()})
    growth = ShardGrowth(choice=ShardChoice(shards=2, reason="its load", chosen_ms=1))
    state = sync(state, *(replace(entry, growth=growth) for entry in with_partitions(PARTED, "xyz")))
    assert any(table.definition.growth for table in state.tables.values()) == (level == Capability.AUTO_SHARDS)
