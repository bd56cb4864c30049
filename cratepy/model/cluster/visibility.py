"""Filters a cluster state to the objects that one user may see.

System tables, catalog functions and the lookup of type names all use this filter.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import CatalogObject, Receiver, RuleGroup, UserType, user_types_in
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.hidden_keys import find_hidden_keys_of_table, hide_keys_of_table
from cratepy.model.cluster.rule_states import may_see_definitions
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFilter
from cratepy.types.registry import type_oid

#: The entries that even a superuser does not see as they are.
_PARTLY_HIDDEN: Final = TableFilter(
    lambda table: table.definition.is_hidden or table.definition.rollup or table.definition.name == COMMIT_TABLE
)


def filter_visible(state: ClusterState, access: Access, *, keeps_commit_table: bool = False) -> ClusterState:
    """Return the state without the objects on which the user has no privilege, and without hidden tables,
    columns and keys of objects.

    A type stays visible if a visible table, function or composite type uses it. The cost is linear in the number of
    objects. The commit table is in no catalog, and is kept only for reports of health and allocation.
    """
    if access.is_superuser and not _PARTLY_HIDDEN.select(state.tables):
        return state
    tables = {
        uuid: _hide_parts(table, state, access)
        for uuid, table in state.tables.items()
        if (keeps_commit_table if table.definition.name == COMMIT_TABLE else _is_visible(table.definition, access))
    }
    return replace(
        state,
        tables=tables,
        views={key: view for key, view in state.views.items() if access.sees(view.name.schema, view.name.name)},
        schemas=tuple(filter(access.sees, state.schemas)),
        databases=tuple(filter(access.without_database().sees, state.databases)),
        sequences={
            key: sequence for key, sequence in state.sequences.items() if access.sees(*sequence.privilege_target)
        },
        objects=_filter_objects(state, access),
    )


def _is_visible(table: TableDefinition, access: Access) -> bool:
    """Return True if the user may see a table or partition.

    The name of a partition holds values. Apart from readers, only those see it who have to manage partitions.
    """
    if table.is_hidden:
        return False
    if table.partition is None:
        return access.sees(table.name.schema, table.name.name)
    name = table.name.schema, table.name.name
    may_manage = access.may("DDL", *name) or access.may("AL", *name)
    return access.may("DQL", *name) or (may_manage and not access.is_denied("DQL", *name))


def _hide_parts(table: TableState, state: ClusterState, access: Access) -> TableState:
    """Return a table without the hidden columns of a rollup, and without the keys that the user must not learn of."""
    shown = table.definition
    if shown.rollup:
        shown = replace(shown, columns=shown.visible_columns, ordinals=())
    shown = hide_keys_of_table(shown, find_hidden_keys_of_table(state, access, shown))
    return table if shown is table.definition else replace(table, definition=shown)


def _filter_objects(state: ClusterState, access: Access) -> dict[str, CatalogObject]:
    """Return the catalog objects that the user may see, and the user-defined types that those use."""
    # Servers and user mappings belong to no schema.
    visible = {
        key: known
        for key, known in state.objects.items()
        if (access.sees(known.name.schema, known.name.name) if known.name.schema else access.may("AL"))
        if not isinstance(known, RuleGroup | Receiver) or may_see_definitions(access, known.name.schema)
    }
    used = {type_oid(kind) for known in visible.values() for outer in known.types for kind in user_types_in(outer)}
    return {
        key: known
        for key, known in state.objects.items()
        if key in visible or (isinstance(known, UserType) and type_oid(known.type) in used)
    }
