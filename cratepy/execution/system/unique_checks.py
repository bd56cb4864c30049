"""Finds the unique indexes that do not guarantee unique keys, for ``sys.checks``."""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.unique_placement import lacks_remedy, list_scattered_indexes
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState


def list_scattered_keys(state: ClusterState) -> list[str]:
    """Return the table and the name of each unique index whose equal keys may be on several shards."""

    def has_several_shards(table: TableDefinition) -> bool:
        entries = (state.tables[uuid].definition for uuid in tables_with_shards(state, table.uuid))
        return any(entry.shards > 1 for entry in (table, *entries))

    return sorted(
        f"{table.name} ({index.name})"
        for table in _list_tables(state)
        for index in list_scattered_indexes(table)
        # ``lacks_remedy`` means that equal keys may be in different partitions, so that even one shard would not help.
        if lacks_remedy(table, index) or has_several_shards(table)
    )


def list_invalid_unique_indexes(state: ClusterState) -> list[str]:
    """Return the table and the name of each unique index that older rows may violate."""
    return sorted(
        f"{table.name} ({index.name})"
        for table in _list_tables(state)
        for index in table.unique_indexes
        if index.may_have_duplicates
    )


def _list_tables(state: ClusterState) -> Iterator[TableDefinition]:
    return (table.definition for table in state.tables.values() if table.definition.is_relation)
