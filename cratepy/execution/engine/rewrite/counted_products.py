"""Counts the rows of a cross join of whole inputs by multiplying their sizes, as in ``SELECT count(*) FROM a, b``.

The engine would do that from its statistics, but not for a join with a cancellation check.

The *engine* is DataFusion. An input is an ``ExchangeInput``, whose ``phase`` is its index in ``input_rows``. The
example becomes ``SELECT x * y FROM (SELECT count(*) AS x FROM a), (SELECT count(*) AS y FROM b)``.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.model.plan.expressions import Aggregate, Call, Expression
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Item, Join, Project, Relation
from cratepy.model.plan.walk import item_reference, map_relations, operators, unused_ids
from cratepy.types.data_types import BIGINT

_COUNT: Final = Aggregate("count", (), BIGINT)


def multiply_counts(relation: Relation, input_rows: Sequence[int]) -> Relation:
    """Return an equivalent tree that forms no pairs merely to count them. ``input_rows`` has each input's size."""
    if not any(isinstance(node, Join) and node.condition is None for node in operators(relation)):
        return relation
    ids = unused_ids(relation)

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Aggregation) or operator.keys:
            return operator
        below = list(operators(operator.child))
        if any(item.expression != _COUNT for item in operator.aggregates) or not all(map(_is_product, below)):
            return operator
        leaves = [node for node in below if isinstance(node, ExchangeInput)]
        if len(leaves) < 2:
            return operator
        if math.prod(max(1, input_rows[leaf.phase]) for leaf in leaves) >= 2**63:  # The product has to be a bigint.
            return operator
        counts, product = _count_each(leaves, ids)
        return Project(counts, tuple(Item(item.id, item.name, product) for item in operator.aggregates))

    return map_relations(relation, change)


def _is_product(operator: Relation) -> bool:
    """Return True if the operator has no columns, and has a row for each combination of its inputs' rows."""
    match operator:
        case ExchangeInput(columns=()) | Project(items=()) | Join(kind="cross" | "inner", condition=None):
            return True
    return False


def _count_each(leaves: Sequence[Relation], ids: Iterator[int]) -> tuple[Relation, Expression]:
    """Return one row with the count of each leaf, and the product of those counts."""
    if len(leaves) == 1:
        count = Item(next(ids), "count", _COUNT)
        return Aggregation(leaves[0], (), (count,)), item_reference(count)
    # Halving the leaves keeps the tree shallow.
    left, left_count = _count_each(leaves[::2], ids)
    right, right_count = _count_each(leaves[1::2], ids)
    return Join("cross", left, right, None), Call("op_*", (left_count, right_count), BIGINT)
