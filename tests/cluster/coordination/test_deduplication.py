"""Tests that a resubmitted change is applied once by any master, and that a forgotten change is reported as unknown."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.cluster.coordination.deduplication import ChangeDeduplicator
from cratepy.cluster.coordination.messages import Change
from cratepy.cluster.metadata.commands import apply
from cratepy.errors import PublicationTimeout, RelationUnknown
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import Command, CreateTable, DropTable, RenameTable
from cratepy.model.cluster.state import ClusterState
from tests.cluster.states import THREE, created, definition
from tests.named_limits import limits

T = RelationName("doc", "t")


def published(state: ClusterState, *changes: Change, master: ChangeDeduplicator | None = None) -> ClusterState:
    """Return the next version of the state, with these changes applied."""
    master = ChangeDeduplicator() if master is None else master
    master.begin(state)
    new = state
    for change in changes:
        new = master.apply_once(new, change, apply)
    return msgspec.structs.replace(master.record_applied(new), version=state.version + 1)


def repeated(change: Change) -> Change:
    return msgspec.structs.replace(change, is_repeated=True)


@pytest.mark.parametrize("command", [RenameTable(name=T, new_name="u"), DropTable(name=T)])
def test_another_master_does_not_apply_a_change_again(command: Command) -> None:
    before = created(THREE)
    change = Change(command, "id-1", since=before.version)
    after = published(before, change)
    # A table with the old name may exist again by now.
    later = published(after, Change(CreateTable(definition=definition(uuid="uuid-new")), "id-2", since=after.version))
    asked_again = published(later, repeated(change))
    assert asked_again.tables == later.tables
    assert [done.id for done in asked_again.done if done.id] == ["id-1", "id-2"]


def test_a_change_submitted_twice_in_one_publication_is_applied_once() -> None:
    change = Change(RenameTable(name=T, new_name="u"), "id-1", since=THREE.version)
    assert published(created(THREE), change, repeated(change)).table(RelationName("doc", "u")) is not None


def test_a_resubmitted_change_that_was_never_applied_gets_a_final_outcome() -> None:
    """The original request may still be in flight, and must get the same outcome."""
    before = created(THREE)
    change = Change(RenameTable(name=RelationName("doc", "v"), new_name="w"), "id-1", since=before.version)
    master = ChangeDeduplicator()
    with pytest.raises(RelationUnknown):
        published(before, repeated(change), master=master)
    with_v = created(before, "v")
    with pytest.raises(RelationUnknown):
        published(with_v, change, master=master)
    assert (
        published(with_v, repeated(Change(change.command, "id-2", since=with_v.version))).table(change.command.name)
        is None
    )


def test_the_outcome_of_a_forgotten_change_is_unknown() -> None:
    state = created(THREE)
    since = state.version
    for number in range(limits.DONE_CHANGES_MAX + 2):
        new = f"t{number}"
        (table,) = state.tables.values()
        state = published(
            state, Change(RenameTable(name=table.definition.name, new_name=new), new, since=state.version)
        )
    assert len(state.done) == limits.DONE_CHANGES_MAX
    late = repeated(Change(DropTable(name=T, if_exists=True), "late", since=since))
    with pytest.raises(PublicationTimeout, match="DropTable may or may not have taken effect"):
        published(state, late)
    assert published(state, msgspec.structs.replace(late, since=state.version)).tables
