"""Decides where a join runs. The first strategy that applies is used:
- in place, if both sides are on the same node or already partitioned by the join keys;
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
from cratepy.model.plan.relations import Item, Join
from cratepy.sql.plan.distribute.fragments import (
    Fragment,
    FragmentBuilder,
    Partitioning,
    add_computed_columns,
    merge_shard_sources,
)
from cratepy.sql.plan.join_keys import KeyPair, find_equi_join_keys

REPLICABLE_RIGHT: Final = frozenset({"inner", "cross", "left", "semi", "anti"})
REPLICABLE_LEFT: Final = frozenset({"inner", "cross", "right"})
#: The join kinds whose left (right) columns are never NULL-extended.
_LEFT_NEVER_NULL_EXTENDED: Final = frozenset({"inner", "cross", "left", "semi", "anti"})
_RIGHT_NEVER_NULL_EXTENDED: Final = frozenset({"inner", "cross", "right"})


def distribute_join(join: Join, left: Fragment, right: Fragment, builder: FragmentBuilder) -> Fragment:
    """Return the fragment that joins two fragments, adding exchanges where they are needed."""
    in_place = _join_in_place(join, left, right)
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


def _join_in_place(join: Join, left: Fragment, right: Fragment) -> Fragment | None:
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
        "right": (join.kind in REPLICABLE_RIGHT, join.right),
        "left": (join.kind in REPLICABLE_LEFT, join.left),
    }
    small = [
        (builder.estimates.rows(relation) or 0, name)
        for name, (may_be, relation) in sides.items()
        if may_be and builder.estimates.is_small(relation)
    ]
    return min(small, key=lambda pair: pair[0])[1] if small else None


# --- equal keys ------------------------------------------------------------------------------------------------------


def _join_by_partitioning(
    join: Join, left: Fragment, right: Fragment, pairs: list[KeyPair], builder: FragmentBuilder
) -> Fragment:
    """Join by hash-partitioning on the key pairs. A side that is already partitioned suitably is not moved."""
    nodes = tuple(sorted({*left.nodes, *right.nodes}))
    left_order = _pair_order(left.partitioning, [one for one, _ in pairs])
    right_order = _pair_order(right.partitioning, [other for _, other in pairs])
    if left_order is not None and not left.is_single_node:
        moved = _partition_by(right, [pairs[i][1] for i in left_order], left.nodes, builder)
        return _join_copartitioned(join, left, moved)
    if right_order is not None and not right.is_single_node:
        moved = _partition_by(left, [pairs[i][0] for i in right_order], right.nodes, builder)
        return _join_copartitioned(join, moved, right)
    new_left = _partition_by(left, [one for one, _ in pairs], nodes, builder)
    new_right = _partition_by(right, [other for _, other in pairs], nodes, builder)
    return _join_copartitioned(join, new_left, new_right)


def _partition_by(
    fragment: Fragment, keys: list[Expression], nodes: tuple[str, ...], builder: FragmentBuilder
) -> Fragment:
    """Hash-partition a fragment over ``nodes`` by the key expressions, first computing those that are not columns."""
    ids: list[int] = []
    items: list[Item] = []
    for key in keys:
        if isinstance(key, Column):
            ids.append(key.id)
        else:
            items.append(Item(builder.new_id(), "key", key))
            ids.append(items[-1].id)
    return builder.repartition(add_computed_columns(fragment, items), ids, nodes)


def _pair_order(partitioning: Partitioning | None, keys: list[Expression]) -> list[int] | None:
    """Return, for each partitioning key, the index of the join key that it equals. Return None if one equals none."""
    if partitioning is None:
        return None
    order: list[int] = []
    for columns in partitioning:
        at = next((i for i, key in enumerate(keys) if isinstance(key, Column) and key.id in columns), None)
        if at is None:
            return None
        order.append(at)
    return order


def _is_copartitioned(left: Partitioning | None, right: Partitioning | None, pairs: list[KeyPair]) -> bool:
    """Return True if both sides are partitioned by the same join key pairs, in the same order."""
    left_order = _pair_order(left, [one for one, _ in pairs])
    return left_order is not None and left_order == _pair_order(right, [other for _, other in pairs])


def _join_copartitioned(join: Join, left: Fragment, right: Fragment) -> Fragment:
    """Join two fragments that are partitioned in the same way, so that each node joins its own rows."""
    assert left.nodes == right.nodes
    assert left.partitioning is not None
    assert right.partitioning is not None
    keys: list[frozenset[int]] = []
    for of_left, of_right in zip(left.partitioning, right.partitioning, strict=True):
        kept: frozenset[int] = frozenset()
        if join.kind in _LEFT_NEVER_NULL_EXTENDED:
            kept |= of_left
        if join.kind in _RIGHT_NEVER_NULL_EXTENDED:
            kept |= of_right
        keys.append(kept)
    return Fragment(
        relation=_join_relations(join, left, right),
        nodes=left.nodes,
        shards=merge_shard_sources([left, right]),
        # In a full join, the unmatched rows of the two sides share no key column.
        partitioning=tuple(keys) if all(keys) else None,
    )
