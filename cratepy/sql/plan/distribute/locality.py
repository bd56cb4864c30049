"""Derives from a table's routing which of its rows are on the same node.

Rows with equal routing values are in the same shard. A GROUP BY, a window or a join on the routing columns therefore
needs no exchange, with these exceptions:

- A row whose routing value is NULL is routed by its id, so such rows are on all nodes. That does not matter to a join,
  where NULL equals nothing.
- Each partition has its own shards, whose number and nodes can differ from those of the other partitions.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence, Set
from dataclasses import replace

import msgspec

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import partition_columns
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call, Column
from cratepy.model.plan.plans import ShardLayout, ShardSource
from cratepy.model.plan.relations import (
    NEAREST,
    Aggregation,
    Filter,
    Project,
    Scan,
    ScanColumn,
    SetOperation,
    WindowCalculation,
    output_columns,
    with_children,
)
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import column_ids, map_relations, operators
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, Partitioning
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.routing_columns import find_key_columns, find_pruning_columns, find_routing_columns
from cratepy.sql.plan.rules.filters import rejects_nulls
from cratepy.types.data_types import BOOLEAN


def mark_routing_filter(scan: Scan, table: TableDefinition) -> Scan:
    """Return the scan with its ``routing_source`` set if its filter may rule out shards.

    A vector search is left alone, because the neighbours are chosen before the filter applies.
    """
    if scan.filter is not None and not any(match.kind == NEAREST for match in scan.matches):
        match find_pruning_columns(scan, table):
            case [column] if column.id in column_ids(scan.filter):
                return msgspec.structs.replace(scan, routing_source=column.source)
    return scan


def derive_partitioning(scan: Scan, sources: Sequence[ShardSource], state: ClusterState) -> Partitioning | None:
    """Return how the routing partitions the rows that a scan reads from these sources, or None if it does not."""
    table = state.tables[scan.table_uuid].definition
    if not (columns := find_routing_columns(scan, table)):
        return None
    is_nullable = not table.primary_key and _may_be_null(columns[0], scan, table)
    layout: ShardLayout | str | None = _find_common_layout(sources, state)
    if layout is None:
        # Rows share a shard only if they also share a partition.
        if not (partitioned_by := find_key_columns(scan, partition_columns(table))):
            return None
        columns, layout = columns + partitioned_by, table.uuid
    return Partitioning(tuple(frozenset({column.id}) for column in columns), layout, has_stray_nulls=is_nullable)


def _may_be_null(column: ScanColumn, scan: Scan, table: TableDefinition) -> bool:
    """Return True unless a NOT NULL constraint or the scan's filter rules out NULL in the column."""
    if any(not known.is_nullable and f"c{known.oid}" == column.source for known in table.columns):
        return False
    return scan.filter is None or not rejects_nulls(scan.filter, frozenset({column.id}))


def _find_common_layout(sources: Sequence[ShardSource], state: ClusterState) -> ShardLayout | None:
    """Return the layout of the table, or the one that all its partitions share. Return None if theirs differ."""
    placed: dict[str, dict[int, str]] = {}
    for source in sources:
        placed.setdefault(source.table_uuid, {}).update(zip(source.shards, itertools.repeat(source.node_id)))
    layouts = {
        ShardLayout(state.tables[uuid].definition.routing_shards, tuple(nodes[number] for number in sorted(nodes)))
        for uuid, nodes in placed.items()
    }
    return layouts.pop() if len(layouts) == 1 else None


def group_apart_from_nulls[Grouping: (Aggregation, WindowCalculation)](
    operator: Grouping,
    fragment: Fragment,
    keys: Set[int],
    builder: FragmentBuilder,
    exchange: Callable[[Grouping, Fragment], Fragment],
) -> Fragment | None:
    """Run an aggregation or window in place for the rows that have a routing value, and exchange only the others.

    ``keys`` are the ids of the columns that the operator groups by. ``exchange`` must place an operator by
    hash-partitioning a fragment over its own nodes. The table is scanned once for each kind of rows; block statistics
    make the scan for NULLs free if there are none. Return None if the fragment is no simple scan that ``keys`` route.
    """
    *above, scan = operators(fragment.relation)
    partitioning = fragment.partitioning
    if partitioning is None or not partitioning.is_covered_by(keys) or not isinstance(scan, Scan) or scan.matches:
        return None
    if not all(isinstance(step, Filter | Project) for step in above):
        return None
    (routing,) = find_routing_columns(scan, builder.state.tables[scan.table_uuid].definition)
    is_null = Call("op_isnull", (Column(routing.id, routing.name, routing.type),), BOOLEAN)

    def copy_with(condition: Call) -> Grouping:
        both = merge_predicates([condition] if scan.filter is None else [condition, scan.filter])
        narrowed = msgspec.structs.replace(scan, filter=both)
        rows = map_relations(fragment.relation, lambda step: narrowed if step is scan else step)
        copy = renumber_columns(with_children(operator, [rows]), builder.new_id)
        assert isinstance(copy, type(operator))
        return copy

    builder.note_colocation(fragment)
    of_nulls = copy_with(is_null)
    exchanged = exchange(of_nulls, replace(fragment, relation=of_nulls.child, partitioning=None))
    assert exchanged.nodes == fragment.nodes
    columns = output_columns(with_children(operator, [fragment.relation]))
    branches = (copy_with(Call("op_not", (is_null,), BOOLEAN)), exchanged.relation)
    union = SetOperation(kind="union_all", children=branches, columns=columns)
    return Fragment(relation=union, nodes=fragment.nodes, shards=fragment.shards)
