"""Rewrites hyperloglog_distinct as an exact ``count(DISTINCT x)``.

The planner, which distributes distinct counts over the nodes, and the engine, which knows the parameter values, both
use this module so that they decide alike.
"""

from __future__ import annotations

import msgspec

from cratepy.functions.aggregate.aggregates import NATIVE_EQUALITY
from cratepy.functions.aggregate.collectors import PRECISIONS
from cratepy.model.plan.expressions import Aggregate, Literal


def rewrite_as_count_distinct(aggregate: Aggregate) -> Aggregate:
    """Return ``count(DISTINCT x)`` for a hyperloglog_distinct whose values the engine can compare, else the aggregate
    itself.

    A call with an invalid precision is not rewritten, so that its error is raised at execution time.
    """
    if aggregate.function != "hyperloglog_distinct":
        return aggregate
    value, *precision = aggregate.arguments
    if not all(isinstance(argument, Literal) and _is_valid_precision(argument.value) for argument in precision):
        return aggregate
    if value.type.kind not in NATIVE_EQUALITY:
        return aggregate
    return msgspec.structs.replace(aggregate, function="count", arguments=(value,), is_distinct=True, order_by=())


def _is_valid_precision(precision: object) -> bool:
    """Return True if the value is NULL or a precision that hyperloglog_distinct accepts."""
    low, high = PRECISIONS
    return precision is None or (isinstance(precision, int) and low <= precision <= high)
