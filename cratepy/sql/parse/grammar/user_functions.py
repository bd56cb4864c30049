"""Parses CREATE and DROP of functions and aggregates."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.dump_hints import read_hints
from cratepy.sql.parse.excluded_features import name_excluded_feature
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.statement_tree import FunctionNode
from cratepy.sql.parse.tokens import STRING, Cursor
from cratepy.sql.parse.tree import TypeName


def parse_function_statement(cursor: Cursor, *, is_drop: bool, or_replace: bool = False) -> FunctionNode:
    """Parse the rest of CREATE or DROP for a FUNCTION or AGGREGATE. The cursor is at that keyword."""
    is_aggregate = cursor.advance() == "aggregate"
    is_optional = or_replace or (is_drop and cursor.take_words("if", "exists"))
    name = parse_qualified_name(cursor)
    node = FunctionNode(
        name=name,
        parameters=cursor.parse_parenthesized(lambda: _parse_parameter(cursor)),
        is_aggregate=is_aggregate,
        is_optional=is_optional,
    )
    if is_drop:
        return node
    cursor.expect("returns")
    start, result = cursor.start, parse_type(cursor)
    is_aggregate = is_aggregate or "aggregate" in read_hints(cursor.snippet(start, cursor.index))
    source = cursor.string() if cursor.take("as") else None
    cursor.expect("language")
    language = cursor.string().lower() if cursor.key == STRING else cursor.any_word()
    if source is None:
        cursor.expect("as")
        source = cursor.string()
    if language not in ("javascript", "python") and (excluded := name_excluded_feature(cursor)) is not None:
        raise excluded
    return replace(node, result=result, language=language, source=source, is_aggregate=is_aggregate)


def _parse_parameter(cursor: Cursor) -> TypeName:
    """Parse a parameter, a type with an optional name before it, and return the type."""
    if cursor.peek() == "array" and cursor.peek(2) == "(":
        cursor.any_word()  # As a type, "xs array" would be the standard's spelling of xs[].
    first = parse_type(cursor)
    return first if cursor.key in (",", ")") else parse_type(cursor)
