"""Decides where UNION, INTERSECT and EXCEPT run.

UNION ALL stays on the nodes of its branches if they can share a phase. The other operations compare whole rows, so
large branches are partitioned by their columns, and each node finishes its share. Anything else runs on the handler
node.

A *branch* is one input of the operation, and a *fragment* is its plan with the nodes that run it. A *phase* is what
runs between two exchanges of rows. The *handler* is the node that the client is connected to. A fragment is *row-local*
if each of its rows derives from one stored row. The *layout* of a partitioning is the way in which the keys choose a
node.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.plan.relations import Relation, SetOperation, output_columns, with_children
from cratepy.model.plan.walk import reference, with_output
from cratepy.sql.plan.distribute.fragments import (
    Fragment,
    FragmentBuilder,
    Partitioning,
    extend_fragment,
    merge_shard_sources,
)
from cratepy.sql.plan.join_keys import is_partitionable


def distribute_set_operation(operation: SetOperation, branches: list[Fragment], builder: FragmentBuilder) -> Fragment:
    """Return the fragment that combines the fragments of the branches, adding exchanges where they are needed."""
    branches = [_drop_added_keys(branch, child) for branch, child in zip(branches, operation.children, strict=True)]
    nodes = tuple(sorted({node for branch in branches for node in branch.nodes}))
    if len(nodes) <= 1:
        return _combine(operation, branches, nodes)
    if operation.kind == "union_all":
        # A node without shards of a table reads no rows of it. Any other branch has to run on exactly its own nodes.
        if all(branch.is_row_local or branch.nodes == nodes for branch in branches):
            return _combine(operation, branches, nodes)
    elif not builder.estimates.is_small(operation) and (positions := _list_hashable_positions(operation)):
        return _combine_partitioned(operation, branches, positions, nodes, builder)
    return _combine(operation, [builder.move_to_handler(branch) for branch in branches], (builder.handler_id,))


def _drop_added_keys(branch: Fragment, planned: Relation) -> Fragment:
    """Return a branch without the keys that its exchanges have computed, because its columns count by position."""
    relation = with_output(branch.relation, output_columns(planned))
    return branch if relation is branch.relation else extend_fragment(branch, relation)


def _list_hashable_positions(operation: SetOperation) -> list[int]:
    """Return the positions of the columns whose equal values have equal hashes in all branches."""
    outputs = zip(operation.columns, *map(output_columns, operation.children), strict=True)
    return [
        position
        for position, (column, *of_branches) in enumerate(outputs)
        if is_partitionable(column.type) and all(other.type == column.type for other in of_branches)
    ]


def _combine_partitioned(
    operation: SetOperation,
    branches: Sequence[Fragment],
    positions: Sequence[int],
    nodes: tuple[str, ...],
    builder: FragmentBuilder,
) -> Fragment:
    """Bring equal rows to one node, and combine them there. A branch that is partitioned already stays.

    In ``SELECT id FROM a EXCEPT SELECT x FROM b``, with ``a`` clustered by ``id``, only the rows of ``b`` move.
    """
    # The largest branch that is partitioned by some of its columns, on all the nodes, decides where the rows meet.
    # ``placed`` has the positions of each branch's partitioning keys, or None. ``stays`` is that branch's index.
    placed = [_find_key_positions(branch, positions) if builder.can_send_to(branch) else None for branch in branches]
    candidates = [at for at, keys in enumerate(placed) if keys is not None and branches[at].nodes == nodes]
    stays = max(candidates, key=lambda at: builder.estimates.rows(operation.children[at]) or 0, default=None)
    if stays is not None:
        positions = placed[stays] or ()
    moved = []
    for at, branch in enumerate(branches):
        keys = [reference(output_columns(branch.relation)[position]) for position in positions]
        if stays is None:
            branch = builder.repartition_by(branch, keys, nodes)
        # Another branch can stay too only if it has the same nodes, key positions and layout.
        elif at not in candidates or placed[at] != positions or _layout(branch) != _layout(branches[stays]):
            branch = builder.repartition_like(branch, keys, branches[stays])
        else:
            builder.note_colocation(branch)
        moved.append(branch)
    key_ids = tuple(frozenset({operation.columns[position].id}) for position in positions)
    assert moved[0].partitioning is not None
    return _combine(operation, moved, nodes, Partitioning(key_ids, moved[0].partitioning.layout))


def _layout(branch: Fragment) -> object:
    return branch.partitioning and branch.partitioning.layout


def _find_key_positions(branch: Fragment, positions: Sequence[int]) -> list[int] | None:
    """Return the position of each partitioning key of a branch, or None unless all are among ``positions``."""
    columns = output_columns(branch.relation)
    if branch.partitioning is None or not branch.has_whole_groups({columns[position].id for position in positions}):
        return None
    return [next(position for position in positions if columns[position].id in ids) for ids in branch.partitioning.keys]


def _combine(
    operation: SetOperation,
    branches: Sequence[Fragment],
    nodes: tuple[str, ...],
    partitioning: Partitioning | None = None,
) -> Fragment:
    return Fragment(
        relation=with_children(operation, [branch.relation for branch in branches]),
        nodes=nodes,
        shards=merge_shard_sources(branches),
        partitioning=partitioning,
        is_row_local=operation.kind == "union_all" and all(branch.is_row_local for branch in branches),
    )
