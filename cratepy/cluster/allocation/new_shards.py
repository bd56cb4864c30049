"""Predicts whether the shards of a table or partition that does not exist yet would find nodes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from cratepy.cluster.allocation.allocation import shard_counts
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.shard_copies import unassigned_copy
from cratepy.model.catalog.names import DEFAULT_SCHEMA, RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_health import wanted_replicas
from cratepy.model.settings.table_values import read_table_setting

#: Stands for the smallest table with default settings.
NEW_TABLE: Final = TableDefinition(name=RelationName(DEFAULT_SCHEMA, "new"), uuid="", oid=0, columns=(), shards=1)
_TABLE_LIMIT: Final = "routing.allocation.total_shards_per_node"


def list_unplaceable_tables(
    state: ClusterState, tables: Iterable[TableDefinition]
) -> Iterator[tuple[TableDefinition, str]]:
    """Yield each table whose next set of primaries would not all get a node, with one reason."""
    deciders = Deciders(state, shard_counts(state))
    for table in tables:
        rules = deciders.for_table(table, {})
        disabled = rules.reason_allocation_disabled(is_primary=True)
        room = _count_room(deciders, table)
        if disabled is not None:
            yield table, disabled
        elif room == 0:
            reasons = (reason for node_id in deciders.data_nodes for reason in rules.reasons_against(node_id, ()))
            yield table, next(reasons, "the cluster has no data node")
        elif room < table.shards:
            yield table, f"[total_shards_per_node] leaves room for {room} of its {table.shards} shards"


def count_placeable_copies(deciders: Deciders, table: TableDefinition) -> int:
    """Return how many of its copies each new shard of the table would get. It is 0 if there would be no primary."""
    rules = deciders.for_table(table, {})
    copies = [unassigned_copy("table created")] * (1 + wanted_replicas(table, deciders.data_machines))
    placed = 0
    for node_id in deciders.data_nodes:
        if placed == len(copies) or rules.reason_allocation_disabled(is_primary=placed == 0):
            break
        if rules.allows(node_id, copies):
            copies[placed] = replace(copies[placed], node_id=node_id)
            placed += 1
    return min(placed, _count_room(deciders, table) // table.shards)


def list_eligible_nodes(deciders: Deciders, table: TableDefinition) -> list[str]:
    """Return the ids of the nodes that may get the first copy of a new shard of the table."""
    rules = deciders.for_table(table, {})
    return [node_id for node_id in deciders.data_nodes if rules.allows(node_id, ())]


def _count_room(deciders: Deciders, table: TableDefinition) -> int:
    """Return how many copies of the table's new shards the eligible nodes may take together."""
    per_node = table.shards
    table_limit = read_table_setting(table.settings, _TABLE_LIMIT)
    if table_limit is not None and int(table_limit) >= 0:
        per_node = min(per_node, int(table_limit))
    nodes = list_eligible_nodes(deciders, table)
    if deciders.shards_max is None:
        return per_node * len(nodes)
    return sum(min(per_node, deciders.shards_max - deciders.counts[node_id]) for node_id in nodes)
