"""Finds the materialized views of a cluster state, and those that depend on a relation or on its columns.

What a view can block depends on its owner's privileges on the source. With DDL, the view blocks a plain DROP of the
source (it is *protected*), and retention waits for it if it is a rollup (it is *awaited*). The view of an owner who may
only read does neither. An owner who may not even read is *locked out*, and retention waits for that rollup too. Start
at ``find_dependent_views``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial

from cratepy.errors import DependentObjects
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access, Role, has_owner
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import partition_ident
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.types.data_types import DataType, TypeKind, innermost


def list_materialized_views(state: ClusterState) -> Iterator[tuple[TableDefinition, MaterializedView]]:
    """Yield the table definition and the record of each materialized view. This is linear in the number of tables."""
    return find_views_among(skip_partitions(state.tables))


def find_views_among(tables: Iterable[TableState]) -> Iterator[tuple[TableDefinition, MaterializedView]]:
    """Do what :func:`list_materialized_views` does for a part of a state, which must not replace the cached whole."""
    for table in tables:
        if table.definition.materialized is not None:
            yield table.definition, table.definition.materialized


def has_materialized_views(tables: Mapping[str, TableState]) -> bool:
    """Return True if one of the tables stores a materialized view."""
    return any(table.definition.materialized is not None for table in tables.values())


def find_materialized_view(state: ClusterState, oid: int) -> TableDefinition | None:
    """Return the materialized view with this oid, which unlike its uuid survives a refresh, or None."""
    return next((table for table, _ in list_materialized_views(state) if table.oid == oid), None)


def find_filled_view(state: ClusterState, table_uuid: str) -> MaterializedView | None:
    """Return the record of the materialized view whose table or staging table has this uuid, or None."""
    views = list_materialized_views(state)
    return next(
        (view for definition, view in views if table_uuid in (definition.uuid, view.claim and view.claim.staging_uuid)),
        None,
    )


def may_hold_back(state: ClusterState, view: TableDefinition, source: RelationName) -> bool:
    """Return True if a materialized view may hold back a DROP or ALTER of a relation, and its retention.

    That takes DDL on the relation, which the view's owner must have now. Such a user could stop its retention anyway.
    """
    assert view.materialized is not None
    return Access(state.roles, view.materialized.owner).may("DDL", source.schema, source.name)


def is_locked_out(state: ClusterState, view: TableDefinition, source: RelationName) -> bool:
    """Return True if the owner of a materialized view is missing or may not read a relation.

    Only an administrator can cause that, so nobody can use it to keep rows from expiring.
    """
    assert view.materialized is not None
    return not Access(state.roles, view.materialized.owner).may("DQL", source.schema, source.name)


def is_awaited(state: ClusterState, view: TableDefinition, source: RelationName) -> bool:
    """Return True if the retention of a relation waits for a rollup, as it does unless the owner is a mere reader."""
    return may_hold_back(state, view, source) or is_locked_out(state, view, source)


def find_awaited_rollups(state: ClusterState, name: RelationName) -> list[TableDefinition]:
    """Return the rollups above a relation that must take over its rows before retention removes them."""
    awaited = {view.oid for view in find_dependent_views(state, (name,), partial(is_awaited, state))}
    return [view for view in find_rollups_above(state, name) if view.oid in awaited]


def find_locked_out_rollups(state: ClusterState, name: RelationName) -> list[TableDefinition]:
    """Return the rollups that the retention of a relation waits for, and whose owners cannot refresh them."""
    return [
        view
        for view in find_awaited_rollups(state, name)
        if view.materialized is not None and is_locked_out(state, view, view.materialized.sources[0].name)
    ]


def list_ownerless_views(state: ClusterState, roles: Mapping[str, Role]) -> list[tuple[RelationName, str]]:
    """Return the name and the owner of each view and materialized view whose owner is not among the roles."""
    owners = [(table.name, view.owner) for table, view in list_materialized_views(state)]
    owners += [(view.name, view.owner) for view in state.views.values()]
    return [(name, owner) for name, owner in owners if not has_owner(roles, owner)]


def reads_itself(state: ClusterState, view: TableDefinition) -> bool:
    """Return True if a materialized view reads itself, as it can once another view has the name of a dropped source."""
    assert view.materialized is not None
    readers = {view.name, *(reader.name for reader in find_dependent_views(state, (view.name,)))}
    return any(source.name in readers for source in view.materialized.sources)


def find_protected_views(state: ClusterState, names: Collection[RelationName]) -> list[TableDefinition]:
    """Return the dependent views that keep the relations from being dropped, and that CASCADE drops with them."""
    return find_dependent_views(state, names, lambda view, source: may_hold_back(state, view, source))


def find_dependent_views(
    state: ClusterState,
    names: Collection[RelationName],
    counts: Callable[[TableDefinition, RelationName], bool] = lambda _view, _source: True,
) -> list[TableDefinition]:
    """Return the other materialized views that read one of the relations, directly or through materialized views.

    A view's dependency on a source is followed only if it ``counts``.
    """
    views = list(list_materialized_views(state))
    reached, found = set(names), list[TableDefinition]()
    while readers := [
        table
        for table, view in views
        if table.name not in reached
        and any(source.name in reached and counts(table, source.name) for source in view.sources)
    ]:
        found += readers
        reached.update(table.name for table in readers)
    return found


def find_rollups_above(state: ClusterState, name: RelationName) -> list[TableDefinition]:
    """Return the populated rollups that read a relation, directly or through rollups, the lower ones first."""
    reached, found = {name}, []
    for table in find_dependent_views(state, (name,)):
        view = table.materialized
        if view is not None and view.rollup is not None and view.sources[0].name in reached:
            # A view that is being created is about to have rows.
            if view.is_populated or view.claim is not None:
                reached.add(table.name)
                found.append(table)
    return found


def refuse_expired_partitions(
    state: ClusterState, name: RelationName, partitions: Collection[tuple[str | None, ...]]
) -> None:
    """Raise DependentObjects if a table is to have partitions whose expired rows a rollup has kept."""
    for table in find_rollups_above(state, name):
        check_not_expired(table, partitions)


def check_not_expired(view: TableDefinition, partitions: Collection[tuple[str | None, ...]]) -> None:
    """Raise DependentObjects if one of these partitions has expired into a rollup that recorded no boundary."""
    assert view.materialized is not None
    assert view.rollup is not None
    for values in filter(partitions.__contains__, view.rollup.expired_partitions):
        raise DependentObjects(
            f"Partition '{partition_ident(values)}' cannot be in '{view.materialized.sources[0].name}': its rows have "
            f"expired into materialized view '{view.name}', which would count them twice. Keep it in a table with "
            "another name"
        )


def find_broken_views(
    state: ClusterState, old: TableDefinition, new: TableDefinition
) -> Iterator[tuple[RelationName, str]]:
    """Yield the name of each materialized view that may hold back the change from ``old`` to ``new`` and is broken by
    it, with the name of the column.
    """
    for table, view in list_materialized_views(state):
        for name in find_broken_columns(view, old, new):
            if may_hold_back(state, table, old.name):
                yield table.name, name


def find_broken_columns(view: MaterializedView, old: TableDefinition, new: TableDefinition) -> Iterator[str]:
    """Yield each column of ``old`` that a view reads and that ``new`` lacks or has with another type.

    If both define the same table, an object must also keep its keys and their types.
    """
    is_kept = _keeps_all_keys if old.uuid == new.uuid else has_same_shape
    for name in (name for source in view.sources if source.name == old.name for name in source.columns):
        before, after = old.column(name), new.column(name)
        if before is not None and (after is None or not is_kept(before.type, after.type)):
            yield name


def refuse_broken_views(state: ClusterState, old: TableDefinition, new: TableDefinition) -> None:
    """Raise DependentObjects if a materialized view reads a column of ``old`` that ``new`` drops,
    renames or retypes.
    """
    for view, column in find_broken_views(state, old, new):
        raise DependentObjects(
            f"Cannot drop, rename or change the type of column '{column}' of '{old.name}': "
            f"materialized view '{view}' reads it"
        )


def has_same_shape(first: DataType, second: DataType) -> bool:
    """Return True if two types are equal except for the sub-columns of objects, which writes can add at any time."""
    return first == second or (first.name == second.name and innermost(first).kind == TypeKind.OBJECT)


def _keeps_all_keys(before: DataType, after: DataType) -> bool:
    """Return True if a type differs from an earlier one only by additional sub-columns."""
    fields = {field.name: field.type for field in innermost(after).fields}
    return has_same_shape(before, after) and all(
        field.name in fields and _keeps_all_keys(field.type, fields[field.name]) for field in innermost(before).fields
    )
