"""Computes and applies the diffs between cluster states that publications send and the state log appends.

``diff(old, new)`` is small when the change is small, whatever the size of the state. It holds new or changed nodes,
definitions and individual shard routings, and the names of what was removed. ``patch(old, diff)`` rebuilds ``new``. It
rejects any state other than the diff's base, in which case the full state is sent instead.

Successive states share their unchanged parts, so those are recognized by identity without being compared.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from cratepy.model.catalog.catalog_objects import CatalogObject
from cratepy.model.catalog.cold_tier import ColdOwner, ColdRelease, FormerRepository
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.catalog.roles import Role
from cratepy.model.catalog.schema import SettingValue, TableDefinition, ViewDefinition
from cratepy.model.catalog.sequences import Counter, SequenceDefinition
from cratepy.model.cluster.publications import Publication, Subscription
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.retention_progress import DumpHold, RetentionProgress
from cratepy.model.cluster.revocations import Revocations
from cratepy.model.cluster.snapshot_policies import BackupOutcomes, SnapshotPolicy
from cratepy.model.cluster.snapshots import RunningRestore, RunningSnapshot
from cratepy.model.cluster.state import AppliedChange, ClusterState, Coordination, NodeInfo, ShardRouting, TableState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.model.cluster.undo_logs import UndoLog, UndoStep

replace = msgspec.structs.replace


class TableDiff(msgspec.Struct, frozen=True, omit_defaults=True):
    """The changes to one table: its definition if that changed, and the routing of each shard that changed."""

    definition: TableDefinition | None = None
    routing: tuple[ShardRouting, ...] = ()


class StateDiff(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The changes that turn the state ``base`` (term, version) into the next state. Absent fields are unchanged."""

    base: tuple[int, int]
    cluster_name: str
    version: int
    coordination: Coordination
    master_id: str | None = None
    next_oid: int
    data_since_ms: int | None = None
    nodes: dict[str, NodeInfo] = {}
    removed_nodes: tuple[str, ...] = ()
    new_tables: dict[str, TableState] = {}
    changed_tables: dict[str, TableDiff] = {}
    removed_tables: tuple[str, ...] = ()
    views: dict[str, ViewDefinition] = {}
    removed_views: tuple[str, ...] = ()
    schemas: tuple[str, ...] | None = None
    settings_persistent: dict[str, SettingValue] | None = None
    settings_transient: dict[str, SettingValue] | None = None
    analyzers: dict[str, AnalyzerDefinition] = {}
    removed_analyzers: tuple[str, ...] = ()
    #: The number of trailing entries of the old ``dropped`` list that are kept, and the entries appended to them.
    dropped_kept: int = 0
    dropped: tuple[str, ...] = ()
    #: The same for ``done``, the list of recently applied changes.
    done_kept: int = 0
    done: tuple[AppliedChange, ...] = ()
    full_disks: dict[str, str] | None = None
    roles: dict[str, Role] = {}
    removed_roles: tuple[str, ...] = ()
    revocations: Revocations | None = None
    repositories: dict[str, Repository] = {}
    removed_repositories: tuple[str, ...] = ()
    snapshots: dict[str, RunningSnapshot] = {}
    removed_snapshots: tuple[str, ...] = ()
    restores: dict[str, RunningRestore] = {}
    removed_restores: tuple[str, ...] = ()
    snapshot_policies: dict[str, SnapshotPolicy] = {}
    removed_snapshot_policies: tuple[str, ...] = ()
    backups: dict[str, BackupOutcomes] = {}
    removed_backups: tuple[str, ...] = ()
    retention: dict[str, RetentionProgress] = {}
    removed_retention: tuple[str, ...] = ()
    cold_releases: dict[str, ColdRelease] | None = None
    cold_owners: dict[str, ColdOwner] | None = None
    former_repositories: dict[str, FormerRepository] | None = None
    unfilled_tables: tuple[str, ...] | None = None
    databases: tuple[str, ...] | None = None
    transactional_tables: tuple[str, ...] | None = None
    dump_holds: dict[str, tuple[DumpHold, ...]] | None = None
    publications: dict[str, Publication] = {}
    removed_publications: tuple[str, ...] = ()
    subscriptions: dict[str, Subscription] = {}
    removed_subscriptions: tuple[str, ...] = ()
    objects: dict[str, CatalogObject] = {}
    removed_objects: tuple[str, ...] = ()
    sequences: dict[str, SequenceDefinition] = {}
    removed_sequences: tuple[str, ...] = ()
    counters: dict[str, Counter] = {}
    removed_counters: tuple[str, ...] = ()
    undo_logs: dict[str, UndoLog] = {}
    removed_undo_logs: tuple[str, ...] = ()
    undo_steps: dict[str, UndoStep] = {}
    removed_undo_steps: tuple[str, ...] = ()


class BaseMismatch(Exception):
    """Raised when a diff is applied to a state other than the one it was computed from."""


def diff(old: ClusterState, new: ClusterState) -> StateDiff:
    """Return the diff that turns the state ``old`` into ``new``."""
    new_tables: dict[str, TableState] = {}
    changed_tables: dict[str, TableDiff] = {}
    tables = compare_tables(old.tables, new.tables)
    for uuid in tables.changed:
        known, table = old.tables.get(uuid), new.tables[uuid]
        if known is None or len(known.routing) != len(table.routing):
            new_tables[uuid] = table
        else:
            changed_tables[uuid] = _table_diff(known, table)
    dropped_kept, done_kept = _overlap_length(old.dropped, new.dropped), _overlap_length(old.done, new.done)
    return StateDiff(
        base=(old.coordination.term, old.version),
        cluster_name=new.cluster_name,
        version=new.version,
        coordination=new.coordination,
        master_id=new.master_id,
        next_oid=new.next_oid,
        data_since_ms=new.data_since_ms,
        nodes=_changed_entries(old.nodes, new.nodes),
        removed_nodes=_removed_keys(old.nodes, new.nodes),
        new_tables=new_tables,
        changed_tables=changed_tables,
        removed_tables=tables.removed,
        views=_changed_entries(old.views, new.views),
        removed_views=_removed_keys(old.views, new.views),
        schemas=_if_changed(old.schemas, new.schemas),
        databases=_if_changed(old.databases, new.databases),
        settings_persistent=_if_changed(old.settings_persistent, new.settings_persistent),
        settings_transient=_if_changed(old.settings_transient, new.settings_transient),
        analyzers=_changed_entries(old.analyzers, new.analyzers),
        removed_analyzers=_removed_keys(old.analyzers, new.analyzers),
        dropped_kept=dropped_kept,
        dropped=new.dropped[dropped_kept:],
        done_kept=done_kept,
        done=new.done[done_kept:],
        full_disks=_if_changed(old.full_disks, new.full_disks),
        roles=_changed_entries(old.roles, new.roles),
        removed_roles=_removed_keys(old.roles, new.roles),
        revocations=_if_changed(old.revocations, new.revocations),
        repositories=_changed_entries(old.repositories, new.repositories),
        removed_repositories=_removed_keys(old.repositories, new.repositories),
        snapshots=_changed_entries(old.snapshots, new.snapshots),
        removed_snapshots=_removed_keys(old.snapshots, new.snapshots),
        restores=_changed_entries(old.restores, new.restores),
        removed_restores=_removed_keys(old.restores, new.restores),
        snapshot_policies=_changed_entries(old.snapshot_policies, new.snapshot_policies),
        removed_snapshot_policies=_removed_keys(old.snapshot_policies, new.snapshot_policies),
        backups=_changed_entries(old.backups, new.backups),
        removed_backups=_removed_keys(old.backups, new.backups),
        retention=_changed_entries(old.retention, new.retention),
        cold_releases=_if_changed(old.cold_releases, new.cold_releases),
        cold_owners=_if_changed(old.cold_owners, new.cold_owners),
        former_repositories=_if_changed(old.former_repositories, new.former_repositories),
        unfilled_tables=_if_changed(old.unfilled_tables, new.unfilled_tables),
        transactional_tables=_if_changed(old.transactional_tables, new.transactional_tables),
        dump_holds=_if_changed(old.dump_holds, new.dump_holds),
        removed_retention=_removed_keys(old.retention, new.retention),
        publications=_changed_entries(old.publications, new.publications),
        removed_publications=_removed_keys(old.publications, new.publications),
        subscriptions=_changed_entries(old.subscriptions, new.subscriptions),
        removed_subscriptions=_removed_keys(old.subscriptions, new.subscriptions),
        objects=_changed_entries(old.objects, new.objects),
        removed_objects=_removed_keys(old.objects, new.objects),
        sequences=_changed_entries(old.sequences, new.sequences),
        removed_sequences=_removed_keys(old.sequences, new.sequences),
        counters=_changed_entries(old.counters, new.counters),
        removed_counters=_removed_keys(old.counters, new.counters),
        undo_logs=_changed_entries(old.undo_logs, new.undo_logs),
        removed_undo_logs=_removed_keys(old.undo_logs, new.undo_logs),
        undo_steps=_changed_entries(old.undo_steps, new.undo_steps),
        removed_undo_steps=_removed_keys(old.undo_steps, new.undo_steps),
    )


def patch(old: ClusterState, change: StateDiff) -> ClusterState:
    """Apply a diff to a state and return the new state.

    Raise BaseMismatch if the diff was computed from another state.
    """
    base = (old.coordination.term, old.version)
    if base != change.base:
        raise BaseMismatch(f"the change is from term and version {change.base}, this state is {base}")
    return ClusterState(
        cluster_name=change.cluster_name,
        version=change.version,
        coordination=change.coordination,
        master_id=change.master_id,
        nodes=_sort_nodes(_patch_dict(old.nodes, change.nodes, change.removed_nodes)),
        tables=_patch_tables(old.tables, change),
        views=_patch_dict(old.views, change.views, change.removed_views),
        schemas=old.schemas if change.schemas is None else change.schemas,
        databases=old.databases if change.databases is None else change.databases,
        settings_persistent=(
            old.settings_persistent if change.settings_persistent is None else change.settings_persistent
        ),
        settings_transient=old.settings_transient if change.settings_transient is None else change.settings_transient,
        analyzers=_patch_dict(old.analyzers, change.analyzers, change.removed_analyzers),
        dropped=old.dropped[len(old.dropped) - change.dropped_kept :] + change.dropped,
        done=old.done[len(old.done) - change.done_kept :] + change.done,
        full_disks=old.full_disks if change.full_disks is None else change.full_disks,
        roles=_patch_dict(old.roles, change.roles, change.removed_roles),
        revocations=old.revocations if change.revocations is None else change.revocations,
        repositories=_patch_dict(old.repositories, change.repositories, change.removed_repositories),
        snapshots=_patch_dict(old.snapshots, change.snapshots, change.removed_snapshots),
        restores=_patch_dict(old.restores, change.restores, change.removed_restores),
        snapshot_policies=_patch_dict(
            old.snapshot_policies, change.snapshot_policies, change.removed_snapshot_policies
        ),
        backups=_patch_dict(old.backups, change.backups, change.removed_backups),
        cold_releases=old.cold_releases if change.cold_releases is None else change.cold_releases,
        cold_owners=old.cold_owners if change.cold_owners is None else change.cold_owners,
        former_repositories=old.former_repositories
        if change.former_repositories is None
        else change.former_repositories,
        unfilled_tables=old.unfilled_tables if change.unfilled_tables is None else change.unfilled_tables,
        transactional_tables=old.transactional_tables
        if change.transactional_tables is None
        else change.transactional_tables,
        dump_holds=old.dump_holds if change.dump_holds is None else change.dump_holds,
        retention=_patch_dict(old.retention, change.retention, change.removed_retention),
        publications=_patch_dict(old.publications, change.publications, change.removed_publications),
        subscriptions=_patch_dict(old.subscriptions, change.subscriptions, change.removed_subscriptions),
        objects=_patch_dict(old.objects, change.objects, change.removed_objects),
        sequences=_patch_dict(old.sequences, change.sequences, change.removed_sequences),
        counters=_patch_dict(old.counters, change.counters, change.removed_counters),
        undo_logs=_patch_dict(old.undo_logs, change.undo_logs, change.removed_undo_logs),
        undo_steps=_patch_dict(old.undo_steps, change.undo_steps, change.removed_undo_steps),
        next_oid=change.next_oid,
        data_since_ms=change.data_since_ms,
    )


def _overlap_length[T](old: tuple[T, ...], new: tuple[T, ...]) -> int:
    """Return the length of the suffix of ``old`` that is also a prefix of ``new``, or 0 if they do not overlap."""
    if old is new:
        return len(old)
    # Search from the end: few entries are new, and none occurs twice.
    kept = next((end for end in range(len(new), 0, -1) if new[end - 1] == old[-1]), 0) if old else 0
    return kept if old[len(old) - kept :] == new[:kept] else 0


def _table_diff(old: TableState, new: TableState) -> TableDiff:
    """Return the changed definition and shard routings between two versions of a table."""
    routing = tuple(b for a, b in zip(old.routing, new.routing, strict=True) if a is not b and a != b)
    return TableDiff(_if_changed(old.definition, new.definition), routing)


def _patch_tables(old: dict[str, TableState], change: StateDiff) -> dict[str, TableState]:
    """Return the tables with the diff applied, leaving ``old`` unmodified."""
    if not (change.new_tables or change.changed_tables or change.removed_tables):
        return old
    # Always copy: the old state stays visible on this node until the new one is committed.
    tables = dict(_patch_dict(old, change.new_tables, change.removed_tables))
    for uuid, table_diff in change.changed_tables.items():
        table = tables[uuid]
        routing = list(table.routing)
        for changed in table_diff.routing:
            routing[changed.shard] = changed
        tables[uuid] = TableState(table_diff.definition or table.definition, tuple(routing))
    return tables


def _changed_entries[T](old: Mapping[str, T], new: Mapping[str, T]) -> dict[str, T]:
    """Return the entries of ``new`` that are missing from ``old`` or have a different value there."""
    if old is new:
        return {}
    return {key: value for key, value in new.items() if old.get(key) is not value and old.get(key) != value}


def _removed_keys(old: Mapping[str, Any], new: Mapping[str, Any]) -> tuple[str, ...]:
    return () if old is new else tuple(key for key in old if key not in new)


def _sort_nodes(nodes: dict[str, NodeInfo]) -> dict[str, NodeInfo]:
    """Return the nodes ordered by id, so that every node has them in the same order as the master."""
    return {node_id: nodes[node_id] for node_id in sorted(nodes)}


def _if_changed[T](old: T, new: T) -> T | None:
    """Return ``new`` if it differs from ``old``, otherwise None."""
    return None if old is new or old == new else new


def _patch_dict[T](old: dict[str, T], changed: dict[str, T], removed: tuple[str, ...]) -> dict[str, T]:
    """Return ``old`` with entries removed and changed, without modifying it."""
    if not changed and not removed:
        return old
    new = old.copy()
    for key in removed:
        new.pop(key, None)
    new.update(changed)
    return new
