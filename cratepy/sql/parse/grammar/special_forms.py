"""Parses calls with special syntax: CAST, EXTRACT, TRIM, SUBSTRING, POSITION, INTERVAL, MATCH, and calls without
parentheses.

Each becomes an ordinary node. For example, ``extract(day from x)`` is the function ``extract`` with the field as a
string.
"""

from __future__ import annotations

from typing import Final

from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.tokens import STRING, Cursor
from cratepy.sql.parse.tree import Node

#: The canonical name of each function that is called without parentheses.
BARE_CALLS: Final = {
    "current_date": "current_date",
    "current_time": "current_time",
    "current_timestamp": "current_timestamp",
    "current_user": "current_user",
    "current_role": "current_role",
    "session_user": "session_user",
    "user": "current_user",
    "current_catalog": "current_catalog",
    "current_schema": "current_schema",
}
_UNITS: Final = frozenset({"year", "month", "week", "day", "hour", "minute", "second"})


def parse_special_form(cursor: Cursor) -> Node | None:
    """Parse a call with special syntax, such as CAST or EXTRACT. Return None if none begins at the cursor."""
    key = cursor.key
    if key in BARE_CALLS and cursor.peek() not in ("(", "."):
        if key == "current_schema" and cursor.peek() == ".":
            return None
        cursor.advance()
        return tree.Function((BARE_CALLS[key],), without_parentheses=True)
    if cursor.peek() == STRING and key == "interval":
        return _parse_interval(cursor)
    if key == "interval" and cursor.peek() in ("+", "-") and cursor.peek(2) == STRING:
        return _parse_interval(cursor)
    if cursor.peek() != "(":
        return None
    match key:
        case "cast" | "try_cast":
            return _parse_cast(cursor)
        case "extract":
            return _parse_extract(cursor)
        case "trim":
            return _parse_trim(cursor)
        case "substring" | "substr":
            return _parse_substring(cursor)
        case "position":
            return _parse_position(cursor)
        case "match":
            return _parse_match(cursor)
        case _:
            return None


def _parse_expression(cursor: Cursor) -> Node:
    """Call ``parse_expression``, which is imported lazily to break an import cycle."""
    from cratepy.sql.parse.grammar.expressions import parse_expression  # expressions and calls import each other

    return parse_expression(cursor)


def _parse_value(cursor: Cursor) -> Node:
    """Call ``parse_value``, which is imported lazily to break an import cycle."""
    from cratepy.sql.parse.grammar.expressions import parse_value  # as above

    return parse_value(cursor)


def _parse_cast(cursor: Cursor) -> Node:
    is_try = cursor.advance() == "try_cast"
    cursor.expect("(")
    operand = _parse_expression(cursor)
    cursor.expect("as")
    written = parse_type(cursor)
    if written.name == "interval" and cursor.key in _UNITS and isinstance(operand, tree.StringLiteral) and not is_try:
        literal = _parse_interval_fields(cursor, operand.value, is_negative=False)
        cursor.expect(")")
        return literal
    cursor.expect(")")
    return tree.CastNode(operand, written, is_try)


def _parse_extract(cursor: Cursor) -> Node:
    cursor.advance()
    cursor.expect("(")
    field = cursor.string() if cursor.key == STRING else cursor.any_word()
    cursor.expect("from")
    operand = _parse_expression(cursor)
    cursor.expect(")")
    return tree.Function(("extract",), (tree.StringLiteral(field.lower()), operand))


def _parse_trim(cursor: Cursor) -> Node:
    cursor.advance()
    cursor.expect("(")
    side = "both"
    has_side = cursor.key in ("leading", "trailing", "both") and cursor.peek() not in (",", ")", "[", "::", ".")
    if has_side:
        side = cursor.advance()
    if cursor.take("from"):
        arguments: tuple[Node, ...] = (_parse_expression(cursor),)
        if cursor.take(","):
            cursor.new_syntax.append("trim with a list after FROM")
            arguments += (_parse_expression(cursor),)
    else:
        first = _parse_expression(cursor)
        if cursor.take("from"):
            arguments = (_parse_expression(cursor), first)
        elif cursor.take(","):
            arguments = (first, _parse_expression(cursor))
        else:
            arguments = (first,)
    cursor.expect(")")
    name = {"both": "trim", "leading": "ltrim", "trailing": "rtrim"}[side]
    return tree.Function((name,), arguments, label="trim")


def _parse_substring(cursor: Cursor) -> Node:
    """Parse ``substring(x FROM n FOR m)``, ``substring(x FROM 'regex')`` or the ordinary call."""
    name = cursor.advance()
    cursor.expect("(")
    if cursor.take(")"):
        return tree.Function((name,))
    arguments = [_parse_expression(cursor)]
    if cursor.take("similar"):
        pattern = _parse_value(cursor)
        cursor.expect("escape")
        return _finish_similar_substring(cursor, arguments[0], pattern, _parse_expression(cursor))
    if cursor.take("from"):
        arguments.append(_parse_expression(cursor))
        if cursor.take("for"):
            count = _parse_expression(cursor)
            if isinstance(count, tree.StringLiteral) and len(count.value) == 1 and not count.value.isdigit():
                return _finish_similar_substring(cursor, arguments[0], arguments[1], count)
            arguments.append(count)
    elif cursor.take("for"):
        count = _parse_expression(cursor)
        if cursor.key == "from":
            cursor.new_syntax.append("substring with FROM after FOR")
        arguments += [_parse_expression(cursor) if cursor.take("from") else tree.NumberLiteral("1"), count]
    else:
        while cursor.take(","):
            arguments.append(_parse_expression(cursor))
    cursor.expect(")")
    return tree.Function((name,), tuple(arguments))


def _finish_similar_substring(cursor: Cursor, text: Node, pattern: Node, escape: Node) -> Node:
    """Consume the end of ``substring(text SIMILAR pattern ESCAPE escape)``, and return it as a ``regexp_substr``."""
    cursor.expect(")")
    cursor.new_syntax.append("substring with a pattern of SIMILAR TO")
    regex, number_one = tree.Function(("_similar_part_pattern",), (pattern, escape)), tree.NumberLiteral("1")
    arguments = (text, regex, number_one, number_one, tree.StringLiteral(""), number_one)
    return tree.Function(("pg_catalog", "regexp_substr"), arguments, label="substring")


def _parse_position(cursor: Cursor) -> Node:
    """Parse ``position(needle IN haystack)`` as a call of ``strpos``, or else an ordinary call of ``position``."""
    index = cursor.index
    cursor.advance()
    cursor.expect("(")
    needle = _parse_value(cursor)
    if not cursor.take("in"):
        cursor.rewind(index)
        cursor.advance()
        from cratepy.sql.parse.grammar.function_calls import parse_function  # as above

        return parse_function(cursor, ("position",))
    haystack = _parse_expression(cursor)
    cursor.expect(")")
    return tree.Function(("strpos",), (haystack, needle))


def _parse_interval(cursor: Cursor) -> Node:
    cursor.advance()
    is_negative = False
    if cursor.key in ("+", "-"):
        is_negative = cursor.advance() == "-"
    return _parse_interval_fields(cursor, cursor.string(), is_negative=is_negative)


def _parse_interval_fields(cursor: Cursor, text: str, *, is_negative: bool) -> Node:
    """Parse the fields that may follow the text of an interval, such as ``DAY TO SECOND(3)``."""
    unit = end = None
    if cursor.key in _UNITS:
        unit = cursor.advance()
        if cursor.key == "to" and cursor.peek() in _UNITS:
            cursor.advance()
            end = cursor.advance()
    literal = tree.IntervalLiteral(text, unit, end, is_negative)
    if (end or unit) != "second" or not cursor.take("("):
        return literal
    digits = cursor.integer()
    cursor.expect(")")
    return tree.CastNode(literal, tree.TypeName("interval", (digits,)))


def _parse_match(cursor: Cursor) -> Node:
    """Parse ``MATCH(col | (col boost, …), term) [USING method [WITH (options)]]``."""
    cursor.advance()
    cursor.expect("(")
    columns: list[tuple[Node, Node | None]] = []
    if cursor.take("("):
        columns.append(_parse_boosted_column(cursor))
        while cursor.take(","):
            columns.append(_parse_boosted_column(cursor))
        cursor.expect(")")
    else:
        columns.append(_parse_boosted_column(cursor))
    cursor.expect(",")
    term = _parse_expression(cursor)
    cursor.expect(")")
    method = None
    options: tuple[tuple[str, Node], ...] = ()
    if cursor.take("using"):
        method = cursor.any_word()
        if cursor.take("with"):
            from cratepy.sql.parse.grammar.table_elements import parse_settings  # as above

            options = parse_settings(cursor)
    return tree.MatchNode(tuple(columns), term, method, options)


def _parse_boosted_column(cursor: Cursor) -> tuple[Node, Node | None]:
    """Parse a column of MATCH and its optional boost."""
    column = _parse_value(cursor)
    boost = None if cursor.key in (",", ")") else _parse_value(cursor)
    return column, boost
