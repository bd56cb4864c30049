"""Finds the columns of a scan whose values determine the shard of a row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.model.catalog.row_placement import list_shard_columns
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import KeyColumn
from cratepy.model.cluster.series_placement import find_series_placement
from cratepy.model.plan.relations import Scan, ScanColumn
from cratepy.types.data_types import IDENTICAL_KINDS, TypeKind

#: The kinds for which a constant, or a value of another table, has the key string of the stored values that it equals.
_ROUTABLE_KINDS: Final = IDENTICAL_KINDS | {TypeKind.UUID}


def find_routing_columns(scan: Scan, table: TableDefinition) -> list[ScanColumn]:
    """Return the scan's columns whose values determine a row's shard, or an empty list if it has no such columns."""
    return find_key_columns(scan, list_shard_columns(table))


def find_pruning_columns(scan: Scan, table: TableDefinition) -> list[ScanColumn]:
    """Return the scan's columns whose values can rule out shards: the routing columns, or the target of a series."""
    placement = find_series_placement(table)
    return find_routing_columns(scan, table) if placement is None else find_key_columns(scan, [placement.target])


def find_series_routing(scan: Scan, table: TableDefinition) -> list[ScanColumn]:
    """Return the routing columns for PromQL, which may assume that the rows with one id have the same labels."""
    placement = find_series_placement(table)
    return find_routing_columns(scan, table) if placement is None else find_key_columns(scan, [placement.series])


def find_key_columns(scan: Scan, keys: Sequence[KeyColumn]) -> list[ScanColumn]:
    """Return the scan's column for each key column, or an empty list if one is not read or is not routable."""
    read = {column.source: column for column in scan.columns if column.type.kind in _ROUTABLE_KINDS}
    found = [read[key.source] for key in keys if key.source in read and read[key.source].type == key.type]
    return found if len(found) == len(keys) else []
