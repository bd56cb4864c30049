"""Separates the rows for which ``n + 1`` would overflow, so that a key can be computed for all the others."""

from __future__ import annotations

from cratepy.model.plan.expressions import Call, Expression, Literal, case_when
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.types.data_types import BOOLEAN
from cratepy.types.values import INTEGER_RANGES


def find_overflow(value: Expression) -> Expression | None:
    """Return the condition under which an integer plus or minus a constant fails, or None for any other value."""
    match value:
        case Call("op_+" | "op_-", (operand, Literal(int(step)))) if value.type.is_integer:
            if operand.type != value.type or may_fail(operand):
                return None
            least, most = INTEGER_RANGES[value.type.kind]
            step = step if value.function == "op_+" else -step
            comparison, bound = ("op_>", most - step) if step >= 0 else ("op_<", least - step)
            return Call(comparison, (operand, Literal(bound, value.type)), BOOLEAN)
    return None


def avoid_overflow(value: Expression) -> Expression:
    """Return the value, or NULL where it would overflow."""
    overflow = find_overflow(value)
    return value if overflow is None else case_when(Call("op_not", (overflow,), BOOLEAN), value)
