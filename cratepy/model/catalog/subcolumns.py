"""Determines which scalar fields of an object column are read as separate columns (sub-columns) from segments.

Scans, statistics and plans refer to a sub-column by its physical name, such as ``c5['a']['b']``, with quotes in keys
doubled. The planner and storage both use this module, so storage has every sub-column that a plan asks for.

A sub-column is a declared scalar, or array of scalars, that is reached through objects that are not IGNORED. Inside an
array of objects it is the array of the field's values, like the subscript expression. A field whose type is still
unknown has no sub-column.

A label that a table has kept beyond its limit on columns is not declared, but is scanned like a sub-column of the type
text. Its name, such as ``c5['a']::text``, says so, and no segment has a column of that name. The result of
``field_text(o, 'a.b')`` is scanned in the same way, as ``c5['a.b']::field``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.types.data_types import TEXT, DataType, TypeKind, array_of

#: The scalar kinds that are worth storing as separate columns.
_KINDS: Final = frozenset(
    {
        TypeKind.BOOLEAN, TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT, TypeKind.REAL,
        TypeKind.DOUBLE, TypeKind.NUMERIC, TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.IP, TypeKind.UUID,
        TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.DATE,
    }
)  # fmt: skip
_UNDECLARED_SUFFIX: Final = "::text"
_FIELD_SUFFIX: Final = "::field"
_SUFFIXES: Final = (_UNDECLARED_SUFFIX, _FIELD_SUFFIX)


class Subcolumn(msgspec.Struct, frozen=True, omit_defaults=True):
    """A field of an object column that is stored as a separate column.

    ``base`` is the object column's source, ``path`` the keys below it, and ``type`` the type of the subscript
    expression. If the path crosses an array of objects, ``array_at`` is the number of keys before that array and the
    type is an array.
    """

    base: str
    path: tuple[str, ...]
    type: DataType
    array_at: int | None = None
    is_declared: bool = True
    #: True for the result of ``field_text``, whose path has only the name. It is never declared.
    is_field: bool = False

    @property
    def source(self) -> str:
        """Return the name by which scans read this sub-column: its base column and subscript path."""
        suffix = "" if self.is_declared else _FIELD_SUFFIX if self.is_field else _UNDECLARED_SUFFIX
        return subcolumn_path(self.base, *self.path) + suffix


class SubcolumnsBySource(dict[str, Subcolumn]):
    """Sub-columns by source. A lookup also finds any undeclared key, and iteration yields only the declared ones."""

    def __missing__(self, source: str) -> Subcolumn:
        if not source.endswith(_SUFFIXES):
            raise KeyError(source)
        return Subcolumn(*split_path(source), TEXT, is_declared=False, is_field=source.endswith(_FIELD_SUFFIX))

    def __contains__(self, source: Any) -> bool:
        return super().__contains__(source) or source.endswith(_SUFFIXES)

    def get(self, source: str, default: Any = None, /) -> Any:
        """Return the sub-column with this source, or ``default``."""
        return self[source] if source.endswith(_SUFFIXES) else super().get(source, default)


def subcolumns_of(column: ColumnDefinition) -> Iterator[Subcolumn]:
    """Yield the sub-columns of a column in field order: the object keys that are stored as separate columns.

    These are the keys of a supported scalar type or an array of one. Keys of ignored objects, and keys below more than
    one array of objects, are left out. A column that holds no objects has none.
    """
    base = f"c{column.oid}"
    data_type = column.type
    if data_type.kind == TypeKind.OBJECT:
        yield from _walk_subcolumns(base, (), data_type, None)
    elif data_type.element is not None and data_type.element.kind == TypeKind.OBJECT:
        yield from _walk_subcolumns(base, (), data_type.element, 0)


def _walk_subcolumns(
    base: str, path: tuple[str, ...], data_type: DataType, array_at: int | None
) -> Iterator[Subcolumn]:
    """Yield the sub-columns below the object type at ``path``, recursively."""
    if data_type.policy == "ignored":
        return
    for part in data_type.fields:
        inner = (*path, part.name)
        if part.type.kind == TypeKind.OBJECT:
            yield from _walk_subcolumns(base, inner, part.type, array_at)
        elif part.type.element is not None and part.type.element.kind == TypeKind.OBJECT:
            if array_at is None:
                yield from _walk_subcolumns(base, inner, part.type.element, len(inner))
        elif _is_subcolumn_type(part.type):
            yield Subcolumn(base, inner, part.type if array_at is None else array_of(part.type), array_at)


def _is_subcolumn_type(data_type: DataType) -> bool:
    """Return True if a field of this type, a supported scalar or an array of one, is stored as a sub-column."""
    return is_scalar_subcolumn_type(data_type if data_type.element is None else data_type.element)


def is_scalar_subcolumn_type(data_type: DataType) -> bool:
    """Return True for the scalar types that are stored as sub-columns."""
    if data_type.kind == TypeKind.NUMERIC and data_type.precision is None:
        return False
    return data_type.kind in _KINDS


def subcolumn_at(base: str, data_type: DataType, path: tuple[str, ...]) -> Subcolumn | None:
    """Return the sub-column at ``path`` in a column of this type, or None if that key is not stored as one.

    ``base`` is the column's storage name, ``c<oid>``.
    """
    array_at: int | None = None
    for depth, key in enumerate(path):
        if data_type.element is not None and array_at is None:
            data_type, array_at = data_type.element, depth
        part = data_type.field(key) if data_type.kind == TypeKind.OBJECT and data_type.policy != "ignored" else None
        if part is None:
            return None
        data_type = part
    if not path or not _is_subcolumn_type(data_type):
        return None
    return Subcolumn(base, path, data_type if array_at is None else array_of(data_type), array_at)


def undeclared_text_at(base: str, data_type: DataType, path: tuple[str, ...]) -> Subcolumn | None:
    """Return the sub-column that reads the strings at ``path``, or None unless that is an undeclared key.

    Only dynamic and strict objects may lead to it, and no array.
    """
    found: DataType | None = data_type
    for key in path:
        if found is None or found.kind != TypeKind.OBJECT or found.policy == "ignored":
            return None
        found = found.field(key)
    return Subcolumn(base, path, TEXT, is_declared=False) if found is None else None


class KeyColumn(msgspec.Struct, frozen=True, rename={"subcolumn": "leaf"}):
    """A column or sub-column that is part of the primary key or that routes rows."""

    name: str
    #: The oid of the column, or of the object column that contains the sub-column.
    oid: int
    type: DataType
    subcolumn: Subcolumn | None = None

    @property
    def source(self) -> str:
        """Return the name by which scans read this key column: ``c<oid>``, or the path of its sub-column."""
        return f"c{self.oid}" if self.subcolumn is None else self.subcolumn.source


_SUBSCRIPT: Final = re.compile(r"\['((?:[^']|'')*)'\]")


def find_key_column(definition: TableDefinition, name: str) -> KeyColumn | None:
    """Resolve a name such as ``id`` or ``o['id']``, as used in a primary, routing or partition key.

    Return None if it is neither a column nor a sub-column outside any array of objects. Membership in a key is not
    checked.
    """
    column = definition.column(name)
    if column is not None:
        return KeyColumn(name, column.oid, column.type)
    base, path = split_path(name)
    column = definition.column(base)
    subcolumn = None if column is None else subcolumn_at(f"c{column.oid}", column.type, path)
    if column is None or subcolumn is None or subcolumn.array_at is not None:
        return None
    return KeyColumn(name, column.oid, subcolumn.type, subcolumn)


def get_key_column(definition: TableDefinition, name: str) -> KeyColumn:
    """Resolve a name that is known to be in the table's key, like :func:`find_key_column`."""
    found = find_key_column(definition, name)
    assert found is not None, f"no column {name}"
    return found


def split_path(name: str) -> tuple[str, tuple[str, ...]]:
    """Split a path such as ``o['a']['b']`` into the column name and the keys.

    This is the inverse of ``subcolumn_path``.
    """
    found = _SUBSCRIPT.search(name)
    if found is None:
        return name, ()
    return name[: found.start()], tuple(key.replace("''", "'") for key in _SUBSCRIPT.findall(name[found.start() :]))


def is_subcolumn_source(source: str) -> bool:
    """Return True if a physical column name refers to a sub-column."""
    return source.startswith("c") and "[" in source
