"""Finds, changes and prints the foreign keys of tables, whether they are enforced or only recorded.

A key is stored with its first column, so every way of adding, copying or dropping that column takes the key along.

A key that is *only recorded* is shown in the catalogs, but no write is checked against it. An enforced key is
*validated* once the rows that are older than the key are known to satisfy it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import NO_ACTION, ForeignKey, TableDefinition

#: The actions of ON UPDATE and ON DELETE, with their letters in ``pg_constraint``.
ACTIONS: Final = {NO_ACTION: "a", "RESTRICT": "r", "CASCADE": "c", "SET NULL": "n", "SET DEFAULT": "d"}


def list_foreign_keys(table: TableDefinition) -> list[ForeignKey]:
    return [key for column in table.columns for key in column.foreign_keys]


def list_enforced_keys(table: TableDefinition) -> list[ForeignKey]:
    return [key for column in table.columns for key in column.foreign_keys if key.is_enforced]


def find_foreign_key(table: TableDefinition, name: str) -> ForeignKey | None:
    return next((key for key in list_foreign_keys(table) if key.name == name), None)


def replace_foreign_key(table: TableDefinition, changed: ForeignKey) -> TableDefinition:
    """Return the table with ``changed`` in place of the key that has the same name."""
    return table.change_foreign_keys(lambda key: changed if key.name == changed.name else key)


def stop_enforcing(key: ForeignKey) -> ForeignKey:
    """Return the key as one that is only recorded."""
    return replace(key, is_enforced=False, is_validated=False)


def resolve_foreign_keys(
    table: TableDefinition, tables: Mapping[RelationName, TableDefinition]
) -> Iterator[tuple[ForeignKey, TableDefinition]]:
    """Yield the keys that refer to one of ``tables``, each with that table.

    Others are left out: their table is hidden from the user, or has not been restored together with this one.
    """
    for key in list_foreign_keys(table):
        target = tables.get(key.target)
        # Both tables must also have all columns that the key names.
        if target is not None and all(map(target.column, key.target_columns)) and all(map(table.column, key.columns)):
            yield key, target


def format_foreign_key(key: ForeignKey, target: str) -> str:
    """Return the clause ``FOREIGN KEY …`` as PostgreSQL prints it, given the SQL name of the referenced table."""
    referring, referenced = (", ".join(map(format_identifier, names)) for names in (key.columns, key.target_columns))
    clauses = (
        f"FOREIGN KEY ({referring}) REFERENCES {target}({referenced})",
        "MATCH FULL" if key.is_full_match else "",
        f"ON UPDATE {key.on_update}" if key.on_update != NO_ACTION else "",
        f"ON DELETE {key.on_delete}" if key.on_delete != NO_ACTION else "",
        # These are the columns of "ON DELETE SET NULL (a, b)".
        f"({', '.join(map(format_identifier, key.reset_columns))})" if key.reset_columns else "",
        key.deferral,
    )
    return " ".join(filter(None, clauses))


def format_key_state(key: ForeignKey) -> str:
    """Return what follows a key that is not validated, as PostgreSQL 18 prints it, with a space in front."""
    if not key.is_enforced:
        return " NOT ENFORCED"
    return "" if key.is_validated else " NOT VALID"
