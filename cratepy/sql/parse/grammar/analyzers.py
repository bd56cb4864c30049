"""Parses CREATE ANALYZER and DROP ANALYZER. Source: ``createStmt #createAnalyzer`` in CrateDB's ``SqlBaseParser``."""

from __future__ import annotations

from typing import Any

from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.table_elements import parse_setting_name, parse_setting_value, parse_settings
from cratepy.sql.parse.tokens import Cursor


def parse_create_analyzer(cursor: Cursor) -> statement_tree.CreateAnalyzerNode:
    """Parse ``name [EXTENDS name] [WITH] (element, …)`` after CREATE ANALYZER."""
    name = cursor.name()
    extends = cursor.name() if cursor.take("extends") else None
    cursor.take("with")
    cursor.expect("(")
    fields: dict[str, Any] = {}
    settings: list[tuple[str, tree.Node]] = []
    while True:
        if cursor.key == "tokenizer" and cursor.peek() != "=":
            _take_once(cursor, fields, "tokenizer")
            fields["tokenizer"] = _parse_component(cursor)
        elif cursor.key in ("token_filters", "char_filters") and cursor.peek() == "(":
            kind = cursor.key
            _take_once(cursor, fields, kind)
            fields[kind] = _parse_components(cursor)
        else:
            setting = parse_setting_name(cursor)
            cursor.expect("=")
            settings.append((setting, parse_setting_value(cursor)))
        if not cursor.take(","):
            cursor.expect(")")
            return statement_tree.CreateAnalyzerNode(name=name, extends=extends, settings=tuple(settings), **fields)


def _take_once(cursor: Cursor, fields: dict[str, Any], kind: str) -> None:
    """Consume the keyword of an analyzer element. Raises a syntax error if that element has already been given."""
    if kind in fields:
        raise cursor.error()
    cursor.advance()


def _parse_components(cursor: Cursor) -> tuple[statement_tree.AnalyzerComponent, ...]:
    """Parse a parenthesized list of token filters or character filters."""
    cursor.expect("(")
    parts = cursor.parse_list(_parse_component)
    cursor.expect(")")
    return parts


def _parse_component(cursor: Cursor) -> statement_tree.AnalyzerComponent:
    """Parse a tokenizer or filter: ``name [WITH (settings)]``."""
    name = cursor.any_word()
    return statement_tree.AnalyzerComponent(name, parse_settings(cursor) if cursor.take("with") else ())


def parse_drop_analyzer(cursor: Cursor) -> statement_tree.DropAnalyzerNode:
    """Parse the name after DROP ANALYZER."""
    return statement_tree.DropAnalyzerNode(cursor.name())
