"""Decides where a join runs. The first strategy that applies is used:
- in place, if both sides are on the same node or partitioned alike by the join keys, by their routing or by an
  earlier exchange;
- at one side, if the other can be computed anywhere;
- by broadcasting a small side to the nodes of the other;
- by hash-partitioning both sides on the equality keys;
- without an equality, by broadcasting if the join kind allows it, and otherwise by gathering both sides.

A side may be replicated to every node only if the join never returns its unmatched rows, since each node would return
them. That holds for the right side of inner, left, semi and anti joins, and the left side of inner and right joins.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.relations import ASOF, Join, Relation
from cratepy.plan_analysis.restrictions import find_plain_column
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, Partitioning, merge_shard_sources
from cratepy.sql.plan.join_keys import KeyPair, find_equi_join_keys

#: A side may exceed the usual limit of a broadcast by this factor if that sends this many times fewer rows.
_BROADCAST_GAIN_MIN: Final = 4
REPLICABLE_RIGHT: Final = frozenset({"inner", "cross", "left", "semi", "anti", ASOF})
REPLICABLE_LEFT: Final = frozenset({"inner", "cross", "right"})
#: The join kinds whose left (right) columns are never NULL-extended.
_LEFT_NEVER_NULL_EXTENDED: Final = frozenset({"inner", "cross", "left", "semi", "anti", ASOF})
_RIGHT_NEVER_NULL_EXTENDED: Final = frozenset({"inner", "cross", "right"})


def distribute_join(join: Join, left: Fragment, right: Fragment, builder: FragmentBuilder) -> Fragment:
    """Return the fragment that joins two fragments, adding exchanges where they are needed."""
    in_place = _join_in_place(join, left, right, builder)
    if in_place is not None:
        return in_place
    # A side that could run anywhere but must not be replicated runs on the handler node.
    left, right = (builder.move_to_handler(side) if side.is_anywhere else side for side in (left, right))
    pairs = find_equi_join_keys(join)
    small = _choose_broadcast_side(join, builder)
    if small == "right":
        return _join_with_replicated_side(join, left, _broadcast_side(right, builder))
    if small == "left":
        return _join_with_replicated_side(join, _broadcast_side(left, builder), right)
    if pairs:
        return _join_by_partitioning(join, left, right, pairs, builder)
    if join.kind in REPLICABLE_RIGHT:
        return _join_with_replicated_side(join, left, _broadcast_side(right, builder))
    if join.kind in REPLICABLE_LEFT:
        return _join_with_replicated_side(join, _broadcast_side(left, builder), right)
    return _join_on_one_node(join, builder.move_to_handler(left), builder.move_to_handler(right))


def _join_in_place(join: Join, left: Fragment, right: Fragment, builder: FragmentBuilder) -> Fragment | None:
    """Return the join as a fragment if it can run without moving any rows, otherwise None."""
    if left.is_anywhere and right.is_anywhere:
        return Fragment(relation=_join_relations(join, left, right), nodes=())
    if right.is_anywhere and (join.kind in REPLICABLE_RIGHT or left.is_single_node):
        return _join_with_replicated_side(join, left, right)
    if left.is_anywhere and (join.kind in REPLICABLE_LEFT or right.is_single_node):
        return _join_with_replicated_side(join, left, right)
    if left.nodes != right.nodes:
        return None
    if left.is_single_node:
        return _join_on_one_node(join, left, right)
    if _is_copartitioned(left.partitioning, right.partitioning, find_equi_join_keys(join)):
        builder.note_colocation(left)
        return _join_copartitioned(join, left, right)
    return None


def _broadcast_side(fragment: Fragment, builder: FragmentBuilder) -> Fragment:
    """Broadcast a fragment's rows, and return a fragment that receives them on any node."""
    return Fragment(relation=builder.broadcast(fragment), nodes=())


def _join_relations(join: Join, left: Fragment, right: Fragment) -> Join:
    """Return the join with the relations of the two fragments as its inputs."""
    return msgspec.structs.replace(join, left=left.relation, right=right.relation)


def _join_on_one_node(join: Join, left: Fragment, right: Fragment) -> Fragment:
    """Join two fragments that are on the same single node."""
    return Fragment(
        relation=_join_relations(join, left, right), nodes=left.nodes, shards=merge_shard_sources([left, right])
    )


def _join_with_replicated_side(join: Join, left: Fragment, right: Fragment) -> Fragment:
    """Join on the nodes of one side. The other side has no nodes of its own and is available on all of them."""
    assert left.is_anywhere != right.is_anywhere
    stays = right if left.is_anywhere else left
    return Fragment(
        relation=_join_relations(join, left, right),
        nodes=stays.nodes,
        shards=stays.shards,
        partitioning=stays.partitioning,
    )


def _choose_broadcast_side(join: Join, builder: FragmentBuilder) -> str | None:
    """Choose the side to broadcast, ``left`` or ``right``: the smaller of those that are small and may be replicated,
    or None.
    """
    sides = {
        "right": (join.kind in REPLICABLE_RIGHT, join.right, join.left),
        "left": (join.kind in REPLICABLE_LEFT, join.left, join.right),
    }
    small = [
        (builder.estimates.rows(relation) or 0, name)
        for name, (may_be, relation, other) in sides.items()
        if may_be and _is_worth_broadcasting(relation, other, builder)
    ]
    return min(small, key=lambda pair: pair[0])[1] if small else None


def _is_worth_broadcasting(side: Relation, other: Relation, builder: FragmentBuilder) -> bool:
    """Return True for a small side, and for a somewhat larger one whose copies are far fewer rows than the other."""
    estimates = builder.estimates
    if estimates.is_small(side):
        return True
    if (rows := estimates.rows(side)) is None or not estimates.is_small(side, factor=_BROADCAST_GAIN_MIN):
        return False
    copies = rows * (len(builder.state.nodes) - 1)
    return copies * _BROADCAST_GAIN_MIN <= (estimate_cardinality(other, estimates) or 0)


# --- equal keys ------------------------------------------------------------------------------------------------------


def _join_by_partitioning(
    join: Join, left: Fragment, right: Fragment, pairs: list[KeyPair], builder: FragmentBuilder
) -> Fragment:
    """Join by hash-partitioning on the key pairs. A side that is already partitioned suitably is not moved."""
    nodes = tuple(sorted({*left.nodes, *right.nodes}))
    left_keys, right_keys = [left_key for left_key, _ in pairs], [other for _, other in pairs]
    if (order := _exchange_order(left, left_keys)) is not None:
        right = builder.repartition_by(right, [right_keys[i] for i in order], left.nodes)
    elif (order := _exchange_order(right, right_keys)) is not None:
        left = builder.repartition_by(left, [left_keys[i] for i in order], right.nodes)
    else:
        left, right = builder.repartition_by(left, left_keys, nodes), builder.repartition_by(right, right_keys, nodes)
    return _join_copartitioned(join, left, right)


def _exchange_order(side: Fragment, keys: list[Expression]) -> list[int] | None:
    """Return the indexes of the join keys by which an exchange has already spread this side, or None if none has."""
    if side.is_single_node or side.partitioning is None or side.partitioning.layout is not None:
        return None
    return _pair_order(side.partitioning, keys)


def _pair_order(partitioning: Partitioning, keys: list[Expression]) -> list[int] | None:
    """Return, for each partitioning key, the index of the join key that it equals. Return None if one equals none."""
    # Routing hashes a value's digits, so it does not depend on the width of an integer. An exchange's hash may.
    found = keys if partitioning.layout is None else [find_plain_column(key) for key in keys]
    order: list[int] = []
    for columns in partitioning.keys:
        at = next((i for i, key in enumerate(found) if isinstance(key, Column) and key.id in columns), None)
        if at is None:
            return None
        order.append(at)
    return order


def _is_copartitioned(left: Partitioning | None, right: Partitioning | None, pairs: list[KeyPair]) -> bool:
    """Return True if both sides are partitioned in the same way by the same join key pairs, in the same order."""
    if left is None or right is None or left.layout != right.layout:
        return False
    left_order = _pair_order(left, [left_key for left_key, _ in pairs])
    return left_order is not None and left_order == _pair_order(right, [other for _, other in pairs])


def _join_copartitioned(join: Join, left: Fragment, right: Fragment) -> Fragment:
    """Join two fragments that are partitioned in the same way, so that each node joins its own rows."""
    assert left.nodes == right.nodes
    assert left.partitioning is not None
    assert right.partitioning is not None
    keys: list[frozenset[int]] = []
    for of_left, of_right in zip(left.partitioning.keys, right.partitioning.keys, strict=True):
        kept: frozenset[int] = frozenset()
        if join.kind in _LEFT_NEVER_NULL_EXTENDED:
            kept |= of_left
        if join.kind in _RIGHT_NEVER_NULL_EXTENDED:
            kept |= of_right
        keys.append(kept)
    # A row with a NULL key has no partner, so only a join that returns unmatched rows keeps it.
    preserved = right.partitioning if join.kind == "right" else left.partitioning
    has_stray_nulls = preserved.has_stray_nulls and join.kind not in ("inner", "semi")
    return Fragment(
        relation=_join_relations(join, left, right),
        nodes=left.nodes,
        shards=merge_shard_sources([left, right]),
        # In a full join, the unmatched rows of the two sides share no key column.
        partitioning=Partitioning(tuple(keys), preserved.layout, has_stray_nulls) if all(keys) else None,
    )
