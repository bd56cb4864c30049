"""Applies commands about repositories and running snapshots to the cluster state.

The functions return the next state or raise a CrateError with CrateDB's message. They never access a repository; the
node that submits the command has already done that.
"""

from __future__ import annotations

from typing import Final, assert_never

import msgspec

from cratepy.cluster.metadata.cold_releases import detach_deletions
from cratepy.errors import (
    RepositoryAlreadyExists,
    RepositoryFailed,
    RepositoryInUse,
    RepositoryUnknown,
    SnapshotAlreadyExists,
    VersionConflict,
)
from cratepy.model.cluster.commands import (
    AbortSnapshot,
    BeginSnapshot,
    DropRepository,
    EndSnapshot,
    PutRepository,
    ReportRepositoryWait,
)
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.snapshots import RunningRestore, RunningSnapshot
from cratepy.model.cluster.state import ClusterState

#: Snapshots and restores that have ended and that the cluster state keeps for waiting clients.
SNAPSHOTS_REMEMBERED: Final = 10

replace = msgspec.structs.replace


def change_snapshots(
    state: ClusterState,
    command: PutRepository | DropRepository | BeginSnapshot | AbortSnapshot | EndSnapshot | ReportRepositoryWait,
) -> ClusterState:
    """Apply a command about a repository or a snapshot, and return the new state."""
    match command:
        case PutRepository():
            return _put_repository(state, command)
        case DropRepository(name):
            dropped = get_repository(state, name)
            _check_unused(state, name)
            check_no_cold_partitions(state, name, "dropped")
            kept = {key: repository for key, repository in state.repositories.items() if key != name}
            return replace(detach_deletions(state, dropped), repositories=kept)
        case BeginSnapshot(snapshot, whole_tables):
            return _begin_snapshot(state, snapshot, whole_tables)
        case AbortSnapshot(snapshot_id):
            running = state.snapshots.get(snapshot_id)
            if running is None or running.state != "IN_PROGRESS":
                return state
            return replace(
                state, snapshots={**state.snapshots, snapshot_id: replace(running, state="ABORTED", reason="")}
            )
        case EndSnapshot():
            return _end_snapshot(state, command)
        case ReportRepositoryWait(operation_id, reason):
            return _report_wait(state, operation_id, reason)
        case _:
            assert_never(command)


def get_repository(state: ClusterState, name: str) -> Repository:
    """Return the repository with this name. Raise RepositoryUnknown if there is none."""
    repository = state.repositories.get(name)
    if repository is None:
        raise RepositoryUnknown(f"[{name}] missing")
    return repository


def _put_repository(state: ClusterState, command: PutRepository) -> ClusterState:
    """Add or replace a repository. Raise VersionConflict if the one to replace was changed concurrently."""
    new, expected = command.repository, command.replaced
    name = new.name
    if expected is None:
        if name in state.repositories:
            raise RepositoryAlreadyExists(f"Repository '{name}' already exists")
        return replace(state, repositories={**state.repositories, name: new})
    old = get_repository(state, name)
    # A repository or a command of an earlier version has no identity, and takes that of the other.
    identity = old.identity or expected.identity
    old = replace(old, identity=identity)
    if old != replace(expected, identity=expected.identity or identity):
        raise VersionConflict(f"Repository '{name}' was changed by another statement at the same time")
    if not new.identity and new.location == old.location:
        new = replace(new, identity=identity)
    if new != old:
        _check_unused(state, name)
    is_elsewhere = new.identity != old.identity
    if new.is_read_only or is_elsewhere or new.location != old.location:
        check_no_cold_partitions(state, name, "given another location or made read-only")
    if new.is_read_only or is_elsewhere or (not identity and new.location != old.location):
        state = detach_deletions(state, old)
    return replace(state, repositories={**state.repositories, name: new})


def _check_unused(state: ClusterState, name: str) -> None:
    """Raise RepositoryInUse if a running snapshot or restore uses the repository."""
    used = [
        f"{what} [{running}]"
        for what, repository, running, is_running in (
            *(("snapshot", s.repository, s.name, s.is_running) for s in state.snapshots.values()),
            *(("restore of snapshot", r.repository, r.snapshot, r.is_running) for r in state.restores.values()),
        )
        if repository == name and is_running
    ]
    if used:
        raise RepositoryInUse(
            f"trying to modify or unregister repository [{name}] that is currently used ({', '.join(used)})"
        )


def check_no_cold_partitions(state: ClusterState, name: str, change: str) -> None:
    """Raise RepositoryInUse if the repository has the rows of a partition, or is receiving them."""
    tiers = (table.definition.cold for table in state.tables.values())
    if count := sum(cold is not None and cold.repository == name for cold in tiers):
        raise RepositoryInUse(
            f"Repository [{name}] cannot be {change} while it has {count} cold partitions. Drop them, or bring them "
            "back with MOVE TO LOCAL; see sys.partition_tiers"
        )


def _begin_snapshot(state: ClusterState, snapshot: RunningSnapshot, whole_tables: tuple[str, ...]) -> ClusterState:
    """Return the state with a running snapshot added, unless its id is already known."""
    if snapshot.id in state.snapshots:
        return state
    if get_repository(state, snapshot.repository).is_read_only:
        raise RepositoryFailed(f"[{snapshot.repository}] cannot create snapshot in a readonly repository")
    if running_snapshot(state, snapshot.repository, snapshot.name) is not None:
        raise SnapshotAlreadyExists(
            f"[{snapshot.repository}:{snapshot.name}] Invalid snapshot name [{snapshot.name}], "
            "snapshot with the same name is "
            "already in-progress"
        )
    return replace(state, snapshots={**state.snapshots, snapshot.id: _resolve_tables(state, snapshot, whole_tables)})


def _resolve_tables(state: ClusterState, snapshot: RunningSnapshot, whole_tables: tuple[str, ...]) -> RunningSnapshot:
    """Return the snapshot with its tables and partitions listed as the master's state has them.

    The state of the statement's node may be older. All current partitions of ``whole_tables`` are included, and all
    permanent tables if the snapshot has the global state.
    """
    if snapshot.has_global_state:
        relations = tuple(uuid for uuid, table in state.tables.items() if table.definition.is_permanent)
        whole_tables, entries = relations, []
    else:
        relations = tuple(map(state.current_uuid, snapshot.relations))
        entries = [state.current_uuid(uuid) for uuid in snapshot.entries]
    entries += [entry for uuid in whole_tables for entry in tables_with_shards(state, state.current_uuid(uuid))]
    columns = {
        uuid: {column.oid: column.name for column in state.tables[uuid].definition.columns}
        for uuid in relations
        if uuid in state.tables
    }
    whole = (table.definition for table in map(state.current, whole_tables) if table is not None)
    return replace(
        snapshot,
        entries=tuple(dict.fromkeys(entries)),
        relations=relations,
        columns=columns,
        whole_tables=tuple(table.uuid for table in whole if table.partitioned_by),
    )


def include_marked_partitions(state: ClusterState) -> ClusterState:
    """Add the new partitions that transactions write to the running snapshots, which may get the rest of a commit."""
    marked, changed = set(state.transactional_tables), {}
    for snapshot in state.snapshots.values():
        missing = marked.difference(snapshot.entries) if snapshot.state == "IN_PROGRESS" else ()
        partitions = (entry for uuid in snapshot.whole_tables for entry in tables_with_shards(state, uuid))
        if added := tuple(entry for entry in partitions if entry in missing):
            changed[snapshot.id] = replace(snapshot, entries=snapshot.entries + added)
    return replace(state, snapshots={**state.snapshots, **changed}) if changed else state


def running_snapshot(state: ClusterState, repository: str, name: str) -> RunningSnapshot | None:
    """Return the running snapshot with this name in the repository, or None."""
    for snapshot in state.snapshots.values():
        if (snapshot.repository, snapshot.name) == (repository, name) and snapshot.is_running:
            return snapshot
    return None


def _end_snapshot(state: ClusterState, command: EndSnapshot) -> ClusterState:
    """Return the state with the snapshot's outcome recorded, or without the snapshot if it was aborted."""
    snapshot = state.snapshots.get(command.id)
    if snapshot is None:
        return state
    others = {key: known for key, known in state.snapshots.items() if key != command.id}
    if command.state == "ABORTED":
        return replace(state, snapshots=others)
    ended = replace(
        snapshot, state=command.state, ended_ms=command.ended_ms, reason=command.reason, columns={}, whole_tables=()
    )
    return replace(state, snapshots=trim_finished({**others, command.id: ended}))


def _report_wait(state: ClusterState, operation_id: str, reason: str) -> ClusterState:
    """Return the state with the reason why a snapshot or restore waits, unless that has ended."""
    snapshot, restore = state.snapshots.get(operation_id), state.restores.get(operation_id)
    if snapshot is not None and snapshot.state == "IN_PROGRESS":
        return replace(state, snapshots={**state.snapshots, operation_id: replace(snapshot, reason=reason)})
    if restore is not None and restore.is_running:
        return replace(state, restores={**state.restores, operation_id: replace(restore, reason=reason)})
    return state


def trim_finished[SnapshotOperation: (RunningSnapshot, RunningRestore)](
    operations: dict[str, SnapshotOperation],
) -> dict[str, SnapshotOperation]:
    """Return the running snapshots or restores and the most recent finished ones, dropping the rest."""
    ended = [key for key, operation in operations.items() if not operation.is_running]
    forgotten = set(ended[:-SNAPSHOTS_REMEMBERED])
    return {key: operation for key, operation in operations.items() if key not in forgotten}
