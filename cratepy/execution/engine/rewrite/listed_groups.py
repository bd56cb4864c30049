"""Chooses the aggregates of many groups that a kernel computes from lists of their values.

The engine keeps a hash table for each group of a DISTINCT aggregate, which takes kilobytes and tens of microseconds.
It also keeps an object for each group of a covariance, and to pick an interval or an array. It collects lists for all
groups at once, but they hold every row, so they are used only if the groups may be many and their rows fit in memory.

For example, ``count(DISTINCT name) … GROUP BY customer`` is renamed to ``_listed_count``. The engine then only collects
the names of each customer, and the kernel counts the distinct ones of all lists at once.

A branch of the plan for each DISTINCT aggregate would instead read the input once for each, and join the results.

The *engine* is DataFusion, and a *kernel* is our own function on whole arrays. ``HeldRows`` estimates whether the rows
are many and fit in memory. ``NATIVE_EQUALITY`` and ``NATIVE_ORDER`` are the kinds of types that the engine compares and
sorts as SQL does.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.execution.engine.rewrite.held_rows import HeldRows
from cratepy.functions.aggregate.aggregates import NATIVE_EQUALITY, NATIVE_ORDER
from cratepy.functions.aggregate.moments import COVARIANCES
from cratepy.model.plan.expressions import Aggregate, Expression
from cratepy.model.plan.relations import Aggregation, Relation
from cratepy.model.plan.walk import has_columns, map_expressions, map_relations, operators
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.arrow import is_text
from cratepy.types.data_types import FLOAT_KINDS, TypeKind

#: The prefix of the name of such an aggregate.
LISTED_PREFIX: Final = "_listed_"
#: The engine's cost for a group equals that of listing about this many rows.
_GROUP_ROWS_MAX: Final = 200


def list_groups(relation: Relation, held: HeldRows) -> Relation:
    """Mark the aggregates that are faster on lists."""

    def change(node: Relation) -> Relation:
        if not isinstance(node, Aggregation) or not _has_slow_aggregate(node):
            return node
        # `likely_rows` is the estimated number of groups, or 0 if there is no estimate.
        are_few = 0 < node.likely_rows * _GROUP_ROWS_MAX < held.sizes.count_rows(node.child)
        if are_few or not held.are_many_and_fit(node):
            return node
        return map_expressions(node, _mark)

    return map_relations(relation, change) if any(map(_has_slow_aggregate, operators(relation))) else relation


def _has_slow_aggregate(node: Relation) -> bool:
    return isinstance(node, Aggregation) and bool(node.keys) and any(_is_slow(i.expression) for i in node.aggregates)


def _mark(call: Expression) -> Expression:
    if isinstance(call, Aggregate) and _is_slow(call):
        return replace(call, function=LISTED_PREFIX + call.function)
    return call


def _is_slow(call: Expression) -> bool:
    """Return True if the engine keeps an object for each group of this aggregate, and a kernel can replace it."""
    if not isinstance(call, Aggregate) or not call.arguments or not has_columns(value := call.arguments[0]):
        return False
    kind = value.type.kind
    match call.function:
        case "min" | "max":
            return kind == TypeKind.INTERVAL and not call.order_by
        case name if name in COVARIANCES:
            return has_columns(call.arguments[1]) and not call.order_by
        case "any_value":
            return kind in (TypeKind.ARRAY, TypeKind.INTERVAL) and not call.order_by
        case "sum" | "avg" if call.is_distinct:
            # A numeric of unlimited size is held as a text, and is left out.
            return value.type.is_integer or (kind == TypeKind.NUMERIC and not is_text(value.type))
        case "count" if call.is_distinct:
            # The engine counts distinct integers for all groups at once.
            return (kind in NATIVE_EQUALITY or is_text(value.type)) and not value.type.is_integer
        case "array_agg" | "string_agg" if call.is_distinct:
            # Only the values are listed, so they must decide the order, and a separator must be the same for all rows.
            is_sorted_by_value = all(key.expression == value for key in call.order_by)
            return (
                kind in NATIVE_ORDER - FLOAT_KINDS and is_sorted_by_value and all(map(is_constant, call.arguments[1:]))
            )
    return False
