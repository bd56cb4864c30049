"""Decides whether the columns that a foreign key names allow it to be enforced.

In ``orders (customer) REFERENCES customers (id)``, ``orders`` is the *child* and ``customers`` the *parent*. The
parent's columns must be its primary key or have a unique index, and the types of both sides must be comparable.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.errors import InvalidForeignKey, TypeMismatch
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.schema import ForeignKey, TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.unique_placement import list_key_columns
from cratepy.types.data_types import CHARACTER_KINDS, FLOAT_KINDS, DataType, TypeKind
from cratepy.types.registry import type_oid

#: The SQL that converts the column of a child, by the kind of its parent. For character(n), trailing spaces are trimmed
#: instead, because a cast would cut a longer text, which could then match by mistake.
_CASTS: Final = {
    TypeKind.TEXT: "CAST({} AS text)",
    TypeKind.CHARACTER: "rtrim({}, ' ')",
    TypeKind.REAL: "CAST({} AS real)",
    TypeKind.DOUBLE: "CAST({} AS double precision)",
}


def is_primary_key(table: TableDefinition, columns: Sequence[str]) -> bool:
    """Return True if these are the columns of the primary key, in any order."""
    return sorted(columns) == sorted(table.primary_key)


def find_unique_index(table: TableDefinition, columns: Sequence[str]) -> SortedIndexDefinition | None:
    """Return a unique index of exactly these columns, in any order, that is known to hold for all rows."""
    for index in table.unique_indexes:
        # A partial index covers only some rows, and one that is still being added is not verified for the older rows.
        holds = index.condition is None and table.is_verified(index) and not index.may_have_duplicates
        if holds and len(index.keys) == len(columns) and sorted(list_key_columns(table, index)) == sorted(columns):
            return index
    return None


def is_unique_key(table: TableDefinition, columns: Sequence[str]) -> bool:
    """Return True if a foreign key may refer to these columns."""
    return is_primary_key(table, columns) or find_unique_index(table, columns) is not None


def has_child_index(child: TableDefinition, key: ForeignKey) -> bool:
    """Return True if the children of a parent are found without a scan: by their primary key, or by an index."""
    # An index helps if it begins with one of the key's columns. A first key without a source is an expression, and an
    # index with a failure is not searched.
    indexes = (index for index in child.sorted_indexes if index.keys[0].source and not index.failure)
    leading = [*child.primary_key[:1], *(list_key_columns(child, index)[0] for index in indexes)]
    return any(name in key.columns for name in leading)


def format_child_index(child: TableDefinition, key: ForeignKey) -> str:
    """Return the statement that creates an index for the columns of a key."""
    columns = ", ".join(map(format_identifier, key.columns))
    return f"CREATE INDEX ON {format_identifier(child.name.schema, child.name.name)} ({columns})"


def is_cast_to_parent(child: DataType, parent: DataType) -> bool:
    """Return True if a child's values are compared after a cast that may round them, or drop their trailing spaces.

    As in PostgreSQL, the text ``'a '`` refers to the character(3) ``'a'``, and the integer 16777217 to the real
    16777216. A comparison without the cast would miss those children.
    """
    return child.kind != parent.kind and parent.kind in _CASTS and child.kind not in FLOAT_KINDS


def format_child_value(column: str, child: DataType, parent: DataType) -> str:
    """Return the SQL that is compared with the key of a parent, given that for the column of its child."""
    return _CASTS[parent.kind].format(column) if is_cast_to_parent(child, parent) else column


def check_key_columns(child: TableDefinition, key: ForeignKey, parent: TableDefinition) -> None:
    """Raise InvalidForeignKey unless a key refers to a unique key, and TypeMismatch unless their types compare."""
    if len(set(key.target_columns)) < len(key.target_columns):
        raise InvalidForeignKey("foreign key referenced-columns list must not contain duplicates")
    if not is_unique_key(parent, key.target_columns):
        raise InvalidForeignKey(
            f'there is no unique constraint matching given keys for referenced table "{parent.name.name}"'
        )
    check_key_types(child, key, parent)


def check_key_types(child: TableDefinition, key: ForeignKey, parent: TableDefinition) -> None:
    """Raise TypeMismatch unless each column of a key can be compared with the one that it refers to."""
    for name, target_name in zip(key.columns, key.target_columns, strict=True):
        column, target = child.column(name), parent.column(target_name)
        if column is not None and target is not None and not _may_refer(column.type, target.type):
            raise TypeMismatch(
                f'foreign key constraint "{key.name}" cannot be implemented: key columns "{name}" and '
                f'"{target_name}" are of incompatible types: {column.type.name} and {target.type.name}'
            )


def _may_refer(child: DataType, parent: DataType) -> bool:
    """Apply PostgreSQL's rule, except that dates and times need the same kind, so that no time zone matters."""
    # Arrays, and the named types (enums, composites and ranges), need the very same type on both sides.
    if child.element is not None or parent.element is not None or child.named is not None:
        return type_oid(child) == type_oid(parent)
    if child.kind == parent.kind or (child.kind in CHARACTER_KINDS and parent.kind in CHARACTER_KINDS):
        return True
    if parent.kind in FLOAT_KINDS:
        return child.is_numeric
    return child.is_integer and parent.is_numeric
