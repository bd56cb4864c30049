"""Rewrites hyperloglog_distinct as an exact ``count(DISTINCT x)``.

The planner, which distributes distinct counts over the nodes, and the engine, which knows the parameter values, both
use this module so that they decide alike.
"""

from __future__ import annotations

import msgspec

from cratepy.functions.aggregate.aggregates import NATIVE_EQUALITY
from cratepy.functions.aggregate.collectors import PRECISIONS
from cratepy.model.plan.expressions import Aggregate, Call, Expression, Literal
from cratepy.types.data_types import BIGINT, TypeKind


def rewrite_as_count_distinct(aggregate: Aggregate) -> Aggregate:
    """Return ``count(DISTINCT x)`` for a hyperloglog_distinct whose values the engine can compare, else the aggregate
    itself.

    A call with an invalid precision is not rewritten, so that its error is raised at execution time.
    """
    if aggregate.function != "hyperloglog_distinct":
        return aggregate
    value, *precision = aggregate.arguments
    if not all(isinstance(one, Literal) and _is_valid_precision(one.value) for one in precision):
        return aggregate
    distinct: Expression | None = None
    if value.type.kind in NATIVE_EQUALITY:
        distinct = value
    elif value.type.kind == TypeKind.INTERVAL:
        distinct = Call("_interval_length", (value,), BIGINT)
    if distinct is None:
        return aggregate
    return msgspec.structs.replace(aggregate, function="count", arguments=(distinct,), is_distinct=True, order_by=())


def _is_valid_precision(precision: object) -> bool:
    """Return True if the value is NULL or a precision that hyperloglog_distinct accepts."""
    low, high = PRECISIONS
    return precision is None or (isinstance(precision, int) and low <= precision <= high)
