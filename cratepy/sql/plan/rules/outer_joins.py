"""Runs an inner join that drops most rows before a left join, which keeps them all.

::

    sales LEFT JOIN returns USING (sale) JOIN days USING (day) WHERE days.month = 3
    sales JOIN days USING (day) LEFT JOIN returns USING (sale) WHERE days.month = 3

Both give the same rows if the inner join names no column of ``returns``. The second looks for the returns of one
month's sales only.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.plan.relations import Join, Relation, children, output_columns, with_children
from cratepy.model.plan.walk import (
    column_ids,
    map_relations,
    output_ids,
    skip_pass_through,
    with_output,
)
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import UNKNOWN, Estimates

#: The inner join must be expected to keep at most this share of the rows.
_KEPT_SHARE_MAX: Final = 0.5


def postpone_left_joins(relation: Relation, estimates: Estimates = UNKNOWN) -> Relation:
    """Move each left join above the selective inner joins that need only its left side."""
    return map_relations(relation, lambda operator: _swap_joins(operator, estimates))


def _swap_joins(inner: Relation, estimates: Estimates) -> Relation:
    if not isinstance(inner, Join) or inner.kind != "inner" or inner.condition is None:
        return inner
    for index, side in enumerate(children(inner)):
        outer = skip_pass_through(side)
        if not isinstance(outer, Join) or outer.kind != "left" or outer.condition is None:
            continue
        if column_ids(inner.condition) & output_ids(outer.right):
            continue  # The inner join needs the right side of the left join.
        other_side = children(inner)[1 - index]
        if output_ids(outer) & output_ids(other_side):
            continue
        if is_volatile(inner.condition) or is_volatile(outer.condition):
            continue
        early = with_children(inner, [outer.left, inner.right] if index == 0 else [inner.left, outer.left])
        before, after = estimate_cardinality(outer.left, estimates), estimate_cardinality(early, estimates)
        if before is not None and after is not None and after <= before * _KEPT_SHARE_MAX:
            swapped = with_children(outer, [_swap_joins(early, estimates), outer.right])
            return with_output(swapped, output_columns(inner))
    return inner
