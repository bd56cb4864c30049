"""Assembles the contents of a snapshot, whose tables may be altered, renamed and dropped while it is being created.

Names, views, users and settings are those of the moment when the snapshot began. Columns are the newest, because the
files may have any of them. A table or partition that was dropped meanwhile is kept if all its shards had been uploaded.
Anything else that existed at the start and is missing at the end is a failure, and makes the snapshot PARTIAL.

The counters of sequences are read at the end, because a shard that is uploaded late has rows with later numbers.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import field

import msgspec

from cratepy.model.catalog.catalog_objects import RuleGroup, UserFunction, UserType
from cratepy.model.catalog.foreign_keys import find_foreign_key, list_enforced_keys, stop_enforcing
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.catalog.sequences import Counter, SavedSequence, SequenceDefinition, choose_farther, own_sequences
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.partitions import ident_of
from cratepy.model.cluster.references import list_all_references
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.undo_logs import doubt_open_constraints
from cratepy.shards.snapshots.omissions import list_omissions
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.layout import SnapshotContents
from cratepy.support.records import dataclass

replace = msgspec.structs.replace


@dataclass(frozen=True, slots=True)
class SnapshotHistory:
    """The changes to a running snapshot's tables that this node has seen.

    Every node keeps one, since any node may become the master.
    """

    #: The first cluster state with the snapshot that this node has applied.
    first: ClusterState
    #: The last definitions of the snapshot's tables and partitions that have been dropped, by uuid.
    dropped: dict[str, TableDefinition] = field(default_factory=dict)
    #: The farthest positions of the counters that have been dropped or set, by key.
    former_counters: dict[str, Counter] = field(default_factory=dict)
    #: The tables and partitions that are marked for transactions, or were so when they were dropped.
    marked: set[str] = field(default_factory=set)
    #: The table's oid and the name of each foreign key that has stopped being enforced, even if only for a while.
    lapsed_keys: set[tuple[int, str]] = field(default_factory=set)

    def record_lapsed_keys(self, old: ClusterState, new: ClusterState) -> None:
        """Remember the foreign keys that were dropped or made NOT ENFORCED between ``old`` and ``new``."""
        before, after = (
            {(child.oid, key.name) for child, key, _ in list_all_references(state)} for state in (old, new)
        )
        self.lapsed_keys.update(before - after)

    def record_drops(self, snapshot: RunningSnapshot, old: ClusterState, new: ClusterState) -> None:
        """Remember the definitions of the snapshot's tables that were dropped between ``old`` and ``new``."""
        if new.tables is not old.tables:
            for uuid in (old.tables.keys() - new.tables.keys()).intersection((*snapshot.relations, *snapshot.entries)):
                self.dropped[uuid] = old.tables[uuid].definition

    def record_counters(self, old: ClusterState, new: ClusterState) -> None:
        """Remember the counters that were dropped or set between ``old`` and ``new``. Saved rows have their numbers."""
        if new.counters is old.counters:
            return
        lost = {
            key
            for key, counter in old.counters.items()
            if key not in new.counters or new.counters[key].epoch != counter.epoch
        }
        for sequence in old.all_sequences() if lost else ():
            counter = self.find_counter(sequence, old)
            if sequence.key in lost and counter is not None:
                self.former_counters[sequence.key] = counter

    def find_counter(self, sequence: SequenceDefinition, state: ClusterState) -> Counter | None:
        """Return the farthest position that a sequence has had since the snapshot began, or None if it is unused."""
        present = state.counters.get(sequence.key)
        former = self.former_counters.get(sequence.key)
        if present is None or former is None:
            return present or former
        return choose_farther(present, former, sequence.options.increment)

    def find_definition(self, uuid: str, state: ClusterState) -> TableDefinition | None:
        """Return a table's newest definition, under the name that it had when the snapshot began.

        Return None if it was dropped before this node saw the snapshot.
        """
        first, table = self.first.tables.get(uuid), state.tables.get(uuid)
        newest = self.dropped.get(uuid) if table is None else table.definition
        if first is None and newest is not None and newest.partition is not None:
            # A transaction has written this partition since the snapshot began.
            parent = self.first.tables.get(newest.partition.table_uuid)
            return None if parent is None else replace(newest, name=parent.definition.name).make_standalone()
        if first is None or newest is None:
            return None
        if newest.name is not first.definition.name:
            newest = replace(newest, name=first.definition.name)
        # The saved rows may have duplicates that were deleted before a unique index was added.
        held = {index.constraint_id for index in first.definition.unique_indexes if first.definition.is_verified(index)}
        for index in newest.unique_indexes:
            if index.constraint_id and index.constraint_id not in held:
                newest = newest.without_constraint(index.constraint_id)
        doubted = {index.number for index in first.definition.unique_indexes if index.may_have_duplicates}
        saved = newest.mark_duplicates(doubted, are_possible=True).make_standalone()
        steps = (*self.first.undo_steps.values(), *state.undo_steps.values())
        return doubt_open_constraints(self._limit_constraints(saved, first.definition), steps)

    def _limit_constraints(self, saved: TableDefinition, first: TableDefinition) -> TableDefinition:
        """Return a definition whose foreign keys and checks promise only what held during the whole snapshot."""

        def limit(key: ForeignKey) -> ForeignKey:
            old = find_foreign_key(first, key.name)
            if old is None or not old.is_enforced or (first.oid, key.name) in self.lapsed_keys:
                return stop_enforcing(key)
            return replace(key, target=old.target, is_validated=old.is_validated)  # The parent is saved by that name.

        doubted = {check.name for check in first.checks if not check.is_validated}
        checks = (replace(check, is_validated=False) if check.name in doubted else check for check in saved.checks)
        return replace(saved.change_foreign_keys(limit), checks=tuple(checks))

    def describe(self, uuid: str) -> str:
        """Return the label of a table or partition for the list of failures."""
        table = self.first.tables.get(uuid)
        if table is None:
            return f"[{uuid}]"
        ident = ident_of(table.definition)
        return f"[{table.definition.name}]" + ("" if ident is None else f"[partition {ident}]")


def gather_contents(
    snapshot: RunningSnapshot, history: SnapshotHistory, state: ClusterState, manifests: Sequence[Manifest]
) -> tuple[SnapshotContents, list[str]]:
    """Return the contents of a snapshot whose shards are uploaded, and a message for each lost table or column.

    A table is lost if it was dropped before all its shards were uploaded. A snapshot with global state also gets the
    schemas, views, roles, analyzers, types, functions, rules and persistent settings.
    """
    sent = {(manifest.table_uuid, manifest.shard) for manifest in manifests}
    kept: dict[str, TableDefinition] = {}
    failures: list[str] = []
    # A master of release 0.1.0 records no columns.
    first_columns = snapshot.columns or {
        uuid: {column.oid: column.name for column in history.first.tables[uuid].definition.columns}
        for uuid in history.first.tables.keys() & snapshot.relations
    }
    for uuid in dict.fromkeys((*snapshot.relations, *snapshot.entries)):
        definition = history.find_definition(uuid, state)
        if definition is None or (uuid not in state.tables and not _is_complete(definition, sent)):
            failures.append(f"{history.describe(uuid)}: dropped before the snapshot had its rows")
            continue
        kept[uuid] = definition
        # A rollup replaces a column of its own when the type widens, but has its values in hidden ones, which all stay.
        if uuid not in first_columns or definition.rollup is not None:
            continue
        oids = {column.oid for column in definition.columns}
        failures += [
            f"{history.describe(uuid)}: column {name} was dropped while the snapshot was made"
            for oid, name in first_columns[uuid].items()
            if oid not in oids
        ]
    parents = (table for table in kept.values() if table.partition is None)
    whole = {table.name for table in parents if not table.partitioned_by or table.uuid in snapshot.whole_tables}
    for uuid, table in kept.items():
        if any(key.target not in whole for key in list_enforced_keys(table)):
            kept[uuid] = table.change_foreign_keys(lambda key: key if key.target in whole else stop_enforcing(key))
    owners = {table.materialized.owner for table in kept.values() if table.materialized is not None}
    owners.update(view.owner for view in history.first.views.values() if snapshot.has_global_state)
    groups = history.first.objects_of_kind(RuleGroup) if snapshot.has_global_state else []
    owners.update(group.owner for group in groups)
    with_columns = [table for table in kept.values() if table.columns]
    roles = {**state.roles, **history.first.roles}
    contents = SnapshotContents(
        tables=tuple(kept.values()),
        shards=tuple(manifest for manifest in manifests if manifest.table_uuid in kept),
        owner_ids={name: roles[name].id for name in sorted(owners) if name in roles},
        sequences=_gather_sequences(snapshot, history, state, with_columns),
        counters=_gather_counters(history, state, with_columns),
    )
    if not snapshot.has_global_state:
        return contents, failures
    # A column that was added meanwhile may need a new type or function.
    first = replace(history.first, objects={**state.objects, **history.first.objects})
    contents = replace(
        contents,
        views=tuple(view for view in first.views.values() if not is_temporary(view.name.schema)),
        roles=tuple(first.roles.values()),
        analyzers=tuple(first.analyzers.values()),
        objects=(*first.objects_of_kind(UserType), *first.objects_of_kind(UserFunction)),
        rule_groups=tuple(groups),
        settings=first.settings_persistent,
        schemas=tuple(schema for schema in first.schemas if not is_temporary(schema)),
        omissions=tuple(list_omissions(first)),
    )
    return contents, failures


def _gather_sequences(
    snapshot: RunningSnapshot, history: SnapshotHistory, state: ClusterState, tables: Collection[TableDefinition]
) -> tuple[SavedSequence, ...]:
    """Return all sequences of CREATE SEQUENCE, or without the global state those that the tables' defaults use."""
    defaults = {column.default_sql for table in tables for column in table.columns}
    saved: dict[RelationName, SavedSequence] = {}
    for sequence in {**history.first.sequences, **state.sequences}.values():
        if is_temporary(sequence.name.schema) or not (snapshot.has_global_state or sequence.default_sql in defaults):
            continue
        counter = history.find_counter(sequence, state)
        earlier = saved.get(sequence.name)  # The sequence may have been dropped and created again.
        if earlier is not None and earlier.counter is not None and earlier.is_continued_by(sequence):
            unused = Counter(sequence.options.start, is_taken=False)
            counter = choose_farther(counter or unused, earlier.counter, sequence.options.increment)
        saved[sequence.name] = SavedSequence(sequence.name, sequence.options, counter)
    return tuple(saved.values())


def _gather_counters(
    history: SnapshotHistory, state: ClusterState, tables: Collection[TableDefinition]
) -> dict[str, dict[int, Counter]]:
    """Return the counters of the serial and identity columns that have been used, by table uuid and column oid."""
    counters: dict[str, dict[int, Counter]] = {}
    for table in tables:
        for sequence in own_sequences([table]):
            assert sequence.owner is not None
            _, column_oid = sequence.owner
            counter = history.find_counter(sequence, state)
            if counter is not None:
                counters.setdefault(table.uuid, {})[column_oid] = counter
    return counters


def _is_complete(definition: TableDefinition, sent: set[tuple[str, int]]) -> bool:
    """Return True if every shard of the table is in ``sent``. A partitioned table has none of its own."""
    shards = 0 if definition.partitioned_by else definition.shards
    return all((definition.uuid, shard) in sent for shard in range(shards))
