"""Answers a SELECT of literals and parameters without FROM, such as ``SELECT 1``, inline and without the engine."""

from __future__ import annotations

from typing import Any

from cratepy import limits
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.rows.executor import is_normalized, normalize_values
from cratepy.model.plan.expressions import Cast, Expression, Literal, Parameter
from cratepy.model.plan.plans import Plan, QueryPlan, StatementContext
from cratepy.model.plan.relations import Project, Relation, Values
from cratepy.model.settings.access_paths import AccessPath, is_open
from cratepy.types.memory_checks import TooLargeForEventLoop, call_on_event_loop
from cratepy.types.value_sizes import value_bytes


def is_constant_query(plan: Plan) -> bool:
    """Return True if the plan is a SELECT of literals and parameters without FROM, such as the common ping ``SELECT
    1``.
    """
    return (
        type(plan) is QueryPlan
        and len(plan.phases) == 1
        and not plan.subplans
        and type(relation := plan.phases[0].relation) is Project
        and _is_row_of_constants(relation)
    )


def constant_row(relation: Relation, context: StatementContext) -> tuple[Any, ...] | None:
    """Evaluate a SELECT of literals and parameters without FROM, and return its row. Return None if this fast path does
    not apply.

    Raise the error of a cast that fails.
    """
    if type(relation) is not Project or not _is_row_of_constants(relation):
        return None
    if not is_open(AccessPath.CONSTANT_ROWS, context.settings):
        return None
    expressions = [item.expression for item in relation.items]
    try:
        row = call_on_event_loop(compute_constants, expressions, context)
    except TooLargeForEventLoop:
        return None
    if len(row) > len(context.parameters) > 0 and sum(map(value_bytes, row)) > limits.INLINE_VALUE_BYTES:
        return None  # A large parameter is selected repeatedly; the general path checks row size.
    return tuple(
        [
            value if is_normalized(value, expression.type.kind) else normalize_values([value], expression.type)[0]
            for value, expression in zip(row, expressions, strict=True)
        ]
    )


def _is_row_of_constants(relation: Project) -> bool:
    """Return True if the projection has no FROM and selects only literals and parameters."""
    values = relation.child
    return (
        type(values) is Values
        and not values.columns
        and len(values.rows) == 1
        and all(_is_constant(item.expression) for item in relation.items)
    )


def _is_constant(expression: Expression) -> bool:
    """Return True if the expression is a literal or parameter, possibly inside casts."""
    while isinstance(expression, Cast):
        expression = expression.argument
    return isinstance(expression, Literal | Parameter)
