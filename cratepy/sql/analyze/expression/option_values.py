"""Evaluates the constant values of options and settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cratepy.errors import SQLParseError
from cratepy.model.plan.expressions import Literal, Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree


def evaluate_constant(context: Context, node: tree.Node) -> Any:
    """Evaluate a literal or constant expression to a Python value. Raise SQLParseError if it is not constant."""
    a = ExpressionAnalyzer(context, Scope(), clause="a setting")
    with context.with_compatibility(is_postgres=False):  # The readers of options expect floats, and no numerics.
        expression = a.analyze(node)
    if isinstance(expression, Parameter):
        raise SQLParseError("Parameters are not supported in settings")
    if not isinstance(expression, Literal):
        (expression,) = context.fold([expression])
    if not isinstance(expression, Literal):
        raise SQLParseError("The value of a setting must be a constant")
    return expression.value


def require_scalars(options: Mapping[str, Any]) -> None:
    """Raise SQLParseError if an option is an array or an object, which a plan's options cannot carry to other nodes."""
    for name, value in options.items():
        if isinstance(value, dict | list):
            raise SQLParseError(f"Invalid value for argument '{name}': it cannot be an array or an object")
