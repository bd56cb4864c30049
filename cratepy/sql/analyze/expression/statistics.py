"""Expresses ``corr``, ``covar_samp`` and the ``regr_`` aggregates by counts, means, variances and covariances.

Those are computed from deviations, so they lose no digits if the values are large, as timestamps are. They also merge
across nodes and work in moving windows, and the functions of one pair of arguments share them.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.functions.aggregate.aggregates import REGRESSIONS
from cratepy.model.plan.expressions import Aggregate, Branch, Call, Case, Cast, Expression, Literal, Window, conjuncts
from cratepy.model.plan.walk import conjunction
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, DataType

STATISTICS_OF_PAIRS: Final = frozenset({"corr", "covar_pop", "covar_samp", *REGRESSIONS})
_NULL: Final = Literal(None, DOUBLE)
_ZERO: Final = Literal(0.0, DOUBLE)
_ONE: Final = Literal(1.0, DOUBLE)


def expand_statistic[CallT: (Aggregate, Window)](call: CallT) -> Expression:
    """Return the value of one of ``STATISTICS_OF_PAIRS`` as an expression over simpler aggregates or windows."""
    y, x = call.arguments
    known: list[Expression] = [Call("op_not", (Call("op_isnull", (operand,), BOOLEAN),), BOOLEAN) for operand in (y, x)]
    condition = conjunction([*conjuncts(call.filter), *known])

    def aggregate(function: str, *arguments: Expression, result: DataType = DOUBLE) -> Expression:
        return msgspec.structs.replace(call, function=function, arguments=arguments, type=result, filter=condition)

    def if_constant(argument: Expression, then: Expression, otherwise: Expression) -> Expression:
        # Rounding can leave a constant with a tiny variance.
        is_constant = Call(
            "op_=", (_apply("op_-", aggregate("max", argument), aggregate("min", argument)), _ZERO), BOOLEAN
        )
        return Case((Branch(is_constant, then),), otherwise, DOUBLE)

    pairs = aggregate("count", x, result=BIGINT)
    count = Cast(pairs, DOUBLE, is_implicit=True)
    covariance = aggregate("covar_pop" if isinstance(call, Window) else "_covariance", y, x)
    slope = if_constant(x, _NULL, if_constant(y, _ZERO, _apply("op_/", covariance, aggregate("variance", x))))
    variances = _apply("op_*", aggregate("variance", y), aggregate("variance", x))
    correlation = _apply("op_/", covariance, _apply("sqrt", variances))
    determination = _apply("op_/", _apply("op_*", covariance, covariance), variances)
    values = {
        "covar_pop": covariance,
        "covar_samp": _apply(
            "op_*", covariance, _apply("op_/", count, _apply("nullif", _apply("op_-", count, _ONE), _ZERO))
        ),
        "corr": if_constant(x, _NULL, if_constant(y, _NULL, correlation)),
        "regr_count": pairs,
        "regr_avgx": aggregate("avg", x),
        "regr_avgy": aggregate("avg", y),
        "regr_sxx": _apply("op_*", aggregate("variance", x), count),
        "regr_syy": _apply("op_*", aggregate("variance", y), count),
        "regr_sxy": _apply("op_*", covariance, count),
        "regr_slope": slope,
        "regr_intercept": _apply("op_-", aggregate("avg", y), _apply("op_*", slope, aggregate("avg", x))),
        "regr_r2": if_constant(x, _NULL, if_constant(y, _ONE, determination)),
    }
    return values[call.function]


def _apply(function: str, *arguments: Expression) -> Expression:
    """Return a call of a function of doubles."""
    return Call(function, arguments, DOUBLE)
