"""Lets foreign keys follow the tables and columns that they name when those are renamed or dropped.

A key names its target, so the master compares the states before and after a command. It looks the name up in the
earlier state, and finds the same table and columns in the later one by their oids. After ``ALTER TABLE a RENAME TO b``,
``REFERENCES a (id)`` thus becomes ``REFERENCES b (id)``.

An *oid* is the number of a table or column, which survives a rename. A key that is not *enforced* is only recorded, and
is dropped silently with its target. ``doubt_keys`` serves another case: it marks keys as not validated after a loss of
data.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from cratepy.cluster.metadata.table_commands import with_definitions
from cratepy.errors import DependentObjects
from cratepy.model.catalog.foreign_keys import list_foreign_keys, replace_foreign_key
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.cluster.references import find_references
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import skip_partitions


def update_foreign_keys(before: ClusterState, after: ClusterState, *, cascade: bool) -> ClusterState:
    """Return the state after a command with the new names in its foreign keys, and without keys to what is gone.

    Raise DependentObjects if that takes an enforced key away without ``cascade``. Subscribed tables keep the keys of
    their publisher.
    """
    tables = [entry.definition for entry in skip_partitions(after.tables) if entry.definition.is_relation]
    referring = [table for table in tables if not table.subscription and list_foreign_keys(table)]
    if not referring:
        return after
    by_oid = {table.oid: table for table in tables}
    earlier = (entry.definition for entry in skip_partitions(before.tables))
    by_name = {table.name: table for table in earlier if table.is_relation}

    def follow(key: ForeignKey) -> ForeignKey | None:
        """Return the key with the new names of its target, or None if the key goes with that."""
        if (old := by_name.get(key.target)) is None:
            return key
        if (new := by_oid.get(old.oid)) is not None:
            names = tuple(map(partial(_find_new_name, old, new), key.target_columns))
            if all(names):
                return replace(key, target=new.name, target_columns=names)
        if key.is_enforced and not cascade:
            dropped = "table" if new is None else "a column of table"
            raise DependentObjects(f"cannot drop {dropped} {old.name.name} because a foreign key depends on it")
        return None

    changed = []
    for table in referring:
        updated = table.change_foreign_keys(follow)
        if updated != table:
            changed.append(_without_lost_verifications(updated))
    return with_definitions(after, changed) if changed else after


def doubt_keys(state: ClusterState, table_uuid: str) -> ClusterState:
    """Return the state with the keys from and to a table as NOT VALID, because a shard of it has lost writes."""
    references = find_references(state, table_uuid)
    for child, key, _ in (*references.to_parents, *references.from_children):
        doubted = replace_foreign_key(state.tables[child.uuid].definition, replace(key, is_validated=False))
        state = with_definitions(state, (doubted,))
    return state


def _without_lost_verifications(table: TableDefinition) -> TableDefinition:
    """Return a table without the running validations of constraints that it no longer has."""
    return replace(
        table, unverified=tuple(known for known in table.unverified if table.has_constraint(known.constraint))
    )


def _find_new_name(old: TableDefinition, new: TableDefinition, name: str) -> str:
    """Return the name that a column has in the new definition of its table, or "" if it was dropped."""
    if (column := old.column(name)) is None:
        return name
    return next((other.name for other in new.columns if other.oid == column.oid), "")
