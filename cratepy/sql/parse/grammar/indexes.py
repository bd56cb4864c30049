"""Parses CREATE INDEX and DROP INDEX."""

from __future__ import annotations

from cratepy.errors import ParsingError, UnsupportedFeature
from cratepy.sql.parse.grammar.expressions import parse_expression
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.statement_tree import CreateIndexNode, DropIndexNode, IndexKeyNode
from cratepy.sql.parse.tokens import Cursor


def parse_index_statement(cursor: Cursor) -> CreateIndexNode | DropIndexNode | None:
    """Parse either statement. For any other statement or an unknown form, return None and leave the cursor as it is."""
    start = cursor.index
    found: CreateIndexNode | DropIndexNode | None = None
    try:
        if cursor.take_words("create", "index"):
            found = _parse_create(cursor)
        elif cursor.take_words("drop", "index"):
            found = _parse_drop(cursor)
    except (ParsingError, UnsupportedFeature):
        found = None
    if found is None or cursor.key:
        cursor.rewind(start)
        return None
    return found


def _parse_create(cursor: Cursor) -> CreateIndexNode:
    cursor.take("concurrently")  # No build blocks writes.
    cursor.take_words("if", "not", "exists")
    name = None if cursor.key == "on" else cursor.name()
    cursor.expect("on")
    cursor.take("only")
    table = parse_qualified_name(cursor)
    method = cursor.any_word() if cursor.take("using") else "btree"
    cursor.expect("(")
    keys = cursor.parse_list(_parse_key)
    cursor.expect(")")
    return CreateIndexNode(name=name, table=table, method=method, keys=keys)


def _parse_key(cursor: Cursor) -> IndexKeyNode:
    start = cursor.start
    expression = parse_expression(cursor)
    text = cursor.snippet(start, cursor.index)
    is_descending = not cursor.take("asc") and cursor.take("desc")
    nulls_first = True if cursor.take_words("nulls", "first") else False if cursor.take_words("nulls", "last") else None
    return IndexKeyNode(expression=expression, text=text, is_descending=is_descending, nulls_first=nulls_first)


def _parse_drop(cursor: Cursor) -> DropIndexNode:
    cursor.take("concurrently")
    cursor.take_words("if", "exists")
    name = parse_qualified_name(cursor)
    if not cursor.take("cascade"):
        cursor.take("restrict")
    return DropIndexNode(name=name)
