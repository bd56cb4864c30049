"""Parses and checks the table setting ``sort_key``, and says by which columns a table's merged segments are sorted.

``parse_sort_key`` turns ``tags['host'], TS`` into the *paths* ``tags['host']`` and ``ts``. ``find_sort_sources`` gives
the names under which those are stored, such as ``c3['host']`` and ``c1``.

A sort key changes no result. A part of it that cannot be used, such as a key that no object has had yet, is left out.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import is_scalar_subcolumn_type, split_path, subcolumn_at
from cratepy.types.data_types import UNDEFINED, DataType, TypeKind

#: The columns of a declared sort key.
SORT_KEY_COLUMNS_MAX: Final = 16

SORT_KEY: Final = "sort_key"

_PLAIN_NAME: Final = re.compile(r"[a-z_][a-z0-9_]*")
_PART: Final = re.compile(
    r"""\s*(?:(?P<plain>[^\W\d]\w*)|"(?P<quoted>(?:[^"]|"")+)")(?P<keys>(?:\['(?:[^']|'')*'\])*)\s*"""
)


def parse_sort_key(table: TableDefinition, value: object) -> tuple[str, ...] | None:
    """Return the paths that a value of the setting lists, or None for the default. Raises SQLParseError."""
    if value is None:
        return None
    text, paths, position = str(value).strip(), list[str](), 0
    while text and position <= len(text):
        part = _PART.match(text, position)
        if part is None or text[part.end() : part.end() + 1] not in ("", ","):
            raise SQLParseError(
                f"Failed to parse value [{text}] for setting [{SORT_KEY}]: list columns without expressions or "
                "directions, as in 'device, time'"
            )
        name = part["plain"].lower() if part["plain"] else part["quoted"].replace('""', '"')
        path = name + part["keys"]
        if (obstacle := _find_obstacle(table, path)) is not None:
            raise SQLParseError(f"The {SORT_KEY} {obstacle}")
        if path in paths:
            raise SQLParseError(f"The {SORT_KEY} names the column {path} more than once")
        paths.append(path)
        if len(paths) > SORT_KEY_COLUMNS_MAX:
            raise SQLParseError(f"A {SORT_KEY} can have at most {SORT_KEY_COLUMNS_MAX} columns")
        position = part.end() + 1
    return tuple(paths)


def _find_obstacle(table: TableDefinition, path: str) -> str | None:
    """Return why a sort key cannot have the path, or None if it is a scalar or an object key without a type yet."""
    name, keys = split_path(path)
    column = next((column for column in table.visible_columns if column.name == name), None)
    kind: DataType | None = None if column is None else column.type
    for key in keys:
        if kind is None or kind.kind != TypeKind.OBJECT:
            kind = None
            break
        if kind.policy == "ignored":
            return f"cannot have {path}, which is in an IGNORED object"
        if kind.field(key) in (None, UNDEFINED) and kind.policy != "strict":
            return None
        kind = kind.field(key)
    if kind is None:
        return f"names the column {path}, which table '{table.name}' does not have"
    if not is_scalar_subcolumn_type(kind):
        return f"cannot have {path}: it takes numbers, times, booleans and texts, and NUMERIC needs a precision"
    return None


def _list_usable(table: TableDefinition) -> list[str]:
    """Return the declared sort key without the parts to which a write or ALTER TABLE has given an unsuitable type."""
    return [path for path in table.sort_key or () if _find_obstacle(table, path) is None]


def show_sort_key(table: TableDefinition) -> str | None:
    """Return the setting's value that declares the table's sort key again, or None if it has the default."""
    return None if table.sort_key is None else format_sort_key(_list_usable(table))


def format_sort_key(paths: Iterable[str]) -> str:
    """Return the value of the setting that lists these paths."""
    parts = (split_path(path) for path in paths)
    return ", ".join(
        subcolumn_path(name if _PLAIN_NAME.fullmatch(name) else quoted_name(name), *keys) for name, keys in parts
    )


def change_sort_key(
    table: TableDefinition, change: Callable[[tuple[str, ...]], Iterable[str]]
) -> tuple[str, ...] | None:
    """Return the table's declared sort key after some of its columns are renamed or dropped by ``change``."""
    if not table.sort_key:
        return table.sort_key
    return tuple(dict.fromkeys(change(table.sort_key))) or None


def carry_sort_key(old: TableDefinition, new: TableDefinition) -> tuple[str, ...] | None:
    """Return the declared sort key of ``old`` for ``new``, a later definition in which columns may have other names."""
    names = {column.oid: column.name for column in new.columns}
    renamed = {column.name: names.get(column.oid, column.name) for column in old.columns}
    return change_sort_key(
        old, lambda paths: (subcolumn_path(renamed.get(name, name), *keys) for name, keys in map(split_path, paths))
    )


def find_sort_sources(definition: TableDefinition) -> tuple[str, ...]:
    """Return the storage names of the columns and sub-columns of the sort key, which defaults to the primary key."""
    sources = []
    for path in definition.primary_key if definition.sort_key is None else _list_usable(definition):
        name, keys = split_path(path)
        if (column := definition.column(name)) is None:
            continue
        if not keys:
            sources.append(f"c{column.oid}")
        elif (leaf := subcolumn_at(f"c{column.oid}", column.type, keys)) is not None:
            sources.append(leaf.source)
    return tuple(sources)
