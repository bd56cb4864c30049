"""Finds the operands whose size must be checked before the engine's built-in string functions copy them.

``a || lower(b) || 'x'`` is one expression of copying functions with the operands ``a`` and ``b``. Only the operands get
a check, not each level, because the engine's planning time is exponential in the depth of nested functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cratepy.functions.size_prediction import COPYING_IN_ENGINE
from cratepy.model.plan.expressions import Call, Cast, Expression
from cratepy.plan_analysis.volatility import is_constant
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.value_sizes import has_variable_size

#: The assumed size of a number or a time converted to a string.
_SHORT_TEXT_BYTES: Final = 32
#: With this many known bytes per row, an expression gets a check even if all its operands are numbers.
_LONG_CONSTANTS_BYTES: Final = 1_024


@dataclass(frozen=True, slots=True)
class TextCopy:
    """Describes an expression of string-copying functions: how many operands of unknown size it has, and its known
    bytes per row.
    """

    operands: int
    constant_bytes: int

    def needs_check(self, argument: Expression) -> bool:
        """Return True if this argument of one of the expression's string-copying calls needs a size check.

        That is so for an operand of unknown size. If the expression has none but has long constants, it is so for any
        text that is neither constant nor itself a copying call.
        """
        if self.operands or self.constant_bytes < _LONG_CONSTANTS_BYTES:
            return _has_unknown_size(argument)
        return argument.type.kind == TypeKind.TEXT and not is_constant(argument) and not is_copying(argument)


def is_copying(expression: Expression) -> bool:
    """Return True if the expression is a non-constant call of a built-in engine function that copies strings."""
    is_call = isinstance(expression, Call) and expression.function in COPYING_IN_ENGINE
    return is_call and expression.type.kind == TypeKind.TEXT and not is_constant(expression)


def _has_unknown_size(argument: Expression) -> bool:
    """Return True if the operand's size is known only at run time and it is not itself a copying call."""
    is_number = isinstance(argument, Cast) and not has_variable_size(argument.argument.type)
    if is_number and argument.type.length is None:
        return False
    return has_variable_size(argument.type) and not is_constant(argument) and not is_copying(argument)


def describe_copy(call: Call, constant_bytes: Callable[[Expression], int]) -> TextCopy:
    """Count the operands of unknown size, and the known bytes, of a string-copying call and those nested in it.

    ``constant_bytes`` measures a constant. Any other short operand counts as ``_SHORT_TEXT_BYTES``.
    """
    operands = known = 0
    waiting: list[Expression] = [call]
    while waiting:
        part = waiting.pop()
        if isinstance(part, Call) and is_copying(part):
            waiting.extend(part.arguments)
        elif _has_unknown_size(part):
            operands += 1
        else:
            known += constant_bytes(part) if is_constant(part) else _SHORT_TEXT_BYTES
    return TextCopy(operands, known)
