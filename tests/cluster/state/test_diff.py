"""Tests that state diffs are small, reproduce the new state exactly and reject any other base."""

from __future__ import annotations

import gc

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.state.diff import BaseMismatch, StateDiff, diff, patch
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, ViewDefinition
from cratepy.model.cluster.commands import (
    AddColumns,
    CreateAnalyzer,
    CreateSchema,
    CreateTable,
    CreateView,
    DropAnalyzer,
    DropTable,
    DropView,
    RenameTable,
    SetClusterSettings,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.types.data_types import TEXT
from tests.cluster.states import (
    THREE,
    copies,
    created,
    definition,
    next_version,
    node,
    started,
    started_command,
    with_nodes,
)

replace = msgspec.structs.replace
WITH_T = apply(started(created(THREE)), CreateAnalyzer(AnalyzerDefinition(name="mine")))
WITH_T = replace(WITH_T, dropped=("d1", "d2", "d3"))
VIEW = RelationName("doc", "v")


def _over_the_wire(change: StateDiff) -> StateDiff:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(change), type=StateDiff)


@pytest.mark.parametrize(
    "new",
    [
        WITH_T,
        with_nodes(WITH_T, node("a"), node("z")),
        created(WITH_T, "u"),
        apply(WITH_T, DropTable(name=RelationName("doc", "t"))),
        apply(apply(WITH_T, DropTable(name=RelationName("doc", "t"))), CreateTable(definition=definition(shards=2))),
        apply(WITH_T, RenameTable(name=RelationName("doc", "t"), new_name="u")),
        apply(WITH_T, AddColumns(table_uuid="uuid-t", columns=(ColumnDefinition(oid=0, name="c", type=TEXT),))),
        apply(WITH_T, CreateView(view=ViewDefinition(VIEW, 0, "SELECT 1", "crate"))),
        apply(WITH_T, CreateSchema(name="s")),
        apply(WITH_T, CreateAnalyzer(AnalyzerDefinition(name="other", tokenizer="whitespace"))),
        apply(WITH_T, CreateAnalyzer(AnalyzerDefinition(name="mine", tokenizer="whitespace"))),
        apply(WITH_T, DropAnalyzer("mine")),
        apply(WITH_T, SetClusterSettings(settings={"x": 1})),
        replace(WITH_T, dropped=("d2", "d3", "d4")),
        replace(WITH_T, dropped=("d3", "d1", "d4")),
        ClusterState(),
    ],
)
def test_a_diff_reproduces_the_new_state_and_leaves_the_old_one_unchanged(new: ClusterState) -> None:
    new = next_version(new)
    before = msgspec.msgpack.encode(WITH_T)
    patched = patch(WITH_T, _over_the_wire(diff(WITH_T, new)))
    assert patched == new
    assert list(patched.nodes) == list(new.nodes)
    assert msgspec.msgpack.encode(WITH_T) == before


def test_patching_a_shard_routing_does_not_modify_the_old_state() -> None:
    old = created(THREE)
    new = started(old)
    before = msgspec.msgpack.encode(old)
    assert patch(old, _over_the_wire(diff(old, new))) == new
    assert msgspec.msgpack.encode(old) == before


def test_a_diff_removes_views_and_settings() -> None:
    full = apply(
        apply(WITH_T, CreateView(view=ViewDefinition(VIEW, 0, "x", "c"))), SetClusterSettings(settings={"x": 1})
    )
    empty = apply(apply(full, DropView(names=(VIEW,))), SetClusterSettings(settings={"x": None}))
    assert patch(full, _over_the_wire(diff(full, empty))) == empty


def test_a_diff_against_another_state_is_rejected() -> None:
    new = next_version(created(WITH_T, "u"))
    with pytest.raises(BaseMismatch):
        patch(new, diff(WITH_T, new))


def test_the_diff_for_one_shard_of_a_thousand_is_small() -> None:
    state = started(created(THREE, "t", shards=1000))
    state = with_nodes(state, node("a"), node("b"))
    state = with_nodes(state, node("a"), node("b"), node("c"))
    shard = next(r.shard for r in state.tables["uuid-t"].routing if r.copies[0].state == "initializing")
    new = next_version(apply(state, started_command(state, "uuid-t", shard)))
    assert len(msgspec.msgpack.encode(diff(state, new))) < 1000
    assert len(msgspec.msgpack.encode(new)) > 100_000


def test_table_states_are_not_tracked_by_the_garbage_collector() -> None:
    """If they were tracked, each full collection would stall the event loop for 30 ms at 10,000 shards."""
    state = started(created(created(THREE, "t"), "u"))
    gc.collect()  # a tuple is untracked once a collection has seen its contents
    for table in state.tables.values():
        for part in (table, table.definition, *table.definition.columns, *table.routing, *copies(state)):
            assert not gc.is_tracked(part)
        assert not gc.is_tracked(table.routing)
