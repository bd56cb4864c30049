"""Turns a DELETE whose WHERE has only partition columns and subqueries into a query of the partitions to drop.

The scan is replaced by one row for each partition, so that any kind of subquery works::

    DELETE FROM loads WHERE batch IN (SELECT …)
    SELECT uuid FROM unnest(['3f…', 'a1…'], [10, 20]) AS loads (uuid, batch) WHERE batch IN (SELECT …)
"""

from __future__ import annotations

from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.relations import (
    Apply,
    Filter,
    OutputColumn,
    Project,
    Relation,
    Scan,
    ScanColumn,
    TableFunction,
    children,
    with_children,
)
from cratepy.model.plan.walk import column_ids, expressions_of, identity_items, operators, outer_columns
from cratepy.plan_analysis.partition_pruning import list_partition_entries
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyzed_statements import AnalyzedQuery
from cratepy.sql.plan.rules.subcolumns import take_leaves
from cratepy.types.data_types import TEXT, array_of


def build_partition_query(find: AnalyzedQuery, state: ClusterState) -> AnalyzedQuery | None:
    """Return the query for the uuids of the partitions whose rows ``find`` returns, or None if it may return a part."""
    steps: list[Relation] = []
    scan = take_leaves(find.relation)  # A partition column may be the key of an object.
    while isinstance(scan, Project):
        scan = scan.child
    while isinstance(scan, Filter | Apply):
        steps.append(scan)
        scan = children(scan)[0]
    if not isinstance(scan, Scan) or not any(isinstance(step, Apply) for step in steps):
        return None
    if any(is_volatile(part) for operator in operators(find.relation) for part in expressions_of(operator)):
        return None
    read_ids = column_ids(*(part for step in steps for part in expressions_of(step))).union(outer_columns(steps[0]))
    read = [column for column in scan.columns if column.id in read_ids]
    if not read or not {column.source for column in read} <= {column.source for column in scan.partition_columns}:
        return None
    partitions = (state.tables[uuid].definition for uuid in tables_with_shards(state, scan.table_uuid))
    if any(partition.settings.get("blocks.metadata") is True for partition in partitions):
        return None  # Such a partition cannot be dropped, but its rows can be deleted.
    # The uuid takes the column id of _id, which nothing reads any more.
    uuid = OutputColumn(find.columns[0].id, "partition", TEXT)
    relation: Relation = _list_partitions(state, scan, uuid, read)
    for step in reversed(steps):
        relation = with_children(step, [relation, *children(step)[1:]])
    return AnalyzedQuery(relation=Project(relation, identity_items((uuid,))), columns=(uuid,), tables=find.tables)


def _list_partitions(state: ClusterState, scan: Scan, uuid: OutputColumn, read: list[ScanColumn]) -> Relation:
    """Return the uuid and the ``read`` columns of each partition. A closed one is left out, as no subquery sees it."""
    indexes = {column.source: index for index, column in enumerate(scan.partition_columns)}
    entries = list_partition_entries(state, scan.table_uuid, scan.partition_columns)
    entries = [entry for entry in entries if not state.tables[entry.uuid].definition.is_closed]
    # Unlike rows of VALUES, arrays cost the optimizer the same however many partitions there are.
    arrays = [Literal([entry.uuid for entry in entries], array_of(TEXT))]
    columns = [uuid]
    for column in read:
        arrays.append(Literal([entry.values[indexes[column.source]] for entry in entries], array_of(column.type)))
        columns.append(OutputColumn(column.id, column.name, column.type))
    return TableFunction(function="unnest", arguments=tuple(arrays), columns=tuple(columns))
