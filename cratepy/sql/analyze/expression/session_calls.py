"""Extracts from a select list the calls that the session evaluates itself, such as ``nextval``.

They are executed through a :class:`~cratepy.model.plan.plans.SessionCallsPlan`.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import FunctionUnknown
from cratepy.model.plan.advisory_calls import ADVISORY_CALLS, USES_ADVISORY_LOCKS
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyzed_statements import SESSION_CALLS
from cratepy.sql.parse import tree


def is_session_call(context: Context, name: str) -> bool:
    """Return True if the session evaluates this function. Without transactions, advisory locks are only imitated."""
    if name in ADVISORY_CALLS:
        settings = context.session.settings
        return settings.get(TRANSACTIONS) == "on" or USES_ADVISORY_LOCKS in settings
    return name in SESSION_CALLS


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
    select = _move_lock_to_items(context, select)
    items, calls = list(select.items), []
    for index, item in enumerate(items):
        match _drop_cast_of_void(item.expression):
            case tree.Star():
                break
            case tree.Function((*schema, "set_config")) if not select.tables or schema not in ([], ["pg_catalog"]):
                continue
            case tree.Function((*_, "pg_stat_statements_reset") as parts) if context.catalog.functions(parts):
                continue  # The user's function may be older.
            case tree.Function((*_, name), arguments, over=None) if is_session_call(context, name):
                types, needed, _ = SESSION_CALLS[name]
                if name in ADVISORY_CALLS and ADVISORY_CALLS[name].action != "unlock_all":
                    types, needed = ("integer", "integer") if len(arguments) == 2 else ("bigint",), 1
                if not needed <= len(arguments) <= len(types):
                    raise FunctionUnknown(
                        f"Invalid arguments in: {format_syntax_node(item.expression)}. Valid types: "
                        f"({', '.join(types)})"
                    )
                cast = tuple(map(tree.CastNode, arguments, map(tree.TypeName, types)))
                items[index] = tree.SelectItem(tree.Function(("json_build_array",), cast), item.alias or name)
                calls.append((index, name))
                context.reads_catalog |= name != "set_config" and name not in ADVISORY_CALLS
    return replace(query, body=replace(select, items=tuple(items))), tuple(calls)


def _move_lock_to_items(context: Context, select: tree.Select) -> tree.Select:
    """Turn ``SELECT * FROM pg_advisory_lock(1)`` into ``SELECT pg_advisory_lock(1)``."""
    match select.items, select.tables:
        case (tree.SelectItem(tree.Star()),), (
            tree.FunctionTable(tree.Function((*_, name)) as call, alias, (), False),
        ):
            is_plain = select == tree.Select(select.items, tables=select.tables)
            if is_plain and name in ADVISORY_CALLS and is_session_call(context, name):
                return tree.Select((tree.SelectItem(call, alias),))
    return select


def _drop_cast_of_void(node: tree.Node) -> tree.Node:
    """Return the call in ``pg_advisory_lock(1)::text``, which is written for drivers that cannot read a ``void``."""
    match node:
        case tree.CastNode(tree.Function((*_, name)) as call, tree.TypeName("text" | "varchar", depth=0)):
            if name in ADVISORY_CALLS and ADVISORY_CALLS[name].is_void:
                return call
    return node
