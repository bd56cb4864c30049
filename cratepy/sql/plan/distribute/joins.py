"""Decides where a join runs. The first strategy that applies is used:
- in place, if both sides are on the same node or partitioned alike by the join keys, by their routing or by an
  earlier exchange;
- at one side, if the other can be computed anywhere;
- by broadcasting a side to the nodes of the other, if that costs less than partitioning (``join_costs``);
- by sending one side to the other, if that is partitioned by the join keys already;
- by hash-partitioning both sides on the equality keys;
- without an equality, by broadcasting if the join kind allows it, and otherwise by gathering both sides.

The smaller side's keys then filter the phases of the other side (``key_filters``). If they do not, a partitioned join
spreads its frequent keys (``skewed_keys``). It cannot do both, because each makes one side wait for the other.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.relations import Join, children
from cratepy.model.settings.access_paths import AccessPath, run_path
from cratepy.plan_analysis.restrictions import find_plain_column
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, Partitioning, merge_shard_sources
from cratepy.sql.plan.distribute.join_costs import count_rows_worth_broadcasting
from cratepy.sql.plan.distribute.join_sides import REPLICABLE, Side, Sides, find_smaller_side
from cratepy.sql.plan.distribute.key_filters import add_key_filters
from cratepy.sql.plan.distribute.skewed_keys import spread_frequent_keys
from cratepy.sql.plan.join_keys import KeyPair, find_equi_join_keys

#: A broadcast that relies on an estimate is given up at this many times the rows up to which it pays. Starting again
#: has its cost too, and the senders may have unequal shares.
_BROADCAST_SLACK: Final = 4


class _Placed(NamedTuple):
    """The sides of a join, once each node has the rows that it needs."""

    sides: Sides
    #: If exchanges have partitioned some sides for this join: those sides, and the keys.
    moved: tuple[Side, ...] = ()
    keys: tuple[KeyPair, ...] = ()


def distribute_join(join: Join, left: Fragment, right: Fragment, builder: FragmentBuilder) -> Fragment:
    """Return the fragment that joins two fragments, adding exchanges where they are needed."""
    sides, moved, keys = _bring_together(join, Sides(left, right), builder)
    paths = builder.placement.paths
    if filtered := run_path(AccessPath.JOIN_FILTERS, paths, add_key_filters, join, sides, builder):
        return _join_sides(join, filtered)
    if moved and (
        skewed := run_path(AccessPath.SKEWED_KEYS, paths, spread_frequent_keys, join, sides, moved, keys, builder)
    ):
        return replace(_join_sides(join, skewed), partitioning=None)
    return _join_sides(join, sides)


def _bring_together(join: Join, sides: Sides, builder: FragmentBuilder) -> _Placed:
    """Add the exchanges that the join needs."""
    pairs = find_equi_join_keys(join)
    if _are_together(join, sides, pairs, builder):
        return _Placed(sides)
    # A side that could run anywhere but must not be replicated runs on the handler node.
    sides = Sides(*(builder.move_to_handler(side) if side.is_anywhere else side for side in sides))
    if (broadcast := _broadcast_small_side(join, sides, pairs, builder)) is not None:
        return _Placed(broadcast)
    if pairs:
        return _partition(join, sides, pairs, builder)
    for side in (Side.RIGHT, Side.LEFT):
        if join.kind in REPLICABLE[side]:
            return _Placed(sides.replacing(side, builder.broadcast(sides[side])))
    return _Placed(Sides(*map(builder.move_to_handler, sides)))


def _are_together(join: Join, sides: Sides, pairs: list[KeyPair], builder: FragmentBuilder) -> bool:
    """Return True if the join can run without moving any rows."""
    for side in Side:
        if sides[side].is_anywhere and (join.kind in REPLICABLE[side] or sides[side.other].is_single_node):
            return True
    left, right = sides
    if left.nodes != right.nodes:
        return False
    if left.is_single_node:
        return True
    if left.partitioning is None or right.partitioning is None or left.partitioning.layout != right.partitioning.layout:
        return False
    keys = _find_partitioning_pairs(left, Side.LEFT, pairs)
    if keys is None or keys != _find_partitioning_pairs(right, Side.RIGHT, pairs):
        return False
    builder.note_colocation(left)
    return True


def _broadcast_small_side(join: Join, sides: Sides, pairs: list[KeyPair], builder: FragmentBuilder) -> Sides | None:
    """Broadcast a side that is certain to be small, or else one that is likely to be. Return None if neither is."""
    smaller = find_smaller_side(join)
    replicable = [side for side in (smaller, smaller.other) if join.kind in REPLICABLE[side]]
    for side in replicable:
        if builder.estimates.is_small(children(join)[side]):
            return sides.replacing(side, builder.broadcast(sides[side]))
        if (rows_max := _limit_estimated_broadcast(join, side, sides, pairs, builder)) is not None:
            return sides.replacing(side, builder.broadcast(sides[side], rows_max))
    return None


def _limit_estimated_broadcast(
    join: Join, side: Side, sides: Sides, pairs: list[KeyPair], builder: FragmentBuilder
) -> int | None:
    """Return the rows up to which a side may be broadcast, or None if by its estimate it should not be."""
    if not builder.may_trust_estimates or not builder.has_placed_joins:
        return None
    if join.likely_rows is None or not pairs or sides[side.other].is_single_node:
        return None
    if _can_stay(sides, side.other, pairs, builder):
        return None  # Partitioning this side needs one exchange too, and sends each row only once.
    is_placed = _can_stay(sides, side, pairs, builder)
    rows_max = count_rows_worth_broadcasting(join, side, sides, builder, is_placed=is_placed)
    if join.likely_rows[side] > rows_max or builder.placement.reads_rollups:
        return None
    return round(_BROADCAST_SLACK * rows_max)


def _partition(join: Join, sides: Sides, pairs: list[KeyPair], builder: FragmentBuilder) -> _Placed:
    """Partition both sides alike by the join keys. A side that is partitioned suitably stays, the larger one first."""
    larger = find_smaller_side(join).other
    for stays in (larger, larger.other):
        moves = stays.other
        # A small table on few nodes must not draw a large one from many.
        has_enough_nodes = stays is larger or len(sides[stays].nodes) >= len(sides[moves].nodes)
        if has_enough_nodes and _can_stay(sides, stays, pairs, builder):
            keys = _find_partitioning_pairs(sides[stays], stays, pairs) or ()
            moved = builder.repartition_like(sides[moves], [pair[moves] for pair in keys], sides[stays])
            return _Placed(sides.replacing(moves, moved), (moves,), keys)
    nodes = tuple(sorted({*sides.left.nodes, *sides.right.nodes}))
    hashed = Sides(*(builder.repartition_by(sides[side], [pair[side] for pair in pairs], nodes) for side in Side))
    return _Placed(hashed, tuple(Side), tuple(pairs))


def _can_stay(sides: Sides, side: Side, pairs: list[KeyPair], builder: FragmentBuilder) -> bool:
    """Return True if a side is partitioned by keys of the join, in a way that an exchange can repeat."""
    return builder.can_send_to(sides[side]) and _find_partitioning_pairs(sides[side], side, pairs) is not None


def _find_partitioning_pairs(fragment: Fragment, side: Side, pairs: list[KeyPair]) -> tuple[KeyPair, ...] | None:
    """Return, for each partitioning key of a side, the pair of join keys that has it, or None if one is in no pair."""
    partitioning = fragment.partitioning
    assert partitioning is not None

    def find_column(key: Expression) -> Expression | None:
        # Routing hashes a value's digits, so it does not depend on the width of an integer. An exchange's hash may.
        return key if partitioning.layout is None else find_plain_column(key)

    found = []
    for ids in partitioning.keys:
        matching = (pair for pair in pairs if isinstance(key := find_column(pair[side]), Column) and key.id in ids)
        if (pair := next(matching, None)) is None:
            return None
        found.append(pair)
    return tuple(found)


def _join_sides(join: Join, sides: Sides) -> Fragment:
    """Return the join of two fragments that need no further exchange."""
    left, right = sides
    if left.is_anywhere or right.is_anywhere:
        partitioning = left.partitioning if right.is_anywhere else right.partitioning
    else:
        assert left.nodes == right.nodes
        partitioning = None if left.is_single_node else _merge_partitionings(join, sides)
    return Fragment(
        relation=msgspec.structs.replace(join, left=left.relation, right=right.relation),
        nodes=left.nodes or right.nodes,
        shards=merge_shard_sources(sides),
        partitioning=partitioning,
    )


def _merge_partitionings(join: Join, sides: Sides) -> Partitioning | None:
    """Return how the result of a join is partitioned if both its sides are partitioned alike."""
    left, right = (side.partitioning for side in sides)
    assert left is not None
    assert right is not None
    # If one side may be on every node, the join never pads the other side's columns with NULLs.
    never_padded = [
        known for side, known in zip(Side, (left, right), strict=True) if join.kind in REPLICABLE[side.other]
    ]
    if not never_padded:
        return None  # In a full join, the unmatched rows of the two sides share no key column.
    keys = tuple(frozenset().union(*ids) for ids in zip(*(known.keys for known in never_padded), strict=True))
    # A row with a NULL key has no partner, so only a join that returns unmatched rows keeps it.
    has_stray_nulls = never_padded[0].has_stray_nulls and join.kind not in ("inner", "semi")
    return Partitioning(keys, left.layout, has_stray_nulls)
