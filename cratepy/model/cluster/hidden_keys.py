"""Finds the keys of objects whose names a user must not learn, and removes them from types.

A key that a write has added to a dynamic object is data: ``details['merger_with_initech']`` tells what one tenant has
stored. Only a user who may read the whole table therefore gets to see it. Declared keys are part of the schema.

Keys are recognized by their names, because an object keeps those through views, unions and functions.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from msgspec.structs import replace

from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.types.data_types import DataType, Field, TypeKind, innermost


def find_hidden_keys(state: ClusterState, access: Access, names: Iterable[RelationName]) -> frozenset[str]:
    """Return the inferred keys of the tables that the user may not read, among some relations and beneath them."""
    hidden: set[str] = set()
    pending, seen = [] if access.is_superuser else list(names), set[RelationName]()
    while pending:
        if (name := pending.pop()) in seen:
            continue
        seen.add(name)
        keys, sources = state.look_up(_describe_relation, name)
        pending += sources
        if not access.may("DQL", name.schema, name.name):
            hidden |= keys
    return frozenset(hidden)


def find_hidden_keys_of_table(state: ClusterState, access: Access, table: TableDefinition) -> frozenset[str]:
    """Do the same for one table, without searching the state for it."""
    if access.is_superuser or not any(innermost(column.type).fields for column in table.columns):
        return frozenset()
    beneath = find_hidden_keys(state, access, _list_sources(table.materialized))
    return beneath if access.may("DQL", table.name.schema, table.name.name) else beneath | _list_inferred_keys(table)


def hide_keys(data_type: DataType, hidden: Set[str]) -> DataType:
    """Return a type without the keys of its dynamic objects, at any depth, that have one of some names."""
    if data_type.element is not None:
        return replace(data_type, element=hide_keys(data_type.element, hidden))
    if not hidden or not data_type.fields:
        return data_type
    is_dynamic = data_type.kind == TypeKind.OBJECT and data_type.policy == "dynamic"
    kept = (field for field in data_type.fields if not (is_dynamic and field.name in hidden))
    return replace(data_type, fields=tuple(Field(field.name, hide_keys(field.type, hidden)) for field in kept))


def hide_keys_of_table(table: TableDefinition, hidden: Set[str]) -> TableDefinition:
    """Return a table whose columns lack the keys with some names."""
    if not hidden:
        return table
    columns = (
        replace(
            column,
            type=hide_keys(column.type, hidden),
            inferred_keys=tuple(keys for keys in column.inferred_keys if hidden.isdisjoint(keys)),
        )
        for column in table.columns
    )
    return replace(table, columns=tuple(columns))


def _describe_relation(state: ClusterState, name: RelationName) -> tuple[frozenset[str], tuple[RelationName, ...]]:
    """Return the inferred keys of a relation, and the relations that it reads."""
    if (view := state.views.get(str(name))) is not None or (entry := state.table(name)) is None:
        return frozenset(), _list_sources(view)
    return _list_inferred_keys(entry.definition), _list_sources(entry.definition.materialized)


def _list_inferred_keys(table: TableDefinition) -> frozenset[str]:
    return frozenset(keys[-1] for column in table.columns for keys in column.inferred_keys)


def _list_sources(view: ViewDefinition | MaterializedView | None) -> tuple[RelationName, ...]:
    return () if view is None else tuple(source.name for source in view.sources)
