"""Finds the enforced foreign keys that a table has, and those that refer to it. Start at :func:`find_references`.

The result does not depend on any user's privileges, because a key applies to every writer.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from cratepy.model.catalog.foreign_keys import list_enforced_keys
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFilter, skip_partitions


class Reference(NamedTuple):
    """A foreign key with its own table, the *child*, and the table that it refers to, the *parent*."""

    child: TableDefinition
    key: ForeignKey
    parent: TableDefinition


class TableReferences(NamedTuple):
    """The enforced keys of one table. A key that refers to its own table is in both fields."""

    to_parents: tuple[Reference, ...] = ()
    from_children: tuple[Reference, ...] = ()

    @property
    def is_empty(self) -> bool:
        return not self.to_parents and not self.from_children


NO_REFERENCES: Final = TableReferences()


class _Index(NamedTuple):
    """The references among one version of the cluster's tables. It is cached by the identity of ``tables``."""

    tables: Mapping[str, TableState]
    references: Sequence[Reference]
    by_uuid: Mapping[str, TableReferences]


#: Selects the tables that have enforced keys. It tests only the entries that have changed since its last use.
_CHILDREN: Final = TableFilter(lambda table: table.definition.is_relation and list_enforced_keys(table.definition))
#: The indexes of the latest states. Statements use several states at a time, and so does the master.
_RECENT: Final[list[_Index]] = []
_RECENT_INDEXES_MAX: Final = 8


def find_references(state: ClusterState, table_uuid: str) -> TableReferences:
    """Return the enforced keys of a table, given its uuid, one from before a resize, or that of a partition.

    Through ``look_up``, a cached plan depends only on this result, and not on all tables that were read to find it.
    """
    return state.look_up(_find_references, table_uuid)


def list_all_references(state: ClusterState) -> Sequence[Reference]:
    """Return the enforced keys of all tables whose parents exist."""
    return _get_index(state.tables).references


def list_children(state: ClusterState) -> list[TableDefinition]:
    """Return the tables that have enforced keys."""
    return [entry.definition for entry in _CHILDREN.select(state.tables)]


def is_linked_in_snapshot(state: ClusterState, table_uuids: Iterable[str]) -> bool:
    """Return True if a snapshot is being made, and one of these tables or partitions takes part in an enforced key.

    Their commits, even those on one shard, then have to pause while the snapshot fixes its point in time on all shards.
    The snapshot could otherwise have a new child row, and lack the earlier insert of its parent.
    """
    if all(snapshot.state != "IN_PROGRESS" for snapshot in state.snapshots.values()):
        return False
    return any(not find_references(state, uuid).is_empty for uuid in table_uuids)


def _find_references(state: ClusterState, table_uuid: str) -> TableReferences:
    by_uuid = _get_index(state.tables).by_uuid
    # "current" follows a resize, which gives a table a new uuid.
    if not by_uuid or (entry := state.current(table_uuid)) is None:
        return NO_REFERENCES
    partition = entry.definition.partition
    return by_uuid.get(entry.definition.uuid if partition is None else partition.table_uuid, NO_REFERENCES)


def _get_index(tables: Mapping[str, TableState]) -> _Index:
    # Work on a copy, so that it does not matter if another thread replaces the list meanwhile.
    recent = tuple(_RECENT)
    for index in recent:
        if index.tables is tables:
            return index
    index = _build_index(tables)
    _RECENT[:] = [index, *recent[: _RECENT_INDEXES_MAX - 1]]
    return index


def _build_index(tables: Mapping[str, TableState]) -> _Index:
    children = [entry.definition for entry in _CHILDREN.select(tables)]
    if not children:
        return _Index(tables, (), {})
    definitions = (entry.definition for entry in skip_partitions(tables))
    by_name = {table.name: table for table in definitions if table.is_relation}
    references = [
        Reference(child, key, by_name[key.target])
        for child in sorted(children, key=lambda table: table.oid)
        for key in list_enforced_keys(child)
        if key.target in by_name
    ]
    to_parents: dict[str, list[Reference]] = {}
    from_children: dict[str, list[Reference]] = {}
    for reference in references:
        to_parents.setdefault(reference.child.uuid, []).append(reference)
        from_children.setdefault(reference.parent.uuid, []).append(reference)
    by_uuid = {
        uuid: TableReferences(tuple(to_parents.get(uuid, ())), tuple(from_children.get(uuid, ())))
        for uuid in to_parents | from_children
    }
    return _Index(tables, references, by_uuid)
