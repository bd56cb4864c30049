"""Analyzes the expression that gives a session setting its value, in the same way for SET and for ALTER USER."""

from __future__ import annotations

from typing import Any

from cratepy.errors import SQLParseError
from cratepy.model.plan.expressions import Cast, Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import fill_in_parameters
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.types import intervals
from cratepy.types.data_types import TEXT, TypeKind


def analyze_session_value(context: Context, name: str, node: tree.Node) -> Expression:
    """Analyze and constant-fold the value of a session setting. An untyped value is cast to text instead."""
    expression = ExpressionAnalyzer(context, Scope(), clause="SET").analyze(node)
    if expression.type.kind == TypeKind.UNDEFINED:
        return cast_to(context, expression, TEXT)
    if not isinstance(expression, Literal):
        (expression,) = context.fold([expression])
    is_interval = expression.type.kind == TypeKind.INTERVAL and name.lower() == "statement_timeout"
    if is_interval and isinstance(expression, Literal) and expression.value is not None:
        # Rounding up keeps a tiny timeout from becoming 0, which is none.
        return Literal(f"{-(-intervals.length_micros(expression.value) // 1000)}ms", TEXT)
    return expression


def evaluate_session_value(context: Context, name: str, node: tree.Node) -> Any:
    """Return the value of a session setting that is to be stored, or None for DEFAULT.

    Raise SQLParseError if it is not constant.
    """
    if isinstance(node, tree.DefaultKeyword):
        return None
    expression = fill_in_parameters(context, analyze_session_value(context, name, node))
    if isinstance(expression, Cast) and isinstance(expression.argument, Literal):
        expression = expression.argument
    if not isinstance(expression, Literal):
        raise SQLParseError("The value of a setting must be a constant")
    return expression.value
