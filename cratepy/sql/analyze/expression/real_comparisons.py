"""Reads a constant that is compared with a ``real`` as a real, if it then prints the same. CrateDB does so.

The constant stays a double and only takes the value of that real. One plan therefore serves every value of a parameter,
and a list may mix numbers that a real holds with others.
"""

from __future__ import annotations

from cratepy.functions.scalar.numbers.narrowing import NARROW_TO_REAL, narrow_to_real
from cratepy.model.plan.expressions import Call, Expression, Literal
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, REAL, innermost, with_element


def narrow_beside_reals(context: Context, operand: Expression, *others: Expression) -> list[Expression]:
    """Return an operand and those that it is compared with, each of which may be an array, with narrowed constants."""
    if not context.is_postgres and innermost(operand.type) == REAL:
        return [operand, *(_narrow_constant(context, other) for other in others)]
    if not context.is_postgres and all(innermost(other.type) == REAL for other in others):
        return [_narrow_constant(context, operand), *others]
    return [operand, *others]


def _narrow_constant(context: Context, operand: Expression) -> Expression:
    """Narrow a number that is the same for all rows. Return any other operand unchanged."""
    # Integers count too: 1e12 is no real, but one prints as it.
    if innermost(operand.type) not in (DOUBLE, INTEGER, BIGINT) or has_columns(operand) or is_volatile(operand):
        return operand
    double = cast_to(context, operand, with_element(operand.type, DOUBLE))
    narrowed: Expression
    if isinstance(operand, Literal) and isinstance(double, Literal):
        narrowed = Literal(narrow_to_real(double.value), double.type)
        has_more_digits = operand.written is not None or operand.value != double.value
        if has_more_digits or narrowed.value == double.value:
            return operand
    elif context.all_nodes_have(Capability.SECOND_REVISION):
        narrowed = Call(NARROW_TO_REAL, (double,), double.type)
    else:
        return operand
    return narrowed if context.follows_revised_rule(kept_from=Stored.VIEW, revision=2) else operand
