"""Lowers the estimated inputs of joins by the rows that the keys of the joins above them will filter out.

In ``(customers JOIN orders) JOIN countries``, a filter on the countries may leave a fifth of the customers. Only then
are the customers few enough to be broadcast, and only then do their own keys filter the orders. So the estimates are
corrected from the top down, before any exchange is chosen.

A *key filter* passes only the rows of one side of a join whose keys occur on the other, smaller side. Its *passing
share* is the fraction that it keeps. ``likely_rows`` has the estimated rows of a join's left and right input. For
example, two filters with the shares 0.2 and 0.5 on different columns lower 1,000 rows to 100.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from math import prod
from typing import NamedTuple

from msgspec.structs import replace

from cratepy.model.plan.relations import Join, Relation, children, with_children
from cratepy.plan_analysis.key_columns import TracedKeys, find_key_column, trace_keys_to_children
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.distribute.join_costs import estimate_passing_share, is_worth_filtering
from cratepy.sql.plan.distribute.join_sides import Side, find_smaller_side
from cratepy.sql.plan.join_keys import find_equi_join_keys


class _KeyFilter(NamedTuple):
    """A filter by the keys of a join, on its way down."""

    keys: TracedKeys
    passing_share: float


def apply_filtered_sizes(relation: Relation, estimates: Estimates, *, nodes: int, shared: Container[int]) -> Relation:
    """Return the relation with lower ``likely_rows`` in the joins whose inputs are filtered by other joins.

    ``shared`` has the identities of the operators that have several readers, whose filters therefore end there.
    """
    return _apply_filters(relation, (), estimates, nodes, shared)


def _apply_filters(
    relation: Relation, filters: Sequence[_KeyFilter], estimates: Estimates, nodes: int, shared: Container[int]
) -> Relation:
    inputs = children(relation)
    below: list[list[_KeyFilter]] = [[] for _ in inputs]
    # Pass the filters of the joins above on to the inputs that have their key columns.
    passed = () if id(relation) in shared else filters
    for keys, passing_share in passed:
        for of_input, traced in zip(below, trace_keys_to_children(relation, keys), strict=True):
            if traced.ids:
                of_input.append(_KeyFilter(traced, passing_share))

    # A join's inputs shrink by those filters, and its smaller side then filters the other one.
    if isinstance(relation, Join) and relation.likely_rows is not None:
        left, right = (
            max(1.0, rows * prod(applied.passing_share for applied in of_input))
            for rows, of_input in zip(relation.likely_rows, below, strict=True)
        )
        relation = replace(relation, likely_rows=(left, right))
        source = find_smaller_side(relation)
        for added in _list_own_filters(relation, source, estimates, nodes):
            below[source.other] = _add_filter(below[source.other], added)

    pairs = zip(inputs, below, strict=True)
    return with_children(
        relation, [_apply_filters(child, of_input, estimates, nodes, shared) for child, of_input in pairs]
    )


def _list_own_filters(join: Join, source: Side, estimates: Estimates, nodes: int) -> list[_KeyFilter]:
    """Return the filters that the side ``source`` is likely to put on the other side."""
    found = []
    for pair in find_equi_join_keys(join):
        partner = find_key_column(pair[source.other])
        if partner is not None and is_worth_filtering(join, source, pair, estimates, nodes=nodes):
            keys = TracedKeys({partner.id}, (join,))
            found.append(_KeyFilter(keys, estimate_passing_share(join, source, pair, estimates)))
    return found


def _add_filter(filters: Sequence[_KeyFilter], new: _KeyFilter) -> list[_KeyFilter]:
    """Return the filters with one more. Those on the same column are not independent, so only the strongest counts."""
    same = [new, *(other for other in filters if other.keys.ids & new.keys.ids)]
    keys = new.keys._replace(ids=set().union(*(other.keys.ids for other in same)))
    merged = _KeyFilter(keys, min(other.passing_share for other in same))
    return [*(other for other in filters if not other.keys.ids & new.keys.ids), merged]
