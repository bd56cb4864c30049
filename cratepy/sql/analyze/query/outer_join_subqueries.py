"""Builds an outer join whose condition has a subquery that refers to both of its sides.

An Apply has one input, so the condition is evaluated on an inner join first. That gives the distinct pairs of values
for which it holds, and two ordinary joins go from the left rows through these pairs to the right rows::

  (left LEFT JOIN pairs ON left's values) LEFT, RIGHT or FULL JOIN right ON right's values
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.plan.expressions import TRUE
from cratepy.model.plan.relations import Aggregation, Item, Join, Relation, output_columns
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    identity_items,
    item_reference,
    not_distinct_from,
    reference,
    with_items,
)
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import PendingApply
from cratepy.sql.analyze.query.applies import filter_with_applies, read_ids
from cratepy.sql.analyze.query.materialization import evaluate_once


def join_through_pairs(context: Context, join: Join, applies: Sequence[PendingApply]) -> Relation:
    """Return the rows of the join, with additional columns. ``applies`` are the subqueries of its condition."""
    assert join.condition is not None
    left, right = (evaluate_once(context, side, "JOIN") for side in (join.left, join.right))
    read = column_ids(join.condition).union(*map(read_ids, applies))
    of_left, of_right = (
        {column.id: column for column in output_columns(side) if column.id in read} for side in (left, right)
    )
    keys = [*of_left.values(), *of_right.values()]
    matches = filter_with_applies(Join("cross", left, right, None), applies, join.condition)
    pairs = renumber_columns(Aggregation(matches, identity_items(keys), ()), context.next_id)
    copies = zip(keys, output_columns(pairs), strict=True)
    equal = {key.id: not_distinct_from(reference(key), reference(copy)) for key, copy in copies}
    is_pair = Item(context.next_id(), "is_pair", TRUE)
    paired = Join("left", left, with_items(pairs, [is_pair]), conjunction([equal[column_id] for column_id in of_left]))
    return Join(
        join.kind, paired, right, conjunction([item_reference(is_pair), *(equal[column_id] for column_id in of_right)])
    )
