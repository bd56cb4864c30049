"""Refuses the commands after which an enforced foreign key would no longer hold, or could no longer be checked.

The master compares the states before and after a command, so each rule covers both orders of two statements, even if
they race: a key cannot refer to a table with retention, and a table that a key refers to cannot get retention. The
master does not know what the user may see, so an error about an existing key names only the table that was changed.

The *child* is the table that has the key, and the *parent* is the one that it refers to. A *reference* is the key with
both tables.

A *rewrite* copies all rows of a table to a new definition, as a change of a column's type does. While one runs, the
rules apply to the definition that the table will have. A *subscribed* table copies its rows from another cluster, and a
*cold* partition is kept in a repository.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cratepy.errors import DependentObjects, RelationUnknown, TypeMismatch, UnsupportedFeature, VersionConflict
from cratepy.model.catalog.foreign_keys import list_enforced_keys
from cratepy.model.catalog.key_targets import check_key_columns, check_key_types, is_unique_key
from cratepy.model.catalog.retention import COLD_AFTER, MAX_LOCAL_SIZE, removes_rows
from cratepy.model.catalog.rewrites import apply_rewrite
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.unique_placement import list_scattered_indexes
from cratepy.model.cluster import commands
from cratepy.model.cluster.partitions import partitions_of
from cratepy.model.cluster.references import Reference, find_references, list_all_references, list_children
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.types.data_types import CHARACTER_KINDS

#: The commands that can add an enforced key, or change what one depends on.
_CHANGES: Final = (
    commands.CreateTable,
    commands.AddColumns,
    commands.ChangeTable,
    commands.AlterTableSettings,
    commands.MovePartition,
    commands.BeginResize,
    commands.BeginRewrite,
)
_ADVICE: Final = "Drop the key first, or make it NOT ENFORCED"


def check_enforced_keys(before: ClusterState, after: ClusterState, command: commands.Command) -> None:
    """Raise a CrateError if the command that has led from one state to the other conflicts with an enforced key."""
    match command:
        case commands.SwapTables():
            for table in filter(None, map(before.table, (command.source, command.target))):
                if not find_references(before, table.definition.uuid).is_empty:
                    raise DependentObjects(
                        f"Cannot swap table {table.definition.name}, because it has an enforced foreign key or one "
                        f"refers to it. {_ADVICE}"
                    )
        case commands.DropPartitions() if after is not before:
            # Any key that refers to the table forbids this, so the loop raises for the first.
            for reference in find_references(before, command.table_uuid).from_children:
                raise DependentObjects(
                    f"Cannot drop partitions of {reference.parent.name}, because an enforced foreign key refers to "
                    "it. Delete their rows with transactions = on"
                )
        case _ if isinstance(command, _CHANGES) and (children := list_children(after)):
            changed = _find_changed_tables(before, after)
            for child in children:
                if child.uuid in changed:
                    _check_parents_exist(after, child)
            for reference in list_all_references(after):
                if reference.child.uuid in changed or reference.parent.uuid in changed:
                    _check_reference(before, after, reference, changed)


def _find_changed_tables(before: ClusterState, after: ClusterState) -> set[str]:
    """Return the uuids of the tables that have changed, or whose partitions have."""
    definitions = (after.tables[uuid].definition for uuid in compare_tables(before.tables, after.tables).changed)
    return {table.uuid if table.partition is None else table.partition.table_uuid for table in definitions}


def _check_parents_exist(state: ClusterState, child: TableDefinition) -> None:
    found = {reference.key.name for reference in find_references(state, child.uuid).to_parents}
    for key in list_enforced_keys(child):
        if key.name not in found:
            raise RelationUnknown(f"Relation '{key.target}' unknown")


def _check_reference(before: ClusterState, after: ClusterState, reference: Reference, changed: set[str]) -> None:
    """Raise an error if a key that is new, or one of whose tables has changed, cannot be enforced."""
    child, key, parent = reference
    earlier = find_references(before, child.uuid).to_parents
    is_new = all(known.key.name != key.name for known in earlier)
    if is_new and after.is_being_restored(parent.uuid):
        raise VersionConflict(f'The foreign key "{key.name}" cannot refer to {parent.name} while that is restored')
    if is_new:
        check_key_columns(child, key, parent)
    else:
        _check_columns(reference, changed)
    # An older key refuses only the obstacles in a table that this command has changed.
    for table, obstacle in _list_obstacles(after, reference):
        if is_new:
            raise UnsupportedFeature(
                f'The foreign key "{key.name}" cannot be enforced, because {table.name} {obstacle}'
            )
        if table.uuid in changed:
            raise UnsupportedFeature(f"An enforced foreign key cannot be checked if {table.name} {obstacle}. {_ADVICE}")
    # `unverified` lists the constraints against which a statement is still checking the old rows.
    if child.rewrite is not None and any(running.constraint == key.name for running in child.unverified):
        raise VersionConflict(f"Another statement is validating a foreign key of '{child.name}'")


def _check_columns(reference: Reference, changed: set[str]) -> None:
    """Raise an error if a change, or a rewrite that has begun, takes a key's unique key away or alters its types."""
    name = (reference.child if reference.child.uuid in changed else reference.parent).name
    child, parent = _get_future(reference.child), _get_future(reference.parent)
    if reference.parent.uuid in changed and not is_unique_key(parent, reference.key.target_columns):
        raise DependentObjects(f"An enforced foreign key refers to this unique key of {parent.name}. {_ADVICE}")
    try:
        check_key_types(child, reference.key, parent)
    except TypeMismatch:
        raise TypeMismatch(
            f"This change of {name} would give an enforced foreign key columns of incompatible types. {_ADVICE}"
        ) from None


def _get_future(table: TableDefinition) -> TableDefinition:
    """Return the definition that a table will have after its running rewrite, if it has one."""
    return table if table.rewrite is None else apply_rewrite(table)


def _list_obstacles(state: ClusterState, reference: Reference) -> Iterator[tuple[TableDefinition, str]]:
    """Yield each table that keeps a key from being checked, with the end of a sentence that says why."""
    child, key, parent = reference
    for table, columns in ((child, key.columns), (parent, key.target_columns)):
        entries = _list_entries(state, table)
        if any(entry.is_closed for entry in entries):  # Queries leave closed partitions out.
            yield table, "is closed or has a closed partition"
        if any(str(entry.settings.get("translog.durability")).lower() == "async" for entry in entries):
            yield table, "has translog.durability = ASYNC"
        # The table is judged as it will be after its running rewrite or resize.
        if list_scattered_indexes(replace(_get_future(table), shards=(table.running_resize or table).shards)):
            yield table, "has a unique key that is spread over several shards"
        if altered := next((name for name in columns if _is_altered(table, name)), None):
            yield table, f'is rewritten with other values in column "{altered}"'
        if table is parent and not is_unique_key(_get_future(table), key.target_columns):
            yield table, "is rewritten without its unique key"
    if parent.subscription:
        yield parent, "is subscribed, so that its publisher may delete any row"
    if removes_rows(parent.settings):
        yield parent, "is referred to and has retention"
    may_become_cold = any(parent.settings.get(name) is not None for name in (COLD_AFTER, MAX_LOCAL_SIZE))
    if may_become_cold or any(entry.cold is not None for entry in _list_entries(state, parent)):
        yield parent, "is referred to and has cold partitions, whose rows cannot be locked"


def _list_entries(state: ClusterState, table: TableDefinition) -> list[TableDefinition]:
    """Return the definitions of a table and of its partitions."""
    return [table, *(state.tables[uuid].definition for uuid in partitions_of(state, table.uuid).by_oid.values())]


def _is_altered(table: TableDefinition, name: str) -> bool:
    """Return True if the table's running rewrite may give a column values that differ from the present ones."""
    if table.rewrite is None:
        return False
    old, new = table.column(name), table.rewrite.target.column(name)
    if table.rewrite.changes_values and table.rewrite.moves_rows:
        return True  # An UPDATE of the primary key may set any column.
    if old is None or new is None or all(used.oid != old.oid for used in table.rewrite.used_columns):
        return False
    if table.rewrite.changes_values:
        return True
    # Without USING, the cast to the new type fails unless it keeps the value, except that it may cut trailing spaces.
    is_exact = old.type.kind == new.type.kind and old.type.kind not in CHARACTER_KINDS
    return not (old.type == new.type or is_exact or (old.type.is_integer and new.type.is_integer))
