"""Decides which expressions can raise an error for the values of a row.

Such an expression must be evaluated only for the rows that need it, not those that an earlier AND, OR, CASE or filter
has already decided. An expression that never raises may be evaluated for any row, which is faster and lets filters
move. Each function's declaration says whether it can raise. ``tests/plan_analysis/test_can_raise.py`` calls those that
deny it with edge values.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cratepy.functions.registry import declaration_of, is_scalar
from cratepy.model.plan.expressions import (
    BOUND_OPERAND,
    Aggregate,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    Window,
)
from cratepy.model.plan.walk import child_expressions
from cratepy.types.cast_rules import keeps_ticks
from cratepy.types.data_types import CONSTRUCTED_KINDS, FLOAT_KINDS, DataType, TypeKind
from cratepy.types.registry import ORDERED_AS_TEXT

_INTEGER_RANK: Final = {TypeKind.BYTE: 0, TypeKind.SMALLINT: 1, TypeKind.INTEGER: 2, TypeKind.BIGINT: 3}
#: The type kinds whose cast to text never fails.
_ALWAYS_CASTABLE_TO_TEXT: Final = frozenset(
    {
        *_INTEGER_RANK,
        *FLOAT_KINDS,
        TypeKind.BOOLEAN,
        TypeKind.NUMERIC,
        TypeKind.TEXT,
        TypeKind.IP,
        *ORDERED_AS_TEXT,
        *CONSTRUCTED_KINDS,
        TypeKind.DATE,
    }
) | {
    TypeKind.TIMESTAMPTZ,
    TypeKind.TIMESTAMP,
}


def may_fail(expression: Expression, is_bad_constant: Callable[[Expression], bool] = lambda _: False) -> bool:
    """Return True if the expression can raise an error for some row.

    ``is_bad_constant`` says whether a constant subexpression raises. Most constants are evaluated once, before the
    rows.
    """
    depends_on_row, can_raise = _analyze_errors(expression, is_bad_constant)
    return can_raise if depends_on_row else not isinstance(expression, Literal) and is_bad_constant(expression)


def _analyze_errors(expression: Expression, is_bad_constant: Callable[[Expression], bool]) -> tuple[bool, bool]:
    """Return whether the expression depends on the row and, if so, whether it can raise. Each node is visited once."""
    if isinstance(expression, Literal | Column | OuterColumn):
        return not isinstance(expression, Literal), False
    if isinstance(expression, Call) and expression.function == BOUND_OPERAND:
        return True, False
    depends_on_row = isinstance(expression, Aggregate | Window)
    constants: list[Expression] = []
    for part in child_expressions(expression):
        part_depends, part_raises = _analyze_errors(part, is_bad_constant)
        if part_raises:
            return True, True
        depends_on_row |= part_depends
        if not part_depends and not isinstance(part, Literal):
            constants.append(part)
    return depends_on_row, depends_on_row and (node_can_raise(expression) or any(map(is_bad_constant, constants)))


def node_can_raise(expression: Expression) -> bool:
    """Return True if this node itself can raise, not counting errors in its arguments."""
    match expression:
        case Cast():
            return not expression.is_try and not _is_total_cast(expression.argument.type, expression.type)
        case Call():
            can_raise = declaration_of(expression.function).can_raise if is_scalar(expression.function) else True
            return can_raise(expression) if callable(can_raise) else can_raise
        case Case() | InList():
            return False
    return True


def strip_widening(value: Expression) -> Expression:
    """Return an integer without its cast to a wider type, which can neither fail nor change it."""
    if isinstance(value, Cast) and value.type.is_integer and value.argument.type.is_integer:
        return value.argument if _is_total_cast(value.argument.type, value.type) else value
    return value


def _is_total_cast(source: DataType, target: DataType) -> bool:
    """Return True if the cast succeeds for every value of ``source``."""
    if source == target or source.kind == TypeKind.UNDEFINED:
        return True
    if target.kind == TypeKind.TEXT:
        return target.length is None and source.kind in _ALWAYS_CASTABLE_TO_TEXT
    if source.kind in _INTEGER_RANK:
        is_wider = _INTEGER_RANK.get(target.kind, -1) > _INTEGER_RANK[source.kind]
        return is_wider or target.kind in FLOAT_KINDS or (target.kind == TypeKind.NUMERIC and target.precision is None)
    if source.kind == TypeKind.NUMERIC:
        return target.kind == TypeKind.NUMERIC and target.precision is None
    if source.kind in (TypeKind.DATE, TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP):
        return target.is_timestamp and (not target.has_micros or keeps_ticks(source, target))
    return source.kind == TypeKind.REAL and target.kind == TypeKind.DOUBLE
