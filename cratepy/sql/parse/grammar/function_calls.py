"""Parses function calls (arguments, DISTINCT, ORDER BY, FILTER, OVER) and window definitions."""

from __future__ import annotations

from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.expressions import parse_expression, parse_list, parse_value, starts_query
from cratepy.sql.parse.tokens import Cursor
from cratepy.sql.parse.tree import Node


def parse_function(cursor: Cursor, name: tuple[str, ...]) -> Node:
    """Parse the arguments and clauses of a call of the function ``name``. The cursor is at the opening parenthesis."""
    cursor.function_names.add(cursor.index - 2 * len(name) + 1)  # A dot separates each two parts of the name.
    cursor.expect("(")
    is_distinct = is_star = False
    arguments: tuple[Node, ...] = ()
    order_by: tuple[tree.SortItem, ...] = ()
    if cursor.key == "*" and cursor.peek() == ")":
        cursor.advance()
        is_star = True
    elif cursor.key != ")":
        is_distinct = cursor.take("distinct")
        if not is_distinct:
            cursor.take("all")
        arguments = (
            (_parse_query_argument(cursor),) if starts_query(cursor) and cursor.key != "(" else parse_list(cursor)
        )
        if name == ("overlay",) and len(arguments) == 1 and cursor.take("placing"):
            return _parse_overlay(cursor, arguments[0])
        if cursor.take_words("order", "by"):
            order_by = parse_sort_items(cursor)
    cursor.expect(")")
    within_group: tuple[tree.SortItem, ...] = ()
    if cursor.take_words("within", "group", "("):
        cursor.expect("order")
        cursor.expect("by")
        within_group = parse_sort_items(cursor)
        cursor.expect(")")
    condition = None
    if cursor.key == "filter" and cursor.peek() == "(":
        cursor.advance()
        cursor.advance()
        cursor.expect("where")
        condition = parse_expression(cursor)
        cursor.expect(")")
    ignores_nulls = cursor.take_words("ignore", "nulls")
    if not ignores_nulls:
        cursor.take_words("respect", "nulls")
    over = None
    if cursor.key == "over" and (cursor.peek() == "(" or cursor.peek()[:1].isalpha() or cursor.peek() == '"'):
        cursor.advance()
        over = _parse_over(cursor)
    return tree.Function(
        name,
        arguments,
        is_distinct=is_distinct,
        is_star=is_star,
        order_by=order_by,
        filter=condition,
        over=over,
        ignores_nulls=ignores_nulls,
        within_group=within_group,
    )


def _parse_overlay(cursor: Cursor, text: Node) -> Node:
    """Parse the rest of ``overlay(text PLACING replacement FROM start [FOR count])``."""
    arguments = [text, parse_expression(cursor)]
    cursor.expect("from")
    arguments.append(parse_expression(cursor))
    if cursor.take("for"):
        arguments.append(parse_expression(cursor))
    cursor.expect(")")
    return tree.Function(("pg_catalog", "overlay"), tuple(arguments))


def _parse_query_argument(cursor: Cursor) -> Node:
    """Parse a query that is a function's argument into a scalar subquery."""
    from cratepy.sql.parse.grammar.queries import parse_query  # queries and calls import each other

    return tree.ScalarSubquery(parse_query(cursor))


def parse_sort_items(cursor: Cursor) -> tuple[tree.SortItem, ...]:
    """Parse the sort items after ORDER BY."""
    items = [_parse_sort_item(cursor)]
    while cursor.take(","):
        items.append(_parse_sort_item(cursor))
    return tuple(items)


def _parse_sort_item(cursor: Cursor) -> tree.SortItem:
    expression = parse_expression(cursor)
    is_descending = cursor.take("desc")
    if not is_descending and not cursor.take("asc") and cursor.key == "using" and cursor.peek() in ("<", ">"):
        cursor.new_syntax.append(f"ORDER BY with {cursor.advance().upper()}")
        is_descending = cursor.advance() == ">"
    nulls_first: bool | None = None
    if cursor.take("nulls"):
        if cursor.take("first"):
            nulls_first = True
        else:
            cursor.expect("last")
            nulls_first = False
    return tree.SortItem(expression, is_descending, nulls_first)


def _parse_over(cursor: Cursor) -> tree.WindowDef:
    """Parse the window after OVER: a name or a definition in parentheses."""
    if cursor.key != "(":
        return tree.WindowDef(base=cursor.name())
    return parse_window(cursor)


def parse_window(cursor: Cursor) -> tree.WindowDef:
    """Parse a window specification in parentheses."""
    cursor.expect("(")
    base = None
    partition_by: tuple[Node, ...] = ()
    order_by: tuple[tree.SortItem, ...] = ()
    if cursor.is_name() and cursor.key not in ("partition", "rows", "range", "groups"):
        base = cursor.name()
    if cursor.take_words("partition", "by"):
        partition_by = parse_list(cursor)
    if cursor.take_words("order", "by"):
        order_by = parse_sort_items(cursor)
    frame = _parse_frame(cursor) if cursor.key in ("rows", "range", "groups") else None
    exclusion = _parse_exclusion(cursor) if frame is not None and cursor.take("exclude") else None
    cursor.expect(")")
    return tree.WindowDef(base, partition_by, order_by, frame, exclusion)


def _parse_exclusion(cursor: Cursor) -> str | None:
    """Parse what follows EXCLUDE in a frame. Return None for NO OTHERS."""
    cursor.new_syntax.append("EXCLUDE in a window frame")
    for words in ("current row", "group", "ties", "no others"):
        if cursor.take_words(*words.split()):
            return None if words == "no others" else words
    raise cursor.error("expecting {'CURRENT', 'GROUP', 'TIES', 'NO'}")


def _parse_frame(cursor: Cursor) -> tuple[str, tree.FrameBoundNode, tree.FrameBoundNode]:
    """Parse a window frame clause into its unit, start and end."""
    unit = cursor.advance()
    if cursor.take("between"):
        start = _parse_frame_bound(cursor)
        cursor.expect("and")
        return unit, start, _parse_frame_bound(cursor)
    return unit, _parse_frame_bound(cursor), tree.FrameBoundNode("current_row")


def _parse_frame_bound(cursor: Cursor) -> tree.FrameBoundNode:
    if cursor.take("unbounded"):
        direction = cursor.any_word()
        if direction not in ("preceding", "following"):
            raise cursor.error("expecting {'PRECEDING', 'FOLLOWING'}")
        return tree.FrameBoundNode(f"unbounded_{direction}")
    if cursor.take_words("current", "row"):
        return tree.FrameBoundNode("current_row")
    offset = parse_value(cursor)
    direction = cursor.any_word()
    if direction not in ("preceding", "following"):
        raise cursor.error("expecting {'PRECEDING', 'FOLLOWING'}")
    return tree.FrameBoundNode(direction, offset)
