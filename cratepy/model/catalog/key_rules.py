"""Looks up the defaults, generation expressions and constraints that a table declares for keys inside its objects.

A key, also called a *part*, is named by its path. With ``items ARRAY(OBJECT AS (n int NOT NULL))``, the key
``items['n']`` has the enclosing array ``items``, so its constraint is tested for each element. Writes apply the rules
in ``execution.writes.rows.key_rules``.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.schema import Keys, TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.types.data_types import UNDEFINED, DataType, Field, innermost, with_element


def find_type(table: TableDefinition, path: str) -> DataType:
    """Return the type with which a column or key was declared, also within arrays. It is undefined if there is none."""
    base, keys = split_path(path)
    column = table.column(base)
    kind = UNDEFINED if column is None else column.type
    for key in keys:
        kind = innermost(kind).field(key) or UNDEFINED
    return kind


def list_enclosing_arrays(table: TableDefinition, path: str) -> list[str]:
    """Return the paths of the arrays of objects that a key lies in, the outermost first."""
    base, keys = split_path(path)
    parents = (subcolumn_path(base, *keys[:depth]) for depth in range(len(keys)))
    return [parent for parent in parents if find_type(table, parent).element is not None]


def find_checked_array(table: TableDefinition, name: str) -> str:
    """Return the path of the array whose elements a CHECK or a NOT NULL key of this name tests, or "" if none."""
    if name in table.required_parts:
        return max(list_enclosing_arrays(table, name), key=len, default="")
    return next((check.array_path for check in table.checks if check.name == name), "")


def is_within(path: str, outer: str) -> bool:
    """Return True if a path is ``outer``, or a key at any depth below it."""
    return path == outer or path.startswith(f"{outer}[")


def with_type(table: TableDefinition, path: str, new: DataType) -> TableDefinition:
    """Return the definition in which a column or key has another type."""
    base, keys = split_path(path)
    columns = (
        replace(column, type=_replace_type(column.type, keys, new)) if column.name == base else column
        for column in table.columns
    )
    return replace(table, columns=tuple(columns))


def _replace_type(kind: DataType, keys: Keys, new: DataType) -> DataType:
    if not keys:
        return new
    fields = (
        Field(field.name, _replace_type(field.type, keys[1:], new)) if field.name == keys[0] else field
        for field in innermost(kind).fields
    )
    return with_element(kind, replace(innermost(kind), fields=tuple(fields)))


def with_one_element(table: TableDefinition, array_path: str) -> TableDefinition:
    """Return the table as a constraint on each element sees it: this array, and those around it, are single objects."""
    for path in (*list_enclosing_arrays(table, array_path), array_path) if array_path else ():
        table = with_type(table, path, innermost(find_type(table, path)))
    return table


def list_generated(table: TableDefinition) -> dict[str, str]:
    """Return the stored SQL of the generated columns and keys, by path."""
    of_columns = {column.name: column.generated_sql for column in table.columns if column.generated_sql is not None}
    return of_columns | {part.path: part.sql for part in table.part_defaults if part.is_generated}


def is_made_by_keys(table: TableDefinition, name: str) -> bool:
    """Return True if an object column that a row omits is created, so that its keys can get their values."""
    return any(
        is_within(part.path, name) and not list_enclosing_arrays(table, part.path) for part in table.part_defaults
    )


def has_new_key_rules(table: TableDefinition) -> bool:
    """Return True if the table has rules that a node without ``Capability.KEY_RULES`` would misread."""
    paths = (*table.required_parts, *(part.path for part in table.part_defaults))
    return (
        any(part.is_generated for part in table.part_defaults)
        or any(check.array_path for check in table.checks)
        or any(list_enclosing_arrays(table, path) for path in paths)
    )
