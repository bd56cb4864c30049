"""Parses CREATE and REFRESH MATERIALIZED VIEW. ALTER and DROP share the grammar of tables."""

from __future__ import annotations

from cratepy.model.catalog.dump_hints import read_hints
from cratepy.sql.parse.grammar.queries import parse_qualified_name, parse_query
from cratepy.sql.parse.grammar.table_elements import open_hint, parse_table_layout
from cratepy.sql.parse.statement_tree import CreateMaterializedViewNode, CreateTableNode, RefreshMaterializedViewNode
from cratepy.sql.parse.tokens import Cursor


def parse_create_materialized_view(cursor: Cursor) -> CreateMaterializedViewNode:
    """Parse what follows CREATE MATERIALIZED VIEW."""
    if_not_exists = cursor.take_words("if", "not", "exists")
    named = CreateTableNode(name=parse_qualified_name(cursor), if_not_exists=if_not_exists)
    columns, table = _parse_columns_and_layout(cursor, named)
    start = cursor.start
    cursor.expect("as")
    hints = read_hints(cursor.snippet(start, cursor.index))
    if hint := hints.get("table"):
        with open_hint(hint) as inner:
            columns, table = _parse_columns_and_layout(inner, named)
    start = cursor.start
    parse_query(cursor)
    text = cursor.snippet(start, cursor.index)
    return CreateMaterializedViewNode(
        table=table, columns=tuple(columns), text=text, has_data=parse_data(cursor), zone=hints.get("zone")
    )


def _parse_columns_and_layout(cursor: Cursor, table: CreateTableNode) -> tuple[list[str], CreateTableNode]:
    """Parse the optional names of a view's columns, and the clauses of the table that stores it."""
    columns: list[str] = []
    if cursor.take("("):
        while not columns or cursor.take(","):
            columns.append(cursor.name())
        cursor.expect(")")
    return columns, parse_table_layout(cursor, table)


def parse_refresh_materialized_view(cursor: Cursor) -> RefreshMaterializedViewNode:
    """Parse what follows REFRESH MATERIALIZED VIEW. CONCURRENTLY changes nothing, since no refresh blocks readers."""
    if cursor.peek() not in ("", "."):
        cursor.take("concurrently")
    return RefreshMaterializedViewNode(name=parse_qualified_name(cursor), has_data=parse_data(cursor))


def parse_data(cursor: Cursor) -> bool:
    """Parse an optional WITH [NO] DATA, and return False for WITH NO DATA."""
    if not cursor.take("with"):
        return True
    has_data = not cursor.take("no")
    cursor.expect("data")
    return has_data
