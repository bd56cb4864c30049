"""Builds the quotients of numerics that have PostgreSQL's digits: ``/``, ``avg``, variances and standard deviations.

PostgreSQL gives a quotient at least the scale of its operands. A numeric that is computed here has lost its trailing
zeros, so the scale that the analyzer has derived (:mod:`.scales`) becomes an argument of the division. Without it, the
mean of a ``numeric(38, 18)`` would be rounded to 16 digits, and then be shown with zeros in the place of the others.

The *precision* of a numeric is the number of its digits, and the *scale* is that of its decimal *places*.
``bounded_argument`` and ``bounded_result`` give the numeric type that knows the most digits which a value can have.
``adopts_revision(4)`` is False while older nodes, or a stored definition, need the earlier results.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.functions import registry
from cratepy.functions.scalar.numbers.division import ROOT_OF_QUOTIENT, find_least_scale
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Expression, Literal, Window
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.scales import find_scales
from cratepy.types.data_types import BIGINT, INTEGER, NUMERIC, DataType, decimal_digits
from cratepy.types.numeric_bounds import bounded_argument, bounded_result


def with_operand_scale(context: Context, quotient: Call, *, like: DataType | None = None) -> Call:
    """Give a division of numerics the scale of its operands, unless every quotient has that many places anyway.

    The quotients are no larger than the values of the type ``like``, if that is given.
    """
    ((scale, _),) = find_scales(context, quotient)
    dividend, divisor = (decimal_digits(operand.type) for operand in quotient.arguments)
    dividend = dividend if like is None else decimal_digits(like)
    # Both are pairs of precision and scale. A quotient has at most the integer digits of its dividend plus the places
    # of its divisor, and the more integer digits it has, the fewer places PostgreSQL gives it.
    is_enough = dividend and divisor and scale <= find_least_scale(dividend[0] - dividend[1] + divisor[1])
    declared = max(operand.type.scale or 0 for operand in quotient.arguments)  # Such values keep their zeros.
    if scale <= declared or is_enough or not context.adopts_revision(4):
        return quotient
    return replace(quotient, arguments=(*quotient.arguments, Literal(scale, INTEGER)))


def build_average[CallT: (Aggregate, Window)](context: Context, call: CallT) -> Expression:
    """Return the mean of the integers or numerics that an aggregate reads."""
    context.require("PostgreSQL's meaning of this expression")
    count = _as_numeric(replace(call, function="count", type=BIGINT))
    quotient = Call("_postgres_divide", (sum_exactly(context, call), count), NUMERIC)
    return with_operand_scale(context, quotient, like=call.arguments[0].type)


def build_dispersion[CallT: (Aggregate, Window)](context: Context, call: CallT) -> Expression | None:
    """Return a variance or standard deviation of numerics as (n · Σx² - (Σx)²) / n², or with n · (n - 1) for a sample.

    Sums are exact, and nodes and rollups can merge them. Return None if the aggregate has to stay as it is.
    """
    # A later write may widen a column whose type was inferred. `var_pop(n * 0.5)` then becomes a variance of doubles,
    # which a rollup could not compute from the sums that it has stored.
    if not context.widenable_ids.isdisjoint(column_ids(*call.arguments)):
        return None
    if is_volatile(call) or not context.adopts_revision(4):  # The three sums must see the same values.
        return None
    if isinstance(call, Aggregate):
        call = replace(call, order_by=())
    (value,) = call.arguments
    parts = [value]  # With DISTINCT, the squares of the positive and of the negative values are summed separately.
    if isinstance(call, Aggregate) and call.is_distinct:  # The values 2 and -2 have the same square.
        parts = [Call(name, (value, Literal("0", value.type)), value.type) for name in ("greatest", "least")]
    squares, *others = (sum_exactly(context, replace(call, arguments=(_compute("op_*", x, x),))) for x in parts)
    squares = _compute("op_+", squares, *others) if others else squares
    total, count = sum_exactly(context, call), replace(call, function="count", type=BIGINT)
    numerator = _compute("op_-", _compute("op_*", _as_numeric(count), squares), _compute("op_*", total, total))
    divisor = Call("op_-", (count, Literal(1, BIGINT)), BIGINT) if call.function.endswith("_samp") else count
    # A sample of one row has no variance, so the result is NULL instead of a division by zero.
    divisor_or_null = Call("nullif", (divisor, Literal(0, BIGINT)), BIGINT)
    denominator = _compute("op_*", _as_numeric(count), _as_numeric(divisor_or_null))
    ((scale, _),) = find_scales(context, value)
    function = ROOT_OF_QUOTIENT if call.function.startswith("stddev") else "_postgres_divide"
    # Squares have twice the scale of their values.
    return Call(function, (numerator, denominator, Literal(2 * scale, INTEGER)), NUMERIC)


def sum_exactly[CallT: (Aggregate, Window)](context: Context, call: CallT) -> Expression:
    """Return the sum of the integers or numerics that an aggregate reads, as a numeric."""
    (value,) = call.arguments
    if value.type == BIGINT:
        value = cast_to(context, value, bounded_argument(NUMERIC, BIGINT))
    kind = registry.resolve_aggregate("sum", [value.type]).result_type
    total = replace(call, function="sum", arguments=(value,), type=kind)
    if isinstance(total, Aggregate):
        total = replace(total, order_by=())
    return cast_to(context, total, bounded_argument(NUMERIC, kind))


def _as_numeric(count: Expression) -> Expression:
    return Cast(count, bounded_argument(NUMERIC, BIGINT))


def _compute(operator: str, *operands: Expression) -> Call:
    return Call(operator, operands, bounded_result(operator, [operand.type for operand in operands], NUMERIC))
