"""Names the calls in a view's query after their whole text, as CrateDB does in views.

A query calls both columns of ``SELECT max(lo), max(hi)`` ``max``, which a view cannot. ``name_calls`` returns
``SELECT max(lo) AS "max(lo)", max(hi) AS "max(hi)"``. The names are then part of the stored text, so every version
reads the view alike.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from cratepy.model.catalog.names import quoted_name
from cratepy.sql.analyze.expression.naming import format_syntax_node, output_name
from cratepy.sql.analyze.view_binding import walk_syntax
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.queries import parse_query
from cratepy.sql.parse.tokens import tokenize_statements


def name_calls(query: str) -> str:
    """Return a query with an alias for each item of a select list that would be named only after its function.

    An item keeps its short name if no other has it and the query may use it, as in ``ORDER BY count``.
    """
    (cursor,) = tokenize_statements(query)
    used = {node.parts[-1] for node in walk_syntax(parse_query(cursor)) if isinstance(node, tree.Name)}
    counts = Counter(map(output_name, cursor.unnamed_items.values()))
    pieces, copied_to = [], 0
    # The parser has recorded each item without an alias, by the index of the token after it.
    for end, item in sorted(cursor.unnamed_items.items()):
        short, whole = output_name(item), _format_item(item)
        if not isinstance(item, tree.Name) and whole != short and (counts[short] > 1 or short not in used):
            cursor.rewind(end)
            before = query[copied_to : cursor.start]
            text = before.rstrip()
            space = "\n" if "--" in text.rpartition("\n")[2] else " "  # The line break ends a comment.
            pieces += [text, f"{space}AS {quoted_name(whole)}", before[len(text) :]]
            copied_to = cursor.start
    return "".join(pieces) + query[copied_to:]


def _format_item(item: tree.Node) -> str:
    """Return the text of an item. That of a call includes the clauses that tell it from others of its function."""
    text = format_syntax_node(item)
    if not isinstance(item, tree.Function):
        return text
    if item.order_by:
        text = f"{text[:-1]} {_format_order(item.order_by)})"
    if item.within_group:
        text += f" WITHIN GROUP ({_format_order(item.within_group)})"
    if item.filter is not None:
        text += f" FILTER (WHERE {format_syntax_node(item.filter)})"
    if item.ignores_nulls:
        text += " IGNORE NULLS"
    return text if item.over is None else f"{text} OVER ({_format_window(item.over)})"


def _format_window(window: tree.WindowDef) -> str:
    parts = [window.base] if window.base else []
    if window.partition_by:
        parts.append(f"PARTITION BY {', '.join(map(format_syntax_node, window.partition_by))}")
    if window.order_by:
        parts.append(_format_order(window.order_by))
    if window.frame is not None:
        unit, start, end = window.frame
        parts.append(f"{unit.upper()} BETWEEN {_format_bound(start)} AND {_format_bound(end)}")
    return " ".join(parts)


def _format_bound(bound: tree.FrameBoundNode) -> str:
    offset = "" if bound.offset is None else f"{format_syntax_node(bound.offset)} "
    return offset + bound.kind.upper().replace("_", " ")


def _format_order(keys: Iterable[tree.SortItem]) -> str:
    nulls = {None: "", True: " NULLS FIRST", False: " NULLS LAST"}
    return "ORDER BY " + ", ".join(
        f"{format_syntax_node(key.expression)} {'DESC' if key.is_descending else 'ASC'}{nulls[key.nulls_first]}"
        for key in keys
    )
