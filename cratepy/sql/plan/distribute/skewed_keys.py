"""Lets the larger side of a partitioned join spread its most frequent keys over all nodes.

The other side then sends its rows with those keys to every node.
:mod:`cratepy.execution.distributed.key_summaries` finds the keys while the query runs.

If half of all clicks have the user 0, hashing would send half of ``clicks JOIN users`` to one node. Instead, those
clicks are *spread* over all nodes, and the one user 0 is *copied* to each of them.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.plan.plans import SkewedKeys
from cratepy.model.plan.relations import ExchangeInput, Join
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import Declined
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder
from cratepy.sql.plan.distribute.join_sides import REPLICABLE, Side, Sides, find_smaller_side
from cratepy.sql.plan.join_keys import KeyPair


def spread_frequent_keys(
    join: Join, sides: Sides, moved: Sequence[Side], keys: Sequence[KeyPair], builder: FragmentBuilder
) -> Sides | Declined | None:
    """Return the sides of a join once their senders have been told to spread frequent keys.

    Both sides are partitioned by ``keys``, and the ``moved`` ones come from an exchange. Return None if the larger side
    stays where it is.
    """
    assert join.condition is not None
    if any(builder.placement.key_uses[column] > 1 for column in column_ids(join.condition)):
        return Declined("another join or grouping by the same columns would then need an exchange")
    larger = find_smaller_side(join).other
    # A side can be spread only if the other may be copied (``REPLICABLE``). The larger side is tried first.
    spread = next((side for side in (larger, larger.other) if join.kind in REPLICABLE[side.other]), None)
    if spread is None:
        return Declined("the join keeps unmatched rows of both sides")
    copied = spread.other
    if spread not in moved:
        return None
    if copied not in moved:
        # Without ``has_placed_joins``, some node is too old to run the further phase that is added below.
        if spread is not larger or not builder.has_placed_joins:
            return None
        # Only an exchange can copy rows to all nodes, so the side that would have stayed gets one.
        first = builder.compute_first(sides[copied], sides[copied].nodes, [pair[copied] for pair in keys])
        sides = sides.replacing(copied, first)
    source, target = _find_sender(sides[spread]), _find_sender(sides[copied])
    builder.set_key_summary(SkewedKeys(source, target), source, target)
    return sides


def _find_sender(side: Fragment) -> int:
    """Return the id of the phase that sends the rows of a side."""
    assert isinstance(side.relation, ExchangeInput)
    return side.relation.phase
