"""Tests that RESTORE SNAPSHOT adds all its tables or none, and drops them together if one shard fails."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.metadata.restores import find_unassigned_shard, restore_outcome
from cratepy.errors import (
    CrateError,
    PartitionAlreadyExists,
    RelationAlreadyExists,
    RepositoryAlreadyExists,
    RepositoryInUse,
    RepositoryUnknown,
    RestoreIncompatible,
    SnapshotAlreadyExists,
    VersionConflict,
)
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, Partition, RestoreSource, TableDefinition
from cratepy.model.cluster.commands import (
    AbortSnapshot,
    BeginRestore,
    BeginSnapshot,
    DiskFilled,
    DropRepository,
    DropTable,
    EndRestore,
    EndSnapshot,
    PutRepository,
    RestoredTable,
    ShardFailed,
)
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.snapshots import RunningRestore, RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.types.data_types import INTEGER, TEXT
from tests.cluster.states import created, definition, next_version, node, started, with_nodes
from tests.named_limits import limits

replace = msgspec.structs.replace
REPOSITORY = Repository(name="r", type="fs", settings={"location": "r"})


@pytest.fixture
def state() -> ClusterState:
    """Two nodes, a table and a repository."""
    state = started(created(with_nodes(ClusterState(), node("a"), node("b")), "old"))
    return next_version(apply(state, PutRepository(repository=REPOSITORY)))


def _restored(name: str, *, uuid: str = "", shards: int = 2) -> RestoredTable:
    made = replace(definition(name, shards=shards, uuid=uuid or f"new-{name}"), restored_from=RestoreSource("1", "x"))
    return RestoredTable(definition=made, primary_terms=(7,) * shards)


def _command(*tables: RestoredTable) -> BeginRestore:
    entries = tuple(table.definition.uuid for table in tables if not table.definition.partitioned_by)
    restore = RunningRestore(
        id="1", repository="r", snapshot="s", snapshot_key="k", started_ms=0, entries=entries, relations=(), names=()
    )
    return BeginRestore(restore=restore, tables=tables)


def _begun(state: ClusterState, *tables: RestoredTable) -> ClusterState:
    return next_version(apply(state, _command(*tables)))


def test_restored_primaries_get_a_higher_term_than_their_rows(state: ClusterState) -> None:
    begun = _begun(state, _restored("one"), _restored("two"))
    assert {routing.primary_term for routing in begun.tables["new-one"].routing} == {8}
    assert restore_outcome(begun, begun.restores["1"]) is None
    assert apply(begun, EndRestore(id="1")) is begun  # too early
    done = apply(started(begun), EndRestore(id="1"))
    assert done.restores["1"].state == "SUCCESS"
    assert [done.tables[uuid].definition.restored_from for uuid in ("new-one", "new-two")] == [None, None]


def test_one_name_conflict_rejects_the_whole_restore(state: ClusterState) -> None:
    for second in ("old", "one"):
        with pytest.raises(RelationAlreadyExists):
            apply(state, _command(_restored("one"), _restored(second, uuid="other")))


def test_a_shard_that_cannot_be_restored_drops_all_tables_of_the_restore(state: ClusterState) -> None:
    begun = _begun(state, _restored("one"), _restored("two"))
    for _ in range(limits.ALLOCATION_RETRIES_MAX):
        assert restore_outcome(begun, begun.restores["1"]) is None
        routing = begun.tables["new-two"].routing[1]
        failed = ShardFailed(
            table_uuid="new-two",
            shard=1,
            allocation_id=routing.copies[0].allocation_id,
            primary_term=routing.primary_term,
            reason="damaged",
        )
        begun = next_version(apply(begun, failed))
    outcome = restore_outcome(begun, begun.restores["1"])
    assert outcome == "[doc.two][1]: damaged"
    ended = apply(begun, EndRestore(id="1", reason=outcome))
    assert ended.tables.keys() == state.tables.keys()
    assert set(ended.dropped) == {"new-one", "new-two"}
    assert (ended.restores["1"].state, ended.restores["1"].reason) == ("FAILURE", outcome)


def test_dropping_its_tables_ends_a_restore(state: ClusterState) -> None:
    begun = _begun(state, _restored("one"))
    dropped = apply(begun, DropTable(name=RelationName("doc", "one")))
    assert restore_outcome(dropped, dropped.restores["1"]) == "its tables were dropped"


def test_a_restored_table_is_allocated_once_a_disk_has_space(state: ClusterState) -> None:
    full = apply(apply(state, DiskFilled("a", "high")), DiskFilled("b", "flood_stage"))
    begun = _begun(full, _restored("one"))
    assert find_unassigned_shard(begun, begun.restores["1"]) == "[doc.one][0]"
    free = apply(begun, DiskFilled("b", ""))
    assert find_unassigned_shard(free, free.restores["1"]) is None
    assert {routing.copies[0].node_id for routing in free.tables["new-one"].routing} == {"b"}


# --- partitions ------------------------------------------------------------------------------------------------------


def _parted(name: str, uuid: str, *columns: ColumnDefinition) -> TableDefinition:
    return TableDefinition(
        name=RelationName("doc", name), uuid=uuid, oid=0, columns=columns, partitioned_by=("day",), next_column_oid=9
    )


def _part(value: str, uuid: str) -> RestoredTable:
    made = TableDefinition(
        name=RelationName("doc", "p"),
        uuid=uuid,
        oid=0,
        columns=(),
        shards=1,
        partition=Partition("new-p", (value,)),
        restored_from=RestoreSource("1", "x"),
    )
    return RestoredTable(definition=made, primary_terms=(1,))


DAY = ColumnDefinition(oid=1, name="day", type=INTEGER)


def test_partitions_are_added_to_an_existing_table_with_the_same_columns(state: ClusterState) -> None:
    parent = RestoredTable(definition=_parted("p", "new-p", DAY), may_join=True)
    first = _begun(state, parent, _part("1", "part-1"))
    first = next_version(apply(started(first), EndRestore(id="1")))
    again = replace(first, restores={})
    joined = apply(again, _command(parent, _part("2", "part-2")))
    assert joined.tables["part-2"].definition.partition == Partition("new-p", ("2",))
    with pytest.raises(PartitionAlreadyExists):
        apply(again, _command(parent, _part("1", "part-3")))
    for column in (
        ColumnDefinition(oid=1, name="day", type=TEXT),
        ColumnDefinition(oid=1, name="other", type=INTEGER),
        ColumnDefinition(oid=2, name="day", type=INTEGER),
    ):
        other = RestoredTable(definition=_parted("p", "new-p", column), may_join=True)
        with pytest.raises(RestoreIncompatible):
            apply(again, _command(other, _part("2", "part-2")))
    with pytest.raises(RelationAlreadyExists):
        apply(again, _command(RestoredTable(definition=_parted("p", "new-p", DAY)), _part("2", "part-2")))


# --- repositories and snapshots --------------------------------------------------------------------------------------


def _snapshot(id: str, name: str = "s") -> RunningSnapshot:
    return RunningSnapshot(
        id=id, name=name, repository="r", started_ms=0, entries=(), relations=(), has_global_state=False
    )


def _refused(
    state: ClusterState, command: BeginSnapshot | DropRepository | PutRepository, error: type[CrateError]
) -> None:
    with pytest.raises(error):
        apply(state, command)


def test_a_repository_cannot_be_changed_while_it_is_in_use(state: ClusterState) -> None:
    changed = replace(REPOSITORY, settings={"location": "x"})
    _refused(state, PutRepository(repository=REPOSITORY), RepositoryAlreadyExists)
    _refused(state, PutRepository(repository=REPOSITORY, replaced=changed), VersionConflict)
    running = apply(state, BeginSnapshot(_snapshot("1")))
    _refused(running, PutRepository(repository=changed, replaced=REPOSITORY), RepositoryInUse)
    _refused(running, DropRepository("r"), RepositoryInUse)
    _refused(running, BeginSnapshot(_snapshot("2")), SnapshotAlreadyExists)
    ended = apply(running, EndSnapshot(id="1", state="SUCCESS", ended_ms=1))
    assert apply(ended, PutRepository(repository=changed, replaced=REPOSITORY)).repositories == {"r": changed}
    gone = apply(ended, DropRepository("r"))
    _refused(gone, DropRepository("r"), RepositoryUnknown)
    _refused(gone, BeginSnapshot(_snapshot("2")), RepositoryUnknown)


def test_the_state_keeps_a_few_finished_snapshots_and_no_aborted_ones(state: ClusterState) -> None:
    for number in range(limits.SNAPSHOTS_REMEMBERED + 5):
        state = apply(state, BeginSnapshot(_snapshot(str(number))))
        state = apply(state, EndSnapshot(id=str(number), state="FAILED", ended_ms=1, reason="x"))
    assert list(state.snapshots) == [str(number) for number in range(5, limits.SNAPSHOTS_REMEMBERED + 5)]
    stopped = apply(apply(state, BeginSnapshot(_snapshot("last"))), AbortSnapshot("last"))
    assert stopped.snapshots["last"].state == "ABORTED"
    ended = apply(stopped, EndSnapshot(id="last", state="ABORTED", ended_ms=1))
    assert ended.snapshots == state.snapshots
