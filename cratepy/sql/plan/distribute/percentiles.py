"""Lets all nodes share the exact percentiles of a few large groups.

Sending each group to one node would leave the sorting of a whole table to as many nodes as there are groups. Instead,
each node lists its own values of each group, and sends only those near the wanted ranks::

    phase 0   Aggregation [k] [array_agg(x)]                     ── in place ──►
    phase 1   the lists, without the values far from the ranks   ── hash(k) ───►
    phase 2   Aggregation [k] [_merge_percentile(values, weights, …)]

:mod:`cratepy.execution.distributed.rank_trimming` shortens the lists.

A value's *rank* is its position in the sorted group, and a *fraction* is the argument of a percentile, such as 0.5.
When a list is shortened, one value stands for each run of dropped ones, and its *weight* is the length of that run. The
nodes find the ranks from *samples*: one in every ``RANK_SAMPLE_STEP`` of their sorted values.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cratepy import limits
from cratepy.model.plan.expressions import FALSE, Aggregate, Expression, Literal
from cratepy.model.plan.relations import Aggregation, Item, RankedList, WantedRank
from cratepy.model.plan.walk import expression_key, item_reference
from cratepy.model.settings.access_paths import pays
from cratepy.plan_analysis.volatility import is_constant, is_volatile
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.distribute.fragments import FragmentBuilder
from cratepy.types.data_types import BIGINT, DOUBLE, FLOAT_KINDS, IDENTICAL_KINDS, INTEGER_KINDS, TEXT, array_of

_PERCENTILES: Final = frozenset({"percentile", "median", "percentile_cont", "percentile_disc"})
#: Each fraction keeps some values of a group, and all those travel in one row.
_FRACTIONS_MAX: Final = 128
#: A node keeps the values between three or four of its samples, so with this many it drops at least half of them.
_SAMPLES_PER_LIST_MIN: Final = 8


def is_mergeable_percentile(call: Expression) -> bool:
    """Return True for a percentile of plain numbers with a few constant fractions."""
    if not isinstance(call, Aggregate) or call.function not in _PERCENTILES or call.is_distinct or call.order_by:
        return False
    value, *constants = call.arguments
    if value.type.kind not in INTEGER_KINDS | FLOAT_KINDS or is_volatile(call) or not all(map(is_constant, constants)):
        return False
    fraction = _find_rank(call).fraction
    # A single fraction is always accepted. An array must be a literal, so that its length is known.
    if fraction.type.element is None:
        return True
    return isinstance(fraction, Literal) and len(fraction.value or ()) <= _FRACTIONS_MAX


def has_large_groups(aggregation: Aggregation, builder: FragmentBuilder, *, nodes: int) -> bool:
    """Return True if the nodes can recognize each other's groups, and each is likely to have many rows of a group."""
    # Equal keys must have the same bytes on all nodes, which 0.0 and -0.0 do not.
    if not all(key.expression.type.kind in IDENTICAL_KINDS for key in aggregation.keys):
        return False
    rows = estimate_cardinality(aggregation.child, builder.estimates) or 0
    groups = estimate_cardinality(aggregation, builder.estimates) or 1
    are_large = rows / groups / nodes >= _SAMPLES_PER_LIST_MIN * limits.RANK_SAMPLE_STEP
    return builder.should_share_order(aggregation.child) and pays(builder.placement.paths, are_large)


class PercentileLists:
    """Builds the steps of an aggregation's percentiles. Those of the same values share one list."""

    def __init__(self, new_id: Callable[[], int]) -> None:
        self._new_id = new_id
        self._positions: dict[bytes, int] = {}
        self._ranks: list[list[WantedRank]] = []
        #: For each list: the partial aggregate that collects it, and its column of weights, which begins as NULL.
        self.values: list[Item] = []
        self.weights: list[Item] = []

    def add(self, item: Item) -> Item:
        """Add a percentile, and return the aggregate that computes it from the lists of all nodes."""
        call = item.expression
        assert isinstance(call, Aggregate)
        collected = Aggregate("array_agg", call.arguments[:1], array_of(call.arguments[0].type), filter=call.filter)
        position = self._positions.setdefault(expression_key(collected), len(self.values))
        if position == len(self.values):
            self.values.append(Item(self._new_id(), "values", collected))
            self.weights.append(Item(self._new_id(), "weights", Literal(None, array_of(BIGINT))))
            self._ranks.append([])
        rank = _find_rank(call)
        self._ranks[position].append(rank)
        lists = item_reference(self.values[position]), item_reference(self.weights[position])
        arguments = (*lists, Literal(call.function, TEXT), rank.fraction, rank.is_descending)
        return Item(item.id, item.name, Aggregate("_merge_percentile", arguments, call.type))

    def describe(self) -> tuple[RankedList, ...]:
        columns = zip(self.values, self.weights, self._ranks, strict=True)
        return tuple(RankedList(values.id, weights.id, tuple(ranks)) for values, weights, ranks in columns)


def _find_rank(call: Aggregate) -> WantedRank:
    match call.function:
        case "median":
            return WantedRank(Literal(0.5, DOUBLE), FALSE)
        case "percentile":
            return WantedRank(call.arguments[1], FALSE)
    # The further arguments of percentile_cont and percentile_disc are the fraction and whether the order descends.
    return WantedRank(*call.arguments[1:])
