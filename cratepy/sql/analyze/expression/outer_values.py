"""Lets a subquery refer to values that an enclosing query computes for it, such as that query's aggregates.

An aggregate whose arguments name only columns of enclosing queries belongs to the innermost of those queries, as in
standard SQL. For the subquery it is a constant.
"""

from __future__ import annotations

from cratepy.errors import NestedAggregate
from cratepy.model.plan.expressions import Column, Expression, OuterColumn
from cratepy.model.plan.walk import column_ids, outer_column_ids
from cratepy.sql.analyze.expression.expressions import OUTER_VALUE, ExpressionAnalyzer, PendingApply
from cratepy.sql.analyze.expression.scales import find_scales, has_derived_scale
from cratepy.sql.analyze.expression.time_comparisons import note_milliseconds
from cratepy.sql.analyze.query.applies import empty_row
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.plan.decorrelation import localize_outer_columns


def add_outer_value(host: ExpressionAnalyzer, name: str, value: Expression) -> OuterColumn:
    """Compute a value of the host's clause before its next subquery, and return that subquery's reference to it."""
    column = Column(host.context.next_id(), name, value.type)
    host.applies.append(PendingApply(OUTER_VALUE, empty_row(), column.id, name, value.type, value))
    note_milliseconds(host.context, column.id, value)
    if has_derived_scale(value.type):
        host.context.column_scales[column.id] = find_scales(host.context, value)
    return OuterColumn(column.id, name, value.type)


def move_to_outer_query(scope: Scope, name: str, aggregate: Expression) -> OuterColumn | None:
    """Add an aggregate to the enclosing query that it belongs to, and return the reference to its value.

    Return None if it belongs to its own query. So does one whose enclosing clause allows no aggregates.
    """
    named = outer_column_ids(aggregate)
    around = None if not named or column_ids(aggregate) else scope.parent
    host: object = None
    while around is not None:
        if inner_ids := named & around.column_ids():
            if not isinstance(host, ExpressionAnalyzer) or host.scope is not around or "aggregate" not in host.allows:
                return None
            if not around.takes_aggregates:
                return None
            if any(apply.id in named and apply.kind == OUTER_VALUE for apply in host.applies):
                raise NestedAggregate(f"Aggregate functions cannot be nested: {name} has another one of the same query")
            host.has_aggregate = around.has_taken_aggregate = True
            return add_outer_value(host, name, localize_outer_columns(aggregate, inner_ids))
        host, around = around.host, around.parent
    return None
