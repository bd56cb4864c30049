"""Lets rollups take over expiring rows on a full disk, and keeps other work on them from filling it further.

Retention frees a disk only after the rollups have stored the aggregates of the old rows. A rollup therefore gets no
block at the flood stage, and the statements that would write to it are refused one by one instead. A block that a
rollup has was set by an operator, and stops retention too.
"""

from __future__ import annotations

from cratepy.errors import OperationOnInaccessibleRelation
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState


def stores_rollup(state: ClusterState, definition: TableDefinition) -> bool:
    """Return True for the table of a rollup, and for its partitions."""
    if definition.partition is not None and (table := state.tables.get(definition.partition.table_uuid)) is not None:
        definition = table.definition
    return definition.rollup is not None and not definition.is_hidden


def check_rollup_space(state: ClusterState, view: TableDefinition, operation: str) -> None:
    """Raise OperationOnInaccessibleRelation if the relation is a rollup with a copy above the flood stage watermark."""
    if view.rollup is None or "flood_stage" not in state.full_disks.values():
        return
    tables = filter(None, map(state.tables.get, tables_with_shards(state, view.uuid)))
    copies = (copy for table in tables for routing in table.routing for copy in routing.copies)
    if any(state.full_disks.get(copy.node_id or "") == "flood_stage" for copy in copies):
        raise OperationOnInaccessibleRelation(
            f'The relation "{view.name}" doesn\'t support or allow {operation} operations, as one of its disks is '
            "above the flood stage watermark"
        )
