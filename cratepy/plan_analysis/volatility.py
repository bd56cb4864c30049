"""Determines which expressions may be moved, repeated, skipped or evaluated in advance.

The answers follow from the declarations of the functions that an expression calls. See
:class:`cratepy.functions.signatures.Volatility`.
"""

from __future__ import annotations

from typing import Final

from cratepy.functions.registry import SCALARS
from cratepy.functions.signatures import Volatility
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, Parameter, SubqueryValue
from cratepy.model.plan.walk import has_columns, subexpressions

# These indexes of the declarations save a look-up for each node, which the compiler would notice.
_VOLATILE: Final = frozenset(
    declaration.name for declaration in SCALARS if declaration.volatility is Volatility.VOLATILE
)
_VOLATILE_OR_WITH_EFFECT: Final = _VOLATILE | {
    declaration.name for declaration in SCALARS if declaration.has_side_effect
}
_IMMUTABLE: Final = (
    frozenset(declaration.name for declaration in SCALARS if declaration.is_immutable) - _VOLATILE_OR_WITH_EFFECT
)
_FOLDABLE: Final = frozenset(
    name
    for declaration in SCALARS
    if declaration.is_immutable and not declaration.is_costly
    for name in (declaration.name, *declaration.aliases)
)


def is_volatile(expression: Expression, *, counts_user_functions: bool = True) -> bool:
    """Return True if it matters how often the expression is evaluated: its value may change, or it has a side effect.

    User-defined functions are not expected to be volatile, but nothing guarantees it, so they count by default.
    """
    return _calls_any(expression, _VOLATILE_OR_WITH_EFFECT, or_user_function=counts_user_functions)


def is_volatile_function(function: str) -> bool:
    """Return True if any call of the function makes an expression volatile."""
    return function in _VOLATILE_OR_WITH_EFFECT or function.startswith(USER_FUNCTION)


def is_immutable(expression: Expression) -> bool:
    """Return True if the expression's value depends on nothing but its columns, in any statement."""
    return not any(
        node.function not in _IMMUTABLE if isinstance(node, Call) else isinstance(node, Parameter | SubqueryValue)
        for node in subexpressions(expression)
    )


def is_constant(expression: Expression) -> bool:
    """Return True if the expression has the same value for all rows of a statement."""
    return not has_columns(expression) and not _calls_any(expression, _VOLATILE, or_user_function=True)


def _calls_any(expression: Expression, functions: frozenset[str], *, or_user_function: bool) -> bool:
    """Return True if the expression calls one of ``functions`` or, with ``or_user_function``, any UDF."""
    if type(expression) is Column or type(expression) is Literal:
        return False
    for node in subexpressions(expression):
        if type(node) is Call and (
            node.function in functions or (or_user_function and node.function.startswith(USER_FUNCTION))
        ):
            return True
    return False


def is_foldable_function(function: str) -> bool:
    """Return True if a call of the function with constant arguments may be replaced by its value during planning."""
    return function in _FOLDABLE


def is_foldable(expression: Expression) -> bool:
    """Return True if the expression may be constant-folded, given values for its columns.

    It must have no parameters and no subquery values, and call only functions that are immutable and cheap.
    """
    return not any(
        node.function not in _FOLDABLE if isinstance(node, Call) else isinstance(node, Parameter | SubqueryValue)
        for node in subexpressions(expression)
    )
