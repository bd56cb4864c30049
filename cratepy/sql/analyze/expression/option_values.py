"""Evaluates the constant values of options and settings."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import Any

from cratepy.errors import SQLParseError
from cratepy.model.plan.expressions import Expression, Literal, Parameter
from cratepy.model.plan.walk import transform
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.types.data_types import TEXT, TypeKind


class ValuesWanted(Exception):
    """Raised when an option has a parameter, so that the statement can be analyzed only once it is about to run."""


def evaluate_constant(context: Context, node: tree.Node) -> Any:
    """Evaluate a literal or constant expression to a Python value. Raise SQLParseError if it is not constant.

    Raise ValuesWanted if it has a parameter whose value is not known yet.
    """
    a = ExpressionAnalyzer(context, Scope(), clause="a setting")
    with context.with_compatibility(is_postgres=False):  # The readers of options expect floats, and no numerics.
        expression = fill_in_parameters(context, a.analyze(node))
    if not isinstance(expression, Literal):
        (expression,) = context.fold([expression])
    if not isinstance(expression, Literal):
        raise SQLParseError("The value of a setting must be a constant")
    return expression.value


def fill_in_parameters(context: Context, expression: Expression) -> Expression:
    """Replace the parameters in an expression by their values. Raise ValuesWanted if those are not known yet."""
    return transform(expression, partial(_fill_in_parameter, context))


def _fill_in_parameter(context: Context, part: Expression) -> Expression:
    """Return the value of a parameter as a literal, and any other expression unchanged."""
    if not isinstance(part, Parameter):
        return part
    known = dict(context.session.search_texts)
    if part.index not in known:
        raise ValuesWanted
    context.is_cacheable = False  # The value may be large, or a secret.
    text = known[part.index]
    if text is None or part.type.kind in (TypeKind.TEXT, TypeKind.UNDEFINED):
        return Literal(text, TEXT)
    return Literal(json.loads(text), part.type)


def require_scalars(options: Mapping[str, Any]) -> None:
    """Raise SQLParseError if an option is an array or an object, which a plan's options cannot carry to other nodes."""
    for name, value in options.items():
        if isinstance(value, dict | list):
            raise SQLParseError(f"Invalid value for argument '{name}': it cannot be an array or an object")
