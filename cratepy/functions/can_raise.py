"""Decides which expressions can raise an error for the values of a row.

Such an expression must be evaluated only for the rows that need it, not those that an earlier AND, OR, CASE or filter
has already decided. An expression that never raises may be evaluated for any row, which is faster and lets filters
move. Unknown functions are assumed to raise. ``tests/functions/test_can_raise.py`` calls everything listed here with
edge values.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cratepy.functions.evaluate import children
from cratepy.model.plan.expressions import (
    BIND,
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
from cratepy.types.data_types import CONSTRUCTED_KINDS, ORDERED_AS_TEXT, DataType, TypeKind

_COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
#: Functions that never raise, whatever the types and values of their arguments.
TOTAL_FUNCTIONS: Final = frozenset(
    {
        *(f"{prefix}{symbol}" for prefix in ("op_", "op_any_", "op_all_") for symbol in _COMPARISONS),
        *("op_and", "op_or", "op_not", "op_isnull", "op_is_true", "op_is_false", "ignore3vl"),
        *("op_is_distinct_from", "op_is_not_distinct_from"),
        *("coalesce", "nullif", "greatest", "least", "if"),
        *("char_length", "octet_length", "bit_length", "lower", "upper", "reverse", "ascii", "left", "right"),
        *("btrim", "ltrim", "rtrim", "strpos", "position", "starts_with", "op_||", "concat", "concat_ws"),
        *(f"extract_{field}" for field in ("year", "quarter", "month", "week", "day", "day_of_week", "day_of_year")),
        *(f"extract_{field}" for field in ("hour", "minute", "second", "epoch")),
        *("op_&", "op_|", "op_#", "subscript"),
    }
)
#: Functions that never raise if all arguments are floats.
_TOTAL_OF_FLOATS: Final = frozenset({"op_+", "op_-", "op_*", "op_/", "op_%", "mod", "op_negate", "op_^", "abs"})
_FLOATS: Final = frozenset({TypeKind.REAL, TypeKind.DOUBLE})
_INTEGER_RANK: Final = {TypeKind.BYTE: 0, TypeKind.SMALLINT: 1, TypeKind.INTEGER: 2, TypeKind.BIGINT: 3}
#: The type kinds whose cast to text never fails.
_ALWAYS_CASTABLE_TO_TEXT: Final = frozenset(
    {
        *_INTEGER_RANK,
        *_FLOATS,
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
_TRUNCATIONS: Final = frozenset({"second", "minute", "hour", "day", "week", "month", "quarter", "year"})


def may_fail(expression: Expression, is_bad_constant: Callable[[Expression], bool] = lambda _: False) -> bool:
    """Return True if the expression can raise an error for some row.

    ``is_bad_constant`` says whether a constant subexpression raises. Most constants are evaluated once, before the
    rows.
    """
    depends_on_row, can_raise = _analyze_errors(expression, is_bad_constant)
    return can_raise if depends_on_row else not isinstance(expression, Literal) and is_bad_constant(expression)


def _analyze_errors(expression: Expression, is_bad_constant: Callable[[Expression], bool]) -> tuple[bool, bool]:
    """Return whether the expression depends on the row and, if so, whether it can raise. Each node is visited once."""
    if isinstance(expression, Literal | Column):
        return isinstance(expression, Column), False
    if isinstance(expression, Call) and expression.function == BOUND_OPERAND:
        return True, False
    depends_on_row = isinstance(expression, OuterColumn | Aggregate | Window)
    constants: list[Expression] = []
    for part in children(expression):
        part_depends, part_raises = _analyze_errors(part, is_bad_constant)
        if part_raises:
            return True, True
        depends_on_row |= part_depends
        if not part_depends and not isinstance(part, Literal):
            constants.append(part)
    return depends_on_row, depends_on_row and (_node_can_raise(expression) or any(map(is_bad_constant, constants)))


def _node_can_raise(expression: Expression) -> bool:
    """Return True if this node itself can raise, not counting errors in its arguments."""
    match expression:
        case Cast():
            return not expression.is_try and not _is_total_cast(expression.argument.type, expression.type)
        case Call():
            return not _is_total_call(expression)
        case Case() | InList():
            return False
    return True


def _is_total_cast(source: DataType, target: DataType) -> bool:
    """Return True if the cast succeeds for every value of ``source``."""
    if source == target or source.kind == TypeKind.UNDEFINED:
        return True
    if target.kind == TypeKind.TEXT:
        return target.length is None and source.kind in _ALWAYS_CASTABLE_TO_TEXT
    if source.kind in _INTEGER_RANK:
        is_wider = _INTEGER_RANK.get(target.kind, -1) > _INTEGER_RANK[source.kind]
        return is_wider or target.kind in _FLOATS or (target.kind == TypeKind.NUMERIC and target.precision is None)
    if source.kind == TypeKind.NUMERIC:
        return target.kind == TypeKind.NUMERIC and target.precision is None
    if source.kind in (TypeKind.DATE, TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP):
        return target.is_timestamp
    return source.kind == TypeKind.REAL and target.kind == TypeKind.DOUBLE


def _is_total_call(call: Call) -> bool:
    """Return True if the call succeeds for all values of its non-literal arguments."""
    name, arguments = call.function, call.arguments
    if name in TOTAL_FUNCTIONS or name == BIND:
        return True
    if name in _TOTAL_OF_FLOATS and all(argument.type.kind in _FLOATS for argument in arguments):
        return True
    last = arguments[-1] if arguments else None
    if name in ("op_/", "op_%", "mod") and call.type.is_integer:
        # Only two divisors can fail: zero, and -1 for the smallest integer.
        return isinstance(last, Literal) and last.value not in (0, -1)
    if name == "substring":
        # A negative length or a malformed pattern raises.
        if last is None or not last.type.is_integer:
            return False
        return len(arguments) == 2 or (isinstance(last, Literal) and isinstance(last.value, int) and last.value >= 0)
    if name == "date_trunc":
        unit = arguments[0]
        return len(arguments) == 2 and isinstance(unit, Literal) and str(unit.value).lower() in _TRUNCATIONS
    if name in ("op_like", "op_ilike"):
        return len(arguments) == 2 and isinstance(last, Literal) and not str(last.value).endswith("\\")
    return False
