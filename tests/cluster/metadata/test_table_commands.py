"""Tests that partitions are created atomically, changed with their table or alone, and dropped with their table."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.state.diff import diff, patch
from cratepy.errors import BadRequest, PartitionUnknown, RelationUnknown, ShardUnavailable
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import (
    AddColumns,
    AlterTableSettings,
    ChangeTable,
    CreatePartitions,
    CreateTable,
    DropPartitions,
    DropTable,
    NewPartition,
    RenameTable,
    SetClusterSettings,
    SwapTables,
)
from cratepy.model.cluster.partitions import full_definition, partitions_of, tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.types.data_types import INTEGER
from tests.cluster.states import THREE, created, definition, next_version, started

T = RelationName("doc", "t")
replace = msgspec.structs.replace


def _partitioned(state: ClusterState = THREE, name: str = "t") -> ClusterState:
    table = replace(definition(name, shards=2), partitioned_by=("b",), replicas="0")
    return next_version(apply(state, CreateTable(definition=table)))


def _making(*values: str | None, table: str = "uuid-t") -> CreatePartitions:
    return CreatePartitions(
        table_uuid=table, partitions=tuple(NewPartition(f"{table}/{value}", (value,)) for value in values)
    )


def _full(state: ClusterState, uuid: str) -> TableDefinition:
    return full_definition(state, state.tables[uuid])


EMPTY = _partitioned()
TWO = next_version(apply(EMPTY, _making("x", None)))


def test_a_partitioned_table_has_no_shards_and_each_partition_its_own() -> None:
    assert EMPTY.tables["uuid-t"].routing == ()
    assert [len(TWO.tables[uuid].routing) for uuid in tables_with_shards(TWO, "uuid-t")] == [2, 2]
    assert partitions_of(TWO, "uuid-t").by_values == {("x",): "uuid-t/x", (None,): "uuid-t/None"}
    assert TWO.table(T) is TWO.tables["uuid-t"]


def test_existing_partitions_are_not_created_again() -> None:
    again = apply(TWO, replace(_making("x"), partitions=(NewPartition("other", ("x",)),)))
    assert again is TWO
    more = apply(TWO, _making("x", "y"))
    assert set(more.tables) - set(TWO.tables) == {"uuid-t/y"}


def test_new_partitions_are_spread_over_the_nodes() -> None:
    many = apply(EMPTY, _making(*map(str, range(9))))
    held = [copy.node_id for table in many.tables.values() for routing in table.routing for copy in routing.copies]
    assert {held.count(node) for node in "abc"} == {6}


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("cluster.max_partitions_per_table", r"has \[2\] partitions, and \[2\] more would exceed the limit of \[3\]"),
        ("cluster.max_shards_per_node", r"would add \[4\] total shards, but this cluster currently has \[4\]/\[6\]"),
    ],
)
def test_exceeding_a_limit_creates_none_of_the_partitions(setting: str, message: str) -> None:
    state = apply(TWO, SetClusterSettings(settings={setting: 3 if "table" in setting else 2}))
    with pytest.raises(BadRequest, match=message):
        apply(state, _making("y", "z"))
    assert apply(state, _making("y")).tables.keys() - state.tables.keys() == {"uuid-t/y"}


def test_partitions_of_a_table_that_was_dropped_are_refused() -> None:
    with pytest.raises(RelationUnknown):
        apply(THREE, _making("x"))


def test_adding_a_column_leaves_the_partition_entries_untouched() -> None:
    column = ColumnDefinition(oid=0, name="n", type=INTEGER)
    grown = next_version(apply(TWO, AddColumns(table_uuid="uuid-t", columns=(column,))))
    assert grown.tables["uuid-t/x"] is TWO.tables["uuid-t/x"]
    assert [c.name for c in _full(grown, "uuid-t/x").columns] == ["a", "b", "n"]
    assert _full(grown, "uuid-t/x").version > _full(TWO, "uuid-t/x").version


def test_settings_apply_to_all_partitions_to_new_ones_or_to_one() -> None:
    state = apply(TWO, AlterTableSettings(name=T, settings={"refresh_interval": 5}))
    state = apply(state, AlterTableSettings(name=T, settings={"refresh_interval": 6}, is_for_new=True))
    state = apply(state, AlterTableSettings(name=T, settings={"refresh_interval": 7}, partition="uuid-t/x"))
    state = apply(state, _making("new"))
    found = {values[0]: _full(state, u).settings for values, u in partitions_of(state, "uuid-t").by_values.items()}
    assert found == {"x": {"refresh_interval": 7}, None: {"refresh_interval": 5}, "new": {"refresh_interval": 6}}


def test_a_changed_number_of_shards_applies_only_to_new_partitions() -> None:
    state = apply(TWO, AlterTableSettings(name=T, settings={"number_of_shards": 3}))
    state = apply(state, _making("new"))
    assert [len(state.tables[uuid].routing) for uuid in tables_with_shards(state, "uuid-t")] == [2, 2, 3]


def test_a_partition_gets_its_own_number_of_replicas() -> None:
    state = started(TWO)
    state = apply(state, AlterTableSettings(name=T, settings={"number_of_replicas": "1"}, partition="uuid-t/x"))
    assert [len(state.tables[uuid].routing[0].copies) for uuid in tables_with_shards(state, "uuid-t")] == [2, 1]


def test_settings_of_a_partition_that_is_gone_are_refused() -> None:
    with pytest.raises(PartitionUnknown):
        apply(TWO, AlterTableSettings(name=T, settings={"refresh_interval": 7}, partition="gone"))


def test_partitions_are_closed_with_their_table_or_individually() -> None:
    table, part = TWO.tables["uuid-t"].definition, TWO.tables["uuid-t/x"].definition
    one = apply(TWO, ChangeTable(definition=replace(part, is_closed=True)))
    assert [one.tables[uuid].definition.is_closed for uuid in one.tables] == [False, True, False]
    every = apply(one, ChangeTable(definition=replace(table, is_closed=True)))
    assert all(entry.definition.is_closed for entry in every.tables.values())


def test_partitions_follow_their_table_through_rename_and_swap() -> None:
    state = started(_partitioned(TWO, "other"))
    renamed = apply(state, RenameTable(name=T, new_name="new"))
    assert {table.definition.name.name for table in renamed.tables.values()} == {"new", "other"}
    swapped = apply(state, SwapTables(source=T, target=RelationName("doc", "other")))
    assert swapped.tables["uuid-t/x"].definition.name.name == "other"
    assert partitions_of(swapped, "uuid-t") == partitions_of(state, "uuid-t")


def test_a_table_with_a_partition_that_cannot_be_read_is_not_swapped() -> None:
    with pytest.raises(ShardUnavailable):
        apply(_partitioned(TWO, "other"), SwapTables(source=T, target=RelationName("doc", "other")))


def test_partitions_are_dropped_alone_and_with_their_table() -> None:
    state = created(TWO, "other")
    one = apply(state, DropPartitions(table_uuid="uuid-t", partitions=("uuid-t/x", "gone before")))
    assert set(one.tables) == {"uuid-t", "uuid-t/None", "uuid-other"}
    assert one.dropped[-1:] == ("uuid-t/x",)
    assert apply(one, DropPartitions(table_uuid="uuid-t", partitions=("uuid-t/x",))) is one
    gone = apply(one, DropTable(name=T))
    assert set(gone.tables) == {"uuid-other"}
    assert set(gone.dropped) == {"uuid-t", "uuid-t/x", "uuid-t/None"}


def test_the_diff_for_a_new_partition_contains_only_that_partition() -> None:
    state = apply(EMPTY, _making(*map(str, range(50))))
    state = next_version(state)
    more = next_version(apply(state, _making("one more")))
    change = diff(state, more)
    assert (list(change.new_tables), change.changed_tables) == (["uuid-t/one more"], {})
    assert patch(state, change) == more
