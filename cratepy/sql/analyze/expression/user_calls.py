"""Analyzes calls of user-defined functions.

A built-in function of release 0.1.0 with the same name takes precedence, unless the call names a schema.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy.errors import FunctionUnknown, UnsupportedFeature
from cratepy.functions.signatures import Signature, bind
from cratepy.functions.user_functions import planned_name
from cratepy.model.catalog.catalog_objects import UserFunction, argument_types
from cratepy.model.plan.expressions import Call, Expression
from cratepy.sql.analyze.expression.coercion import cast_to, without_any_json
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.parse import tree

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer


#: Clauses of a table definition. A user who writes to the table needs no privilege on the functions in them.
_STORED_CLAUSES: Final = frozenset({"DEFAULT", "CHECK", "a generated column"})


def analyze_user_call(a: ExpressionAnalyzer, node: tree.Function, overloads: list[UserFunction]) -> Expression:
    """Resolve a call of a user-defined function. An aggregate is called with the ``array_agg`` of each argument."""
    if a.clause not in _STORED_CLAUSES or a.context.is_ddl:
        a.context.catalog.access.require("DQL", overloads[0].name.schema)
    if overloads[0].is_aggregate and not (node.is_distinct and len(node.arguments) > 1):
        arguments = [
            a.analyze(replace(node, name=("array_agg",), arguments=(argument,))) for argument in node.arguments
        ]
    elif node.over or node.filter or node.is_distinct or node.order_by:
        raise UnsupportedFeature(f"{format_syntax_node(node)} takes no DISTINCT, ORDER BY, FILTER or OVER")
    else:
        arguments = [a.analyze(argument) for argument in node.arguments]
    types = [without_any_json(argument.type) for argument in arguments]
    candidates = [Signature(argument_types(overload), overload.result) for overload in overloads]
    chosen = bind(candidates, types)
    if chosen is None:
        raise a.unknown_function(FunctionUnknown(", ".join(map(str, candidates))), types, node)
    function = next(
        overload
        for overload, signature in zip(overloads, candidates, strict=True)
        if bind([signature], types) == chosen
    )
    a.context.calls_user_functions = True
    pairs = zip(arguments, argument_types(function), strict=True)
    return Call(
        planned_name(function), tuple(cast_to(a.context, argument, kind) for argument, kind in pairs), function.result
    )
