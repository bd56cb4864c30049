"""Chooses what the two senders of a hash-partitioned join tell each other about their keys.

If one side is filtered and much smaller, its keys filter the other side before that is sent. Otherwise the larger side
spreads its most frequent keys over all nodes. :mod:`cratepy.execution.distributed.key_summaries` carries both out.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from cratepy import limits
from cratepy.model.plan.plans import HashPartition, JoinFilter, SkewedKeys
from cratepy.model.plan.relations import DROPS_LEFT, DROPS_RIGHT, ExchangeInput, Filter, Join, Limit, Relation, Scan
from cratepy.model.plan.walk import column_ids, operators
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder
from cratepy.sql.plan.distribute.joins import REPLICABLE_LEFT, REPLICABLE_RIGHT

#: A side filters the other one only if that is estimated to have at least this many times its rows.
_FILTERED_ROWS_FACTOR: Final = 4


def add_key_summary(join: Join, placed: Fragment, builder: FragmentBuilder) -> Fragment:
    """Make the senders of a join exchange a summary of their keys, if both sides are hash-partitioned for it.

    ``placed`` is the fragment that runs ``join``. It loses its partitioning if frequent keys may be spread.
    """
    match placed.relation:
        case Join(left=ExchangeInput(left), right=ExchangeInput(right)) if join.condition is not None:
            if not all(isinstance(builder.phases[phase].output, HashPartition) for phase in (left, right)):
                return placed
        case _:
            return placed
    paths = builder.placement.paths
    is_key_reused = any(builder.placement.key_uses[column] > 1 for column in column_ids(join.condition))
    if summary := run_path(AccessPath.JOIN_FILTERS, paths, _choose_filter, join, left, right):
        builder.set_key_summary(summary, left, right)
    elif skew := run_path(AccessPath.SKEWED_KEYS, paths, _choose_spread_side, join, left, right, is_key_reused):
        builder.set_key_summary(skew, left, right)
        return replace(placed, partitioning=None)
    return placed


def _choose_filter(join: Join, left: int, right: int) -> JoinFilter | Declined:
    """Return the filter by one side's keys that is likely to pay off, given the phases that send the two sides."""
    rows = join.likely_rows or (0, 0)
    for side, side_rows, other_rows, kinds, summary in (
        (join.right, rows[1], rows[0], DROPS_LEFT, JoinFilter(right, left)),
        (join.left, rows[0], rows[1], DROPS_RIGHT, JoinFilter(left, right)),
    ):
        is_few = side_rows <= limits.EXCHANGE_FILTER_KEYS_MAX and side_rows * _FILTERED_ROWS_FACTOR <= other_rows
        if join.kind in kinds and is_few and _is_filtered(side):
            return summary
    return Declined("neither side is both filtered and much smaller than the other")


def _is_filtered(side: Relation) -> bool:
    """Return True if the side lacks some rows of its tables, so that rows of the other side may have no partner."""
    return any(
        isinstance(step, Filter | Limit) or (isinstance(step, Scan) and step.filter is not None)
        for step in operators(side)
    )


def _choose_spread_side(join: Join, left: int, right: int, is_key_reused: bool) -> SkewedKeys | Declined:
    """Return which side spreads its frequent keys: the larger one, if the other one's rows may be sent to all nodes."""
    if is_key_reused:
        return Declined("another join or grouping by the same columns would then need an exchange")
    may_spread_left, may_spread_right = join.kind in REPLICABLE_RIGHT, join.kind in REPLICABLE_LEFT
    if may_spread_left and (not may_spread_right or join.likely_rows is None or join.builds_right):
        return SkewedKeys(left, right)
    return SkewedKeys(right, left) if may_spread_right else Declined("the join keeps unmatched rows of both sides")
