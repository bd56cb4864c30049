"""Parses the statements for foreign servers, user mappings and foreign tables."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.statement_tree import ForeignNode
from cratepy.sql.parse.tokens import Cursor
from cratepy.sql.parse.tree import TypeName


def parse_foreign(cursor: Cursor, action: str) -> ForeignNode | None:
    """Parse the rest of CREATE, ALTER or DROP for a server, user mapping or foreign table.

    Return None for other objects.
    """
    kinds = ("server",) if action == "alter" else ("server", "user mapping", "foreign table")
    kind = next((words for words in kinds if cursor.take_words(*words.split())), None)
    if kind is None:
        return None
    is_optional = cursor.take_words("if", "exists") if action == "drop" else cursor.take_words("if", "not", "exists")
    names = [_parse_mapped_user(cursor) if kind == "user mapping" else parse_qualified_name(cursor)]
    while action == "drop" and kind != "user mapping" and cursor.take(","):
        names.append(parse_qualified_name(cursor))
    node = ForeignNode(action=action, kind=kind, names=tuple(names), is_optional=is_optional)
    if (action, kind) == ("create", "foreign table"):
        node = replace(node, columns=cursor.parse_parenthesized(lambda: _parse_column(cursor)))
    if action == "create" or kind == "user mapping":
        for word in ("foreign", "data", "wrapper") if kind == "server" else ("server",):
            cursor.expect(word)
        node = replace(node, server=cursor.name())
    if action == "drop":
        return replace(node, cascade=not cursor.take("restrict") and cursor.take("cascade"))
    return (
        replace(node, options=cursor.parse_parenthesized(lambda: _parse_option(cursor)))
        if cursor.take("options")
        else node
    )


def parse_import(cursor: Cursor) -> ForeignNode:
    """Parse IMPORT FOREIGN SCHEMA.

    The node's only name is (remote schema, local schema, listed tables …). Its ``is_optional`` is True if the tables
    are listed by LIMIT TO, and False otherwise.
    """
    for word in ("import", "foreign", "schema"):
        cursor.expect(word)
    remote, is_limited = cursor.name(), cursor.take_words("limit", "to")
    tables = cursor.parse_parenthesized(cursor.name) if is_limited or cursor.take("except") else ()
    cursor.expect("from")
    cursor.expect("server")
    server = cursor.name()
    cursor.expect("into")
    return ForeignNode(
        action="import",
        kind="foreign schema",
        names=((remote, cursor.name(), *tables),),
        server=server,
        is_optional=is_limited,
    )


def _parse_mapped_user(cursor: Cursor) -> tuple[str, ...]:
    """Parse ``FOR user`` of a user mapping. An empty result means the session's user."""
    cursor.expect("for")
    return () if any(map(cursor.take, ("user", "current_user", "current_role"))) else (cursor.name(),)


def _parse_column(cursor: Cursor) -> tuple[str, TypeName]:
    """Parse the name and type of a foreign table's column. NOT NULL is ignored; the other database enforces it."""
    column = cursor.name(), parse_type(cursor)
    _ = cursor.take_words("not", "null") or cursor.take("null")
    return column


def _parse_option(cursor: Cursor) -> tuple[str, str, str]:
    """Parse one entry of OPTIONS into (``add``, ``set`` or ``drop``; name; value)."""
    change = cursor.advance() if cursor.key in ("add", "set", "drop") else "add"
    return change, cursor.any_word(), "" if change == "drop" else cursor.string()
