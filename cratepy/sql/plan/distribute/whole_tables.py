"""Joins tables that have a copy on every node where they are, instead of broadcasting their rows.

With ``number_of_replicas = '0-all'`` for ``shops``, each node can run ``sales JOIN shops`` by itself: it reads its own
share of the sales, and all shops. This also holds for a side that joins or groups several such tables.

A *fragment* is a part of the plan with the nodes that run it. One without nodes gives the same rows anywhere. The
*holders* are the nodes that have all shards of a side's tables. ``REPLICABLE[side]`` has the kinds of joins whose
result stays right if every node has all rows of that side.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.plans import ShardSource
from cratepy.model.plan.relations import Aggregation, Filter, Join, Project, Relation, Scan, children
from cratepy.model.plan.walk import map_relations, operators
from cratepy.model.settings.access_paths import AccessPath, note_path
from cratepy.plan_analysis.repeatability import depends_on_row_order, is_repeatable_relation
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder
from cratepy.sql.plan.distribute.join_sides import REPLICABLE, Side, Sides

#: Every node reads the whole tables, so they may have only this share of the rows that a node reads of the other side.
_ROWS_SHARE_MAX: Final = 0.5


def distribute_sides(join: Join, distribute: Callable[[Relation], Fragment], builder: FragmentBuilder) -> Sides:
    """Return the fragments of a join's sides. A side that each node of the other one can compute has no nodes."""
    relations = children(join)
    for side in (Side.RIGHT, Side.LEFT):
        holders = _list_nodes_with_side(join, side, builder)
        if len(holders) > 1:
            other = distribute(relations[side.other])
            if other.is_single_node or not holders.issuperset(other.nodes):
                local = distribute(relations[side])
            else:
                local = _read_on_each_node(relations[side], other.nodes, builder)
            return Sides(local, other) if side is Side.LEFT else Sides(other, local)
    return Sides(distribute(join.left), distribute(join.right))


def _list_nodes_with_side(join: Join, side: Side, builder: FragmentBuilder) -> set[str]:
    """Return the nodes that could compute all rows of a side, if it is valid and worthwhile that several do."""
    relation, estimates, placement = children(join)[side], builder.estimates, builder.placement
    if len(builder.state.nodes) == 1 or join.kind not in REPLICABLE[side] or not builder.has_placed_joins:
        return set()
    holders = set(builder.state.nodes)
    for step in operators(relation):
        if type(step) is Scan and not step.matches:
            holders &= placement.list_nodes_with_all_shards(step)
        elif not isinstance(step, Filter | Project | Join | Aggregation):
            return set()
        if len(holders) <= 1:
            return set()
    rows, other_rows = estimates.rows(relation), estimates.rows(children(join)[side.other])
    if rows is None or other_rows is None:
        return set()
    read = sum(estimates.rows(step) or 0 for step in operators(relation) if isinstance(step, Scan))
    # With 4 holders, each reads a quarter of the other side, so the tables may have an eighth of its rows. A side with
    # a small result only must not read more rows than the other side has.
    share_max = 1 if estimates.is_small(relation) else _ROWS_SHARE_MAX / len(holders)
    if read > other_rows * share_max:
        return set()
    # All nodes have to get the same rows.
    is_repeatable = is_repeatable_relation(relation) and not depends_on_row_order(relation)
    # A query that combines a rollup with its table is tied to one copy of each shard, and cannot read the others.
    return holders if is_repeatable and not placement.reads_rollups else set()


def _read_on_each_node(relation: Relation, nodes: tuple[str, ...], builder: FragmentBuilder) -> Fragment:
    """Return a fragment that gives all rows of the relation on each of these nodes."""
    note_path(AccessPath.REPLICA_READS, builder.placement.paths)
    uuids = sorted({step.table_uuid for step in operators(relation) if isinstance(step, Scan)})
    sources = tuple(
        ShardSource(node, uuid, tuple(range(len(builder.state.tables[uuid].routing))), is_whole_table=True)
        for node in nodes
        for uuid in uuids
    )
    marked = map_relations(relation, lambda step: replace(step, reads_whole_table=True) if type(step) is Scan else step)
    return Fragment(relation=marked, nodes=(), shards=sources)
