"""Shares the values of expressions such as ``$1 - 300000`` between all plans that have them.

The panels of a dashboard ask for the same period. Each of their scans needs its two ends to prune partitions, and again
to choose rows, so twenty panels would compute the same few times two hundred times.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from msgspec.structs import replace

from cratepy.functions.evaluate import NO_COLUMNS, PreparedExpression, prepare_expression
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal, Parameter
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.walk import subexpressions
from cratepy.types.data_types import BIGINT, DOUBLE, TypeKind

#: The expressions whose values are shared, and the latest values of each.
TIME_EXPRESSIONS_SHARED_MAX: Final = 256
TIME_VALUES_SHARED_MAX: Final = 16
#: A larger expression is not worth keeping, and a later parameter not worth a place for each before it.
_PARTS_MAX: Final = 32
_FUNCTIONS: Final = frozenset({"op_+", "op_-", "op_*", "round", "least", "greatest"})


def prepare_constant(expression: Expression) -> PreparedExpression:
    """Do what :func:`prepare_expression` does, for an expression without columns."""
    if not isinstance(expression, Call | Cast) or expression.type == DOUBLE:
        return prepare_expression(expression)
    parts = list(subexpressions(expression))
    if len(parts) > _PARTS_MAX or not all(map(_is_arithmetic, parts)):
        return prepare_expression(expression)
    return _prepare_shared(expression)


def _is_arithmetic(part: Expression) -> bool:
    """Return True if a node's value depends only on its operands or its parameter, and not on the session."""
    if part.type not in (BIGINT, DOUBLE) and part.type.kind is not TypeKind.TIMESTAMPTZ:
        return False
    if isinstance(part, Call):
        return part.function in _FUNCTIONS
    return isinstance(part, Literal | Cast) or (isinstance(part, Parameter) and part.index < _PARTS_MAX)


@lru_cache(TIME_EXPRESSIONS_SHARED_MAX)
def _prepare_shared(expression: Expression) -> PreparedExpression:
    evaluate = prepare_expression(expression)
    indexes = sorted({part.index for part in subexpressions(expression) if isinstance(part, Parameter)})

    @lru_cache(TIME_VALUES_SHARED_MAX, typed=True)
    def compute(*values: Any) -> Any:
        by_index = dict(zip(indexes, values, strict=True))
        parameters = tuple(map(by_index.get, range(max(indexes, default=-1) + 1)))
        return evaluate(NO_COLUMNS, replace(NO_STATEMENT, parameters=parameters))

    return lambda _row, context: compute(*map(context.parameters.__getitem__, indexes))
