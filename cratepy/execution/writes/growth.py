"""Adds new columns, and new keys of dynamic objects, to the schema before a row with them is written.

Whoever waits here for the master has to look at its rows again: another writer may have given the column or key another type.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from cratepy.cluster.service import ClusterService
from cratepy.errors import ColumnValidation, RelationUnknown
from cratepy.model.commands import AddColumns, CreatePartitions, NewPartition
from cratepy.model.guesses import find_widened
from cratepy.model.partitions import PartitionValues
from cratepy.model.schema import ColumnDefinition, Keys, TableDefinition
from cratepy.model.types import DataType

#: The level of messages from which on a node widens guessed types and keeps their marks.
_MESSAGES_NEEDED: Final = 4


def definition_of(cluster: ClusterService, table_uuid: str, name: object) -> TableDefinition:
    """The newest definition known here. Raises RelationUnknown."""
    table = cluster.state.current(table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{name}' unknown")
    return table.definition


def has_older_nodes(cluster: ClusterService) -> bool:
    """Tell whether the cluster has a node that cannot widen guessed types. A node that is gone does not count."""
    transport = cluster.transport
    return any(
        transport.messages(node) < _MESSAGES_NEEDED and transport.connected(node) for node in cluster.state.nodes
    )


async def make_partitions(
    cluster: ClusterService, definition: TableDefinition, missing: Sequence[PartitionValues], new_id: Callable[[], str]
) -> None:
    """Have the master make partitions: one change of the cluster state for all of them. Raises BadRequest if they are too many."""
    await cluster.submit(
        CreatePartitions(
            table_uuid=definition.uuid, partitions=tuple(NewPartition(new_id(), values) for values in missing)
        )
    )


async def grow(
    cluster: ClusterService,
    definition: TableDefinition,
    grown: dict[str, DataType],
    large_integers: Collection[tuple[str, Keys]] = (),
) -> TableDefinition:
    """Ask the master for new columns and new types; the definition afterwards, which has them or what others made of them.

    All of them are one change of the cluster state. If another writer was faster with another type, this returns its
    definition: the caller fits the rows to that one.
    """
    columns = {column.name: column for column in definition.columns}
    command = AddColumns(
        table_uuid=definition.uuid,
        columns=tuple(
            ColumnDefinition(oid=0, name=name, type=data_type, is_guessed=True)
            for name, data_type in grown.items()
            if name not in columns
        ),
        object_fields=tuple(
            ColumnDefinition(oid=0, name=name, type=data_type) for name, data_type in grown.items() if name in columns
        ),
        is_guessed=True,
        widened=tuple(
            (name, keys) for name in grown if name in columns for keys in find_widened(columns[name].type, grown[name])
        ),
        large_integers=tuple(sorted(large_integers)),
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
