"""Rewrites JSON aggregates as ``array_agg`` plus a conversion, and expands whole-row arguments (``row_to_json(t)``)."""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.errors import FunctionUnknown
from cratepy.sql.analyze.expression.bucket_calls import name_arguments
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.whole_rows import find_whole_row, list_row_columns, null_if_missing
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree

replace = msgspec.structs.replace

#: The number of arguments of each JSON aggregate.
_AGGREGATES: Final = {"json_agg": 1, "jsonb_agg": 1, "json_object_agg": 2, "jsonb_object_agg": 2}
_CREATES: Final[dict[str, tree.Node]] = {"create_if_missing": tree.BooleanLiteral(True)}
_CHANGE: Final = ("jsonb_in", "path", "replacement")
#: The names of the required arguments of a function, and those of the optional ones with their defaults.
_OPTIONS: Final[dict[str, tuple[tuple[str, ...], dict[str, tree.Node]]]] = {
    **{
        f"jsonb_path_{name}": (
            ("target", "path"),
            {"vars": tree.StringLiteral("{}"), "silent": tree.BooleanLiteral(False)},
        )
        for name in ("exists", "match", "query", "query_array", "query_first")
    },
    "jsonb_set": (_CHANGE, _CREATES),
    "jsonb_set_lax": (_CHANGE, _CREATES | {"null_value_treatment": tree.StringLiteral("use_json_null")}),
    "jsonb_insert": (_CHANGE, {"insert_after": tree.BooleanLiteral(False)}),
}
JSON_CALLS: Final = frozenset({*_AGGREGATES, "to_json", "to_jsonb", "row_to_json"})


def order_json_options(node: tree.Function) -> tree.Function:
    """Return a call of a JSON function by position, if its optional arguments are given by name."""
    required, options = _OPTIONS.get(node.name[-1], ((), {}))
    if not options or not any(
        isinstance(argument, tree.Binary) and argument.operator == "=>" for argument in node.arguments
    ):
        return node
    named = options | name_arguments(node, (*required, *options), required=len(required))
    return replace(node, arguments=tuple(named[name] for name in (*required, *options)))


def rewrite_json_call(node: tree.Function, scope: Scope) -> tree.Function:
    """Rewrite a call of one of ``JSON_CALLS`` in terms of registered functions.

    An argument that names a relation becomes an object of its columns. A JSON aggregate becomes a scalar function over
    ``array_agg``.
    """
    name = node.name[-1]
    arguments = tuple(_expand_whole_row(argument, scope) for argument in node.arguments)
    if name not in _AGGREGATES:
        return replace(node, arguments=arguments)
    if len(arguments) != _AGGREGATES[name]:
        raise FunctionUnknown(f"Unknown function: {format_syntax_node(node)}")
    kind = name.partition("_")[0]
    finish = f"_{kind}_of_items"
    if len(arguments) == 2:
        finish, arguments = f"_{kind}_of_pairs", (tree.Function(("json_build_array",), arguments),)
    return tree.Function((finish,), (replace(node, name=("array_agg",), arguments=arguments),))


def _expand_whole_row(node: tree.Node, scope: Scope) -> tree.Node:
    """Return an object of all the relation's columns if the node names a relation and no column, else the node."""
    if not (relation := find_whole_row(node, scope)):
        return node
    pairs = [(tree.StringLiteral(column.parts[-1]), column) for column in list_row_columns(relation, scope)]
    row = tree.Function(("_whole_row",), tuple(part for pair in pairs for part in pair))
    return null_if_missing(row, relation, scope)
