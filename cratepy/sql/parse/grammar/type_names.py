"""Parses type names such as ``int``, ``varchar(3)``, ``timestamp with time zone``, ``object(strict) as (…)`` and
``t[]``.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.sql.parse.statement_tree import ColumnDef
from cratepy.sql.parse.tokens import NUMBER, QUOTED, STRING, Cursor
from cratepy.sql.parse.tree import TypeName
from cratepy.types.data_types import RANGES
from cratepy.types.registry import TYPE_NAMES

#: The first words of the types that can prefix a literal, as in ``date '2020-01-01'``.
TYPE_WORDS: Final = frozenset(name.split(" ")[0] for name in TYPE_NAMES if name[0] != '"') - {
    "interval",
    "object",
    "unknown",
    *RANGES,
}


def is_typed_literal(cursor: Cursor) -> bool:
    """Return True if the cursor is at a type name that is followed by a string literal."""
    ahead = 1
    match cursor.key:
        case "double" if cursor.peek() == "precision":
            ahead = 2
        case "timestamp" | "time" if cursor.peek() in ("with", "without"):
            ahead = 4
        case "character" if cursor.peek() == "varying":
            ahead = 2
    if cursor.peek(ahead) == "(" and cursor.peek(ahead + 1) == NUMBER:
        ahead += 5 if cursor.peek(ahead + 2) == "," else 3
        ahead += 3 * (cursor.peek(ahead) in ("with", "without") and cursor.peek(ahead + 1) == "time")
    return cursor.peek(ahead) == STRING


def skip_array_sizes(cursor: Cursor, written: TypeName) -> TypeName:
    """Return a column's type with the dimensions of ``[3][3]``, whose sizes PostgreSQL ignores too."""
    while cursor.take_words("[", NUMBER, "]") or cursor.take_words("[", "]"):
        written = replace(written, depth=written.depth + 1)
    return written


def parse_type(cursor: Cursor) -> TypeName:
    """Parse a type with its parameters and array brackets. The analyzer checks whether it exists."""
    if cursor.key == "array" and cursor.peek() == "(":
        cursor.advance()
        cursor.advance()
        element = parse_type(cursor)
        cursor.expect(")")
        written = replace(element, depth=element.depth + 1)
    elif cursor.key == "object":
        cursor.advance()
        written = _parse_object_type(cursor)
    else:
        written = _parse_named_type(cursor)
    depth = written.depth
    if cursor.take("array"):  # The standard's spelling of ``[]``. As in PostgreSQL, a size is ignored.
        depth += 1
        if cursor.take("["):
            cursor.integer()
            cursor.expect("]")
    while cursor.key == "[" and cursor.peek() == "]":
        cursor.advance()
        cursor.advance()
        depth += 1
    return replace(written, depth=depth)


def _parse_named_type(cursor: Cursor) -> TypeName:
    """Parse a possibly qualified type name and its numeric parameters."""
    cursor.type_names.add(cursor.index)
    is_quoted = cursor.key == QUOTED
    name = cursor.any_word()
    schema = None
    while cursor.take("."):
        schema = name
        is_quoted = cursor.key == QUOTED
        name = cursor.any_word()
    if not is_quoted:
        name = _complete_type_name(cursor, name)
    arguments: tuple[int, ...] = ()
    if cursor.key == "(" and cursor.peek() == NUMBER:
        cursor.advance()
        arguments = cursor.parse_list(Cursor.integer)
        cursor.expect(")")
        if name in ("timestamp", "time"):
            name = _complete_type_name(cursor, name)
    return TypeName(name, arguments, is_quoted=is_quoted, schema=schema)


def _complete_type_name(cursor: Cursor, name: str) -> str:
    """Consume the remaining words of a multi-word type that begins with ``name``, and return the full name."""
    if name == "double" and cursor.take("precision"):
        return "double precision"
    if name in ("timestamp", "time"):
        if cursor.take_words("with", "time", "zone"):
            return f"{name} with time zone"
        if cursor.take_words("without", "time", "zone"):
            return f"{name} without time zone"
    if name == "interval" and cursor.peek() == "to" and cursor.peek(2) == "second":
        cursor.rewind(cursor.index + 3)  # Fields that go down to seconds cut nothing off.
    if name == "nchar" or (name == "national" and (cursor.take("character") or cursor.take("char"))):
        return "nchar varying" if cursor.take("varying") else "nchar"
    if name in ("character", "char") and cursor.take("varying"):
        return "character varying"
    return name


def _parse_object_type(cursor: Cursor) -> TypeName:
    """Parse the optional column policy and sub-columns that follow OBJECT."""
    policy = None
    if cursor.key == "(" and cursor.peek() in ("dynamic", "strict", "ignored"):
        cursor.advance()
        policy = cursor.advance()
        cursor.expect(")")
    columns: tuple[ColumnDef, ...] | None = None
    if cursor.key == "as" and cursor.peek() == "(":
        from cratepy.sql.parse.grammar.table_elements import parse_column  # columns and types import each other

        cursor.advance()
        cursor.advance()
        parts = [parse_column(cursor)]
        while cursor.take(","):
            parts.append(parse_column(cursor))
        cursor.expect(")")
        columns = tuple(parts)
    return TypeName("object", columns=columns, policy=policy)
