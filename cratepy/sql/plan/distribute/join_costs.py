"""Applies the costs of exchanges (:mod:`cratepy.sql.plan.cost.exchange_costs`) to a join that has size hints.

The *size hints* are ``Join.likely_rows``, the estimated rows of both sides. Two questions are answered here: whether
the keys of one side should filter the other before it is sent, and up to how many rows a side should be broadcast.

The *passing share* is the fraction of rows that such a filter leaves. If 10 of 1,000 shops are joined with their sales,
it is about 0.01.

To *broadcast* a side is to send all its rows to every node. To *move* it is to send each row to the one node that its
key selects. The *width* of a row is the cost of sending it. ``DROPS[side]`` has the kinds of joins that drop the
unmatched rows of that side, and only in those may that side be filtered.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.plan.relations import Aggregation, Join, children
from cratepy.model.plan.walk import operators
from cratepy.sql.plan.cost.cardinality import equi_join_selectivity, estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.cost.exchange_costs import (
    Rows,
    estimate_broadcast_cost,
    estimate_filter_gain,
    estimate_move_cost,
    estimate_start_cost,
    estimate_width,
)
from cratepy.sql.plan.distribute.fragments import FragmentBuilder
from cratepy.sql.plan.distribute.join_sides import DROPS, Side, Sides
from cratepy.sql.plan.join_keys import KeyPair, find_equi_join_keys

#: So many narrow rows take most of the memory of one exchange. A larger broadcast would be given up anyway.
_BROADCAST_SIZE_MAX: Final = 2_000_000


def estimate_passing_share(join: Join, source: Side, pair: KeyPair, estimates: Estimates) -> float:
    """Estimate the share of the other side's rows that a filter by one key of the side ``source`` would leave."""
    assert join.likely_rows is not None
    if join.kind not in DROPS[source.other]:
        return 1.0
    selectivity = equi_join_selectivity(list(zip(pair, children(join), strict=True)), estimates)
    # The selectivity is the share of all pairs that match, so the product is the expected partners of one row.
    return min(1.0, join.likely_rows[source] * selectivity)


def is_worth_filtering(join: Join, source: Side, pair: KeyPair, estimates: Estimates, *, nodes: int) -> bool:
    """Return True if one key of the side ``source`` is likely to save more work on the other side than it costs.

    The largest input of any join in the other side counts, because a table with fewer rows filters those joined to it.
    So does the input of a grouping.
    """
    assert join.likely_rows is not None
    other = children(join)[source.other]
    largest = join.likely_rows[source.other]
    for step in operators(other):
        if isinstance(step, Join):
            largest = max([largest, *(step.likely_rows or ())])
        elif isinstance(step, Aggregation):
            largest = max(largest, estimate_cardinality(step.child, estimates) or 0)
    rows, passing_share = Rows(largest, estimate_width(other)), estimate_passing_share(join, source, pair, estimates)
    return estimate_filter_gain(rows, nodes=nodes, keys=join.likely_rows[source], passing_share=passing_share) > 0


def count_rows_worth_broadcasting(
    join: Join, side: Side, sides: Sides, builder: FragmentBuilder, *, is_placed: bool
) -> float:
    """Return the rows of one side up to which broadcasting it costs no more than moving the other side.

    ``is_placed`` says that ``side`` is partitioned by the keys, and would not have to move too.
    """
    assert join.likely_rows is not None
    placement = builder.placement
    nodes, partitioning = len(sides[side.other].nodes), sides[side.other].partitioning
    inputs = [
        Rows(row_count, estimate_width(relation, placement.find_later_columns(relation)))
        for row_count, relation in zip(join.likely_rows, children(join), strict=True)
    ]
    copied, other = inputs[side], inputs[side.other]
    passing_share = min(
        estimate_passing_share(join, side, pair, builder.estimates) for pair in find_equi_join_keys(join)
    )
    cost = estimate_start_cost() + estimate_move_cost(
        other, nodes=nodes, keys=copied.row_count, passing_share=passing_share
    )
    if not is_placed:
        cost += estimate_move_cost(copied, nodes=nodes)
    if partitioning is not None and partitioning.is_covered_by(placement.find_later_keys(join)):
        # A later operator needs the other side where it is now, so the join's result would have to move back.
        cost += estimate_move_cost(Rows(other.row_count * passing_share, other.width), nodes=nodes)
    cost_per_broadcast_row = estimate_broadcast_cost(Rows(1, copied.width))
    return min(cost / cost_per_broadcast_row, _BROADCAST_SIZE_MAX / copied.width)
