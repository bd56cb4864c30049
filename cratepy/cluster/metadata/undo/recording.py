"""Derives the step of an undo log from the cluster states before and after a command.

Whatever differs, and is not known here to be restorable, counts as destroyed.

A step lists *inverses*, which take the command back, and *subjects*, each of which is an object or one of its columns:

    CREATE TABLE t          the inverse drops t; t is *created*, and *guarded* against the writes of other sessions
    ALTER … ADD COLUMN c    the inverse has the former definition; c is created and guarded
    DROP TABLE t            there is no inverse; t is *destroyed*

A subject is written ``(oid of the object, oid of the column or WHOLE)``. To be *destroyed* is to be changed in a way
that a ROLLBACK cannot take back. ``UNKNOWN_SUBJECT`` is the subject of such a change to something without an oid.

A *reader* is a view or a materialized view, and its *sources* are the names that it reads. A *rewrite* copies all rows
of a table to a new definition, and a *resize* copies them to another number of shards.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cratepy.cluster.metadata.undo import definitions
from cratepy.model.catalog.catalog_objects import UserFunction, UserType, user_types_in
from cratepy.model.catalog.materialized_views import ViewSource
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rewrites import apply_rewrite
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import ClusterState, relation_oid
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.model.cluster.undo_logs import (
    UNKNOWN_SUBJECT,
    WHOLE,
    ChangedObject,
    ChangedPrivileges,
    ChangedSchema,
    ChangedSequence,
    ChangedView,
    CreatedTable,
    Inverse,
    RenamedRelation,
    RenamedType,
    Subject,
    UndoStep,
)
from cratepy.model.cluster.view_dependencies import list_materialized_views
from cratepy.types.registry import type_oid

#: The fields of the state that are compared here, and the bookkeeping that follows from them.
_KNOWN_FIELDS: Final = frozenset(
    {"tables", "views", "sequences", "objects", "schemas", "roles", "counters"}
    | {"next_oid", "dropped", "unfilled_tables", "revocations", "cold_releases", "undo_logs", "undo_steps"}
)


def derive_step(before: ClusterState, after: ClusterState, command: Command, blank: UndoStep) -> UndoStep | None:
    """Return ``blank`` with the effect of a command, or None if there is nothing to undo or to report."""
    effect = _Effect(before, after)
    match command:
        case commands.RenameTable(name=name):
            # The inverse command takes the privileges, foreign keys and materialized views along, as this one has.
            new_name = RelationName(name.schema, command.new_name)
            if new_name != name and (oid := relation_oid(before, name)) is not None:
                effect.inverses.append(
                    RenamedRelation(oid=oid, before=name, after=new_name, keeps_key_name=command.keeps_key_name)
                )
                effect.name_relation(effect.renamed, oid, new_name)
        case commands.RenameType(name=name) if after is not before:
            effect.inverses.append(
                RenamedType(oid=command.oid, before=name, after=replace(name, name=command.new_name))
            )
        case commands.RecordIntent():
            # This changes no state. The transaction announces that it will commit some of its rows early, or drop a
            # key. A step for early rows is dated back to the last savepoint before they were written.
            effect.destroyed += command.committed
            effect.guarded += command.guarded
            blank = replace(blank, statement=command.savepoint) if command.committed else blank
        case commands.BeginRewrite():
            effect.compare_rewrite(command)
            blank = replace(blank, mirror_uuid=command.mirror_uuid)
        case commands.BeginResize() if after is not before:
            effect.destroy_table(before.tables[before.current_uuid(command.table_uuid)].definition, before)
        case commands.SetCounter(key=key):
            # The key is the oid of a sequence, or "<table oid>.<column oid>" for a sequence that a column owns.
            owner, _, column = key.partition(".")
            effect.destroyed.append((int(owner), int(column or WHOLE)))
        case _:
            effect.compare_states()
    if not (effect.inverses or effect.destroyed or effect.guarded):
        return None
    return replace(
        blank,
        inverses=tuple(effect.inverses),
        created=tuple(effect.created),
        renamed=tuple(effect.renamed),
        destroyed=tuple(dict.fromkeys(effect.destroyed)),
        guarded=tuple(dict.fromkeys(effect.guarded)),
        earlier_readers=tuple(sorted(effect.earlier_readers)),
        next_oid=after.next_oid,
    )


def pair_tables(
    before: ClusterState, after: ClusterState
) -> Iterator[tuple[TableDefinition | None, TableDefinition | None]]:
    """Yield both versions of each table or partition whose definition differs. None stands for a missing one."""
    changes = compare_tables(before.tables, after.tables)
    gone = (before.tables[uuid].definition for uuid in (*changes.changed, *changes.removed) if uuid in before.tables)
    old = {table.oid: table for table in gone if not table.is_hidden}
    for new in (after.tables[uuid].definition for uuid in changes.changed):
        if not new.is_hidden and (former := old.pop(new.oid, None)) != new:
            yield former, new
    yield from ((former, None) for former in old.values())


def list_readers(state: ClusterState) -> Iterator[tuple[int, RelationName, tuple[ViewSource, ...]]]:
    """Yield the oid, the name and the sources of each view and materialized view."""
    yield from ((view.oid, view.name, view.sources) for view in state.views.values())
    yield from ((table.oid, table.name, view.sources) for table, view in list_materialized_views(state))


def _pair_entries[T](old: Mapping[str, T], new: Mapping[str, T]) -> Iterator[tuple[T | None, T | None]]:
    """Yield both versions of each entry that differs. None stands for a missing one."""
    for key in () if old is new else dict.fromkeys((*old, *new)):
        if old.get(key) is not new.get(key) and old.get(key) != new.get(key):
            yield old.get(key), new.get(key)


class _Effect:
    """Collects the fields of one :class:`UndoStep`. The inverses are in the order in which they are to be applied."""

    def __init__(self, before: ClusterState, after: ClusterState) -> None:
        self._before = before
        self._after = after
        self.inverses: list[Inverse] = []
        self.created: list[Subject] = []
        self.renamed: list[Subject] = []
        self.destroyed: list[Subject] = []
        self.guarded: list[Subject] = []
        self.earlier_readers: set[int] = set()

    def compare_states(self) -> None:
        """Record all differences between the two states."""
        before, after = self._before, self._after
        if not definitions.list_differences(before, after) <= _KNOWN_FIELDS:
            self.destroyed.append(UNKNOWN_SUBJECT)
        for name in sorted(set(before.schemas) ^ set(after.schemas)):
            was_in_use = bool(before.list_relation_names(name))
            self.inverses.append(ChangedSchema(name=name, is_created=name in after.schemas, was_in_use=was_in_use))
        self._compare_objects()
        for old, new in _pair_entries(before.sequences, after.sequences):
            counter = None if old is None else before.counters.get(old.key)
            self.inverses.append(ChangedSequence(before=old, after=new, counter=counter))
            if old is None and new is not None:
                self.created.append((new.oid, WHOLE))
        # A foreign key can come back only after the unique key that it refers to, so the tables that have lost foreign
        # keys come last.
        for former, table in sorted(pair_tables(before, after), key=lambda pair: _has_lost_keys(*pair)):
            self._compare_tables(former, table)
        for former_view, view in _pair_entries(before.views, after.views):
            self.inverses.append(ChangedView(before=former_view, after=view))
            if former_view is None and view is not None:
                self.name_relation(self.created, view.oid, view.name)
        self._compare_roles()

    def _compare_objects(self) -> None:
        """Record the changes of catalog objects. Only those of types and functions can be undone."""
        for old, new in _pair_entries(self._before.objects, self._after.objects):
            if isinstance(old, UserType) and new is not None:  # Rows may have the new label of an enum by now.
                self.destroyed.append((type_oid(old.type), WHOLE))
            elif isinstance(old or new, UserType | UserFunction):
                self.inverses.append(ChangedObject(before=old, after=new))
                if isinstance(new, UserType):
                    self.created.append((type_oid(new.type), WHOLE))
            else:
                self.destroyed.append(UNKNOWN_SUBJECT)

    def _compare_roles(self) -> None:
        """Record the changes of roles. Only those of their privileges can be undone."""
        for old, new in _pair_entries(self._before.roles, self._after.roles):
            if old is None or new is None or definitions.list_differences(old, new) != {"privileges"}:
                self.destroyed.append(UNKNOWN_SUBJECT)
                continue
            added = tuple(privilege for privilege in new.privileges if privilege not in old.privileges)
            removed = tuple(privilege for privilege in old.privileges if privilege not in new.privileges)
            self.inverses.append(ChangedPrivileges(role=new.name, role_id=new.id, added=added, removed=removed))

    def _compare_tables(self, old: TableDefinition | None, new: TableDefinition | None) -> None:
        """Record the change of one table or partition. Dropping a table and any change of partitions is final."""
        if old is not None and (new is None or old.partition is not None):
            self.destroy_table(old, self._before)
        elif old is not None and new is not None:
            self._compare_definitions(old, new)
        elif new is not None and new.partition is not None:
            self.destroy_table(new, self._after)
        elif new is not None:
            self.inverses.append(CreatedTable(oid=new.oid))
            self.name_relation(self.created, new.oid, new.name)
            self.guarded.append((new.oid, WHOLE))

    def destroy_table(self, entry: TableDefinition, state: ClusterState) -> None:
        """Count a table, or the table of a partition, as changed beyond repair."""
        table = entry if entry.partition is None else state.tables[entry.partition.table_uuid].definition
        self.destroyed.append((table.oid, WHOLE))

    def compare_rewrite(self, command: commands.BeginRewrite) -> None:
        """A rewrite can be undone if all that it does is to fill new columns."""
        uuid = command.rewrite.target.uuid
        old, new = self._before.tables[uuid].definition, apply_rewrite(self._after.tables[uuid].definition)
        if command.rewrite.moves_rows:
            self.destroyed.append((old.oid, WHOLE))
        elif definitions.list_added_columns(old, new) and not command.rewrite.changes_values:
            self._compare_definitions(old, replace(new, rewrite=None))
        else:
            changed = [column.oid for column in old.columns if column not in new.columns]
            # USING may change the values of a column without its type.
            used = [column.oid for column in command.rewrite.used_columns if command.rewrite.changes_values]
            self.destroyed += [(old.oid, column) for column in changed or used or [WHOLE]]

    def _compare_definitions(self, old: TableDefinition, new: TableDefinition) -> None:
        if destroyed := definitions.find_destroyed_columns(old, new):
            self.destroyed += [(old.oid, column) for column in destroyed]
            return
        if (change := definitions.describe_change(old, new)) is None:
            return
        self.inverses.append(replace(change, needed_objects=tuple(_list_used_objects(self._before, change.before))))
        added, renamed = definitions.list_added_columns(old, new), definitions.list_renamed_columns(old, new)
        self.created += [(new.oid, column) for column in added]
        self.guarded += [(new.oid, column) for column in added]
        self.renamed += [(new.oid, column) for column in renamed]
        # Note the views that used the new names of columns even before this command. They do not hinder its undo.
        if names := {column.name for column in new.columns if column.oid in (*added, *renamed)}:
            for oid, _, sources in list_readers(self._before):
                if any(source.name == new.name and names.intersection(source.columns) for source in sources):
                    self.earlier_readers.add(oid)
        # A loosened constraint can come back only while no other session has written to its tables, so those are
        # guarded. The rename of a column only seems to loosen constraints, here and in other tables, because it changes
        # their texts.
        if not self._renames_column() and definitions.is_loosened(old, new):
            parents = (relation_oid(self._before, key.target) for key in definitions.list_loosened_keys(old, new))
            self.guarded += [(oid, WHOLE) for oid in (new.oid, *parents) if oid is not None]

    def _renames_column(self) -> bool:
        pairs = pair_tables(self._before, self._after)
        return any(old and new and definitions.list_renamed_columns(old, new) for old, new in pairs)

    def name_relation(self, subjects: list[Subject], oid: int, name: RelationName) -> None:
        """Add a relation to the created or renamed subjects, and note the views that used its name even before."""
        subjects.append((oid, WHOLE))
        readers = list_readers(self._before)
        self.earlier_readers.update(reader for reader, _, sources in readers if name in (s.name for s in sources))


def _has_lost_keys(old: TableDefinition | None, new: TableDefinition | None) -> bool:
    return old is not None and new is not None and bool(definitions.list_loosened_keys(old, new))


def _list_used_objects(state: ClusterState, table: TableDefinition) -> Iterator[str]:
    """Yield the keys of the sequences, types and functions that the expressions of a definition name.

    The types that its columns have are left out.
    """
    texts = "\n".join(definitions.list_texts(table))
    types = {type_oid(kind) for column in table.columns for kind in user_types_in(column.type)}
    yield from (key for key, sequence in state.sequences.items() if sequence.default_sql in texts)
    for key, known in state.objects.items():
        if isinstance(known, UserFunction | UserType) and known.sql_name in texts:
            if not isinstance(known, UserType) or type_oid(known.type) not in types:
                yield key
