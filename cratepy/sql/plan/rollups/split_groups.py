"""Finds the aggregates of a stacked rollup that go wrong if a group of the lower rollup reaches it in two parts.

That happens when a late row belongs to a group that the lower rollup's retention has removed. The sum of the hourly
sums is then still right, but the number of hours and the largest hourly sum are not.

A *stacked* rollup reads another rollup, the *lower* one, as daily totals may read hourly totals. The planner asks here
for the times at which a query cannot rely on such a rollup.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cratepy.model.plan.expressions import Aggregate, Column, Expression
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import column_ids
from cratepy.sql.plan.rollups.definition import Rollup
from cratepy.types.time_spans import EARLIEST, Spans, unite

_SUMS: Final = frozenset({"sum", "_sum_exact", "_postgres_sum"})
#: The aggregates whose result does not change if they see a value twice.
_IDEMPOTENT: Final = frozenset({"min", "max", "bool_and", "bool_or"})


def find_splitting_times(rollup: Rollup, aggregates: Iterable[Item]) -> Spans:
    """Return the times at which a row of the table can make one of these aggregates of the rollup wrong."""
    lower, expired = rollup.lower, rollup.progress.expired
    if lower is None or expired is None or not rollup.progress.has_expired_rows:
        return ()
    # ``outputs`` has the expression of each column of the lower rollup, and ``below`` the aggregates that those use.
    outputs = {column.oid: output for column, output in zip(lower.table.columns, lower.outputs, strict=False)}
    below = {item.id: item.expression for item in lower.groups.aggregates}
    # These columns of the lower rollup use none of its aggregates, so they are equal in both parts of a group.
    keys = {oid for oid, output in outputs.items() if below.keys().isdisjoint(column_ids(output))}

    def is_exact(aggregate: Expression) -> bool:
        """Return True if the aggregate has the same result whether a lower group arrives whole or in parts."""
        assert isinstance(aggregate, Aggregate)
        if column_ids(aggregate) <= keys:
            # An aggregate of keys sees the same value once for each part, so it must ignore repetitions.
            return aggregate.is_distinct or aggregate.function in _IDEMPOTENT
        if aggregate.filter is not None and not column_ids(aggregate.filter) <= keys:
            return False
        match aggregate.arguments:
            case (Column(id=oid),) if isinstance(output := outputs.get(oid), Column):
                return _combines(aggregate, below.get(output.id))
            case _:
                return False

    grouped_by = column_ids(*rollup.groups.conditions, *(key.expression for key in rollup.groups.keys))
    if not lower.having and grouped_by <= keys and all(is_exact(item.expression) for item in aggregates):
        return ()
    # The result is one span: all times before the point up to which rows have expired.
    return unite([(EARLIEST, expired.to_ticks(lower.bucketing.column.type.unit))])


def _combines(upper: Aggregate, lower: Expression | None) -> bool:
    """Return True if an aggregate of the lower one's values does not depend on how the rows were grouped."""
    if not isinstance(lower, Aggregate) or lower.is_distinct or upper.is_distinct:
        return False
    if upper.function in _SUMS:
        return lower.function in _SUMS or lower.function == "count"
    return upper.function == "rollup" or (upper.function in _IDEMPOTENT and upper.function == lower.function)
