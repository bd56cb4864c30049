"""Describes foreign keys for ``pg_constraint`` and the tables of ``information_schema``.

A ``Reference`` is the triple of the *child* table, which declares the key, the key, and the *parent* or *target* table,
to which it refers. The functions that are named after a table of ``information_schema`` yield that table's rows for
foreign keys. A ``SystemView`` has the cluster state as the current user may see it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cratepy.execution.system.view import Row, SystemView
from cratepy.model.catalog.foreign_keys import ACTIONS, resolve_foreign_keys
from cratepy.model.catalog.index_text import ListedIndex, list_indexes
from cratepy.model.catalog.key_targets import has_child_index
from cratepy.model.catalog.names import CATALOG_NAME
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.unique_placement import list_key_columns
from cratepy.model.cluster.references import Reference
from cratepy.model.cluster.table_changes import skip_partitions


def list_references(view: SystemView) -> Iterator[Reference]:
    """Yield the foreign keys between the tables that the user can see."""
    tables = {entry.definition.name: entry.definition for entry in skip_partitions(view.state.tables)}
    for name in sorted(tables):
        yield from (Reference(tables[name], key, target) for key, target in resolve_foreign_keys(tables[name], tables))


def list_unenforced_keys(view: SystemView) -> list[str]:
    """Return the table and the name of each key that is only recorded, except on subscribed tables, which need none."""
    references = (found for found in list_references(view) if not found.child.subscription)
    return [f"{child.name} ({key.name})" for child, key, _ in references if not key.is_enforced]


def list_unindexed_keys(view: SystemView) -> list[str]:
    """Return the table and the name of each enforced key whose children have to be found by a scan."""
    references = (found for found in list_references(view) if found.key.is_enforced)
    return [f"{child.name} ({key.name})" for child, key, _ in references if not has_child_index(child, key)]


def describe_for_pg_constraint(reference: Reference) -> Row:
    """Return the fields in which a foreign key differs from other rows of ``pg_constraint``."""
    table, key, target = reference
    index, _ = _find_referenced_index(reference)
    return {
        "condeferrable": bool(key.deferral),
        "condeferred": key.is_deferred,
        "convalidated": key.is_validated,
        "conenforced": key.is_enforced,
        "conindid": 0 if index is None else index.oid,
        "conkey": _number_columns(table, key.columns),
        "confrelid": target.oid,
        "confkey": _number_columns(target, key.target_columns),
        "confupdtype": ACTIONS[key.on_update],
        "confdeltype": ACTIONS[key.on_delete],
        "confmatchtype": "f" if key.is_full_match else "s",
    }


def table_constraints(view: SystemView) -> Iterator[Row]:
    for reference in list_references(view):
        yield _name_constraint(reference, reference.child) | {
            "constraint_type": "FOREIGN KEY",
            "is_deferrable": "YES" if reference.key.deferral else "NO",
            "initially_deferred": "YES" if reference.key.is_deferred else "NO",
            "enforced": "YES" if reference.key.is_enforced else "NO",
        }


def key_column_usage(view: SystemView) -> Iterator[Row]:
    for reference in list_references(view):
        key, (_, order) = reference.key, _find_referenced_index(reference)
        for position, (name, referenced) in enumerate(zip(key.columns, key.target_columns, strict=True), 1):
            yield _name_constraint(reference, reference.child) | {
                "column_name": name,
                "ordinal_position": position,
                "position_in_unique_constraint": order.index(referenced) + 1,
            }


def constraint_column_usage(view: SystemView) -> Iterator[Row]:
    for reference in list_references(view):
        for name in reference.key.target_columns:
            yield _name_constraint(reference, reference.parent) | {"column_name": name}


def referential_constraints(view: SystemView) -> Iterator[Row]:
    for reference in list_references(view):
        key, (index, _) = reference.key, _find_referenced_index(reference)
        yield _name_constraint(reference, reference.child) | {
            "unique_constraint_catalog": index and CATALOG_NAME,
            "unique_constraint_schema": index and index.name.schema,
            "unique_constraint_name": index and index.name.name,
            "match_option": "FULL" if key.is_full_match else "NONE",
            "update_rule": key.on_update,
            "delete_rule": key.on_delete,
        }


def _name_constraint(reference: Reference, table: TableDefinition) -> dict[str, object]:
    return {
        "constraint_catalog": CATALOG_NAME,
        "constraint_schema": reference.child.name.schema,
        "constraint_name": reference.key.name,
        "table_catalog": CATALOG_NAME,
        "table_schema": table.name.schema,
        "table_name": table.name.name,
    }


def _find_referenced_index(reference: Reference) -> tuple[ListedIndex | None, Sequence[str]]:
    """Return the unique index of the referenced columns, if there is one, and those columns in its order."""
    _, key, target = reference
    for index in list_indexes(target):
        if index.definition.is_unique and index.definition.condition is None:
            names = target.primary_key if index.declared is None else list_key_columns(target, index.declared)
            if len(names) == len(index.definition.keys) and set(names) == set(key.target_columns):
                return index, names
    return None, key.target_columns


def _number_columns(table: TableDefinition, names: Sequence[str]) -> list[int]:
    numbers = {column.name: number for number, column in enumerate(table.columns, 1)}
    return [numbers[name] for name in names]
