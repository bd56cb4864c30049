"""Adds new columns, and new keys of dynamic objects, to the schema before a row with them is written.

Whoever waits here for the master has to look at its rows again: another writer may have given the column or key another type.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from cratepy.cluster.service import ClusterService
from cratepy.errors import ColumnValidation, RelationUnknown
from cratepy.model.commands import AddColumns, CreatePartitions, NewPartition
from cratepy.model.partitions import PartitionValues
from cratepy.model.schema import ColumnDefinition, TableDefinition
from cratepy.model.types import BIGINT, DataType


def definition_of(cluster: ClusterService, table_uuid: str, name: object) -> TableDefinition:
    """The newest definition known here. Raises RelationUnknown."""
    table = cluster.state.current(table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{name}' unknown")
    return table.definition


async def make_partitions(
    cluster: ClusterService, definition: TableDefinition, missing: Sequence[PartitionValues], new_id: Callable[[], str]
) -> None:
    """Have the master make partitions: one change of the cluster state for all of them. Raises BadRequest if they are too many."""
    await cluster.submit(
        CreatePartitions(
            table_uuid=definition.uuid, partitions=tuple(NewPartition(new_id(), values) for values in missing)
        )
    )


async def grow(cluster: ClusterService, definition: TableDefinition, grown: dict[str, DataType]) -> TableDefinition:
    """Ask the master for new columns and new types; the definition afterwards, which has them or what others made of them.

    All of them are one change of the cluster state. If another writer was faster with another type, this returns its
    definition: the caller fits the rows to that one.
    """
    columns = {column.name: column for column in definition.columns}
    command = AddColumns(
        table_uuid=definition.uuid,
        columns=tuple(
            ColumnDefinition(oid=0, name=name, type=data_type, is_guessed=data_type == BIGINT)
            for name, data_type in grown.items()
            if name not in columns
        ),
        object_fields=tuple(
            msgspec.structs.replace(columns[name], type=data_type, oid=0)
            for name, data_type in grown.items()
            if name in columns
        ),
    )
    try:
        state = await cluster.submit(command)
    except ColumnValidation:
        newest = definition_of(cluster, definition.uuid, definition.name)
        if newest.version == definition.version:
            raise
        return newest
    table = state.current(definition.uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{definition.name}' unknown")
    return table.definition
