"""Chooses between the series of integers and the series of numerics for the arguments of ``generate_series``.

CrateDB has only the first, and casts all arguments to integers. That is kept if it changes no row:
``generate_series(1, 3.5)`` returns the integers 1, 2 and 3. But ``generate_series(0, 1, 0.5)`` returns the numerics 0,
0.5 and 1, as in PostgreSQL. With PostgreSQL's compatibility, the type of ``3.5`` is enough to choose numerics.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal

from cratepy.model.plan.expressions import Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to, to_exact_numeric
from cratepy.sql.analyze.expression.postgres_casts import may_have_fraction
from cratepy.sql.analyze.expression.scales import keep_scales
from cratepy.types.data_types import BIGINT, FLOAT_KINDS, INTEGER, NUMERIC, TypeKind


def adapt_series_arguments(
    context: Context, arguments: list[Expression], call: Callable[[str, list[Expression]], Expression]
) -> list[Expression]:
    """Return the arguments of ``generate_series``, all cast to numerics if the series may have fractions.

    ``call`` builds the call of a scalar function.
    """
    known_types = [argument.type for argument in arguments if argument.type.kind != TypeKind.UNDEFINED]
    is_number = (kind.is_numeric or kind.kind == TypeKind.TEXT for kind in known_types)
    if len(arguments) not in (2, 3) or not known_types or not all(is_number):
        return arguments
    start, stop, step = context.fold((*arguments, Literal(1, BIGINT))[:3])
    are_numerics = all(kind.kind == TypeKind.NUMERIC for kind in known_types)
    has_numeric_type = context.is_postgres and (
        are_numerics or any(kind.kind == TypeKind.NUMERIC and may_have_fraction(kind) for kind in known_types)
    )
    if not (has_numeric_type or _has_fraction(start) or _has_fraction(step)):
        # A cast moves the end towards zero, which adds a row if the series runs towards zero.
        first, last, *rest = arguments
        end, increment = _number_of(stop), _number_of(step)
        if are_numerics and first.type.kind == TypeKind.NUMERIC:
            first = cast_to(context, first, INTEGER)
        if not _has_fraction(stop) or (end and increment and end * increment > 0):
            return [first, last, *rest]
        if increment is not None and end is None:
            rounded = call("floor" if increment > 0 else "ceil", [last])
            return [first, cast_to(context, rounded, last.type), *rest]
    context.require("generate_series of numerics")
    exact = (
        keep_scales(context, to_exact_numeric(argument), argument) if isinstance(argument, Literal) else argument
        for argument in arguments
    )
    return [
        operand if operand.type.kind == TypeKind.NUMERIC else cast_to(context, operand, NUMERIC) for operand in exact
    ]


def _has_fraction(argument: Expression) -> bool:
    """Return True for a constant with a fraction, and for any other expression whose type allows one."""
    if isinstance(argument, Literal):
        number = _number_of(argument)
        return number is not None and number != number.to_integral_value()
    kind = argument.type.kind
    return kind in FLOAT_KINDS or (kind == TypeKind.NUMERIC and may_have_fraction(argument.type))


def _number_of(argument: Expression) -> Decimal | None:
    """Return the value of a constant that is a finite number or spells one, or else None."""
    if not isinstance(argument, Literal):
        return None
    exact = to_exact_numeric(argument)
    return Decimal(exact.value) if exact.type.kind == TypeKind.NUMERIC and exact.value is not None else None
