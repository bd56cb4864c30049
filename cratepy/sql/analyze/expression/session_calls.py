"""Extracts from a select list the calls that the session evaluates itself, such as ``nextval``.

They are executed through a :class:`~cratepy.model.plan.plans.SessionCallsPlan`.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import FunctionUnknown
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyzed_statements import SESSION_CALLS
from cratepy.sql.parse import tree


def extract_session_calls(context: Context, query: tree.Query) -> tuple[tree.Query, tuple[tuple[int, str], ...]]:
    """Replace each session-level call in the select list by a JSON array of its arguments.

    These are calls of the functions in ``SESSION_CALLS``, such as ``nextval`` and ``setval``. Only whole items
    before any ``*`` are replaced, and none in a SELECT DISTINCT or a set operation. Return the rewritten query, and the
    select list index and function name of each replaced call.

    ``set_config`` is an ordinary function. It is replaced only in a query of tables, which other nodes may evaluate.
    """
    select = query.body
    if not isinstance(select, tree.Select) or select.is_distinct:
        return query, ()
    items, calls = list(select.items), []
    for index, item in enumerate(items):
        match item.expression:
            case tree.Star():
                break
            case tree.Function((*schema, "set_config")) if not select.tables or schema not in ([], ["pg_catalog"]):
                continue
            case tree.Function((*_, "pg_stat_statements_reset") as parts) if context.catalog.functions(parts):
                continue  # The user's function may be older.
            case tree.Function((*_, name), arguments, over=None) if name in SESSION_CALLS:
                types, needed, _ = SESSION_CALLS[name]
                if not needed <= len(arguments) <= len(types):
                    raise FunctionUnknown(
                        f"Invalid arguments in: {format_syntax_node(item.expression)}. Valid types: "
                        f"({', '.join(types)})"
                    )
                cast = tuple(map(tree.CastNode, arguments, map(tree.TypeName, types)))
                items[index] = tree.SelectItem(tree.Function(("json_build_array",), cast), item.alias or name)
                calls.append((index, name))
                context.reads_catalog |= name != "set_config"
    return replace(query, body=replace(select, items=tuple(items))), tuple(calls)
