"""Chooses the nodes that read the shards of a scan or the rows of a system table, from one cluster state's routing.

A query reads one copy of every shard (:mod:`cratepy.model.cluster.copy_selection`). A copy that is still being opened
can be chosen, and execution waits for it. If a shard has neither on a live node, the whole query fails, because a
result without its rows would be wrong.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Set
from operator import attrgetter
from typing import Final

from cratepy import limits
from cratepy.errors import RelationUnknown
from cratepy.functions.partition_pruning import remaining_partitions
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.system_tables import PER_NODE_TABLES
from cratepy.model.cluster.copy_selection import choose_copies_to_read
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.plan.plans import ShardSource
from cratepy.model.plan.relations import Scan


def shard_sources(
    state: ClusterState,
    scan: Scan,
    *,
    handler_id: str = "",
    is_large: bool = False,
    busy: Set[str] = frozenset(),
    primaries_only: bool = False,
) -> tuple[ShardSource, ...]:
    """Return the shards that a scan reads, grouped by node and sorted by node id.

    Raises ShardUnavailable if a shard has no copy to read, and RelationUnknown if the table no longer exists. For a
    partitioned table, only partitions that the filter allows are included. The copies of each partition are chosen
    independently of the others, so that several scans of the table agree.
    """
    table = state.tables.get(scan.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{scan.table}' unknown")
    if not table.definition.partitioned_by:
        chosen = choose_copies_to_read(
            table, state.nodes, near=handler_id, is_large=is_large, busy=busy, primaries_only=primaries_only
        )
        return tuple(ShardSource(node, scan.table_uuid, tuple(shards)) for node, shards in chosen.items())
    inputs = (tuple(state.nodes), handler_id, is_large, busy, primaries_only)
    sources = [
        source
        for uuid in remaining_partitions(state, table.definition, scan)
        for source in _partition_sources(state, uuid, inputs)
    ]
    return tuple(sorted(sources, key=_node_id))


#: The inputs of the choice of copies, other than the partition: nodes, handler node, is_large, busy, primaries_only.
_ChoiceInputs = tuple[tuple[str, ...], str, bool, Set[str], bool]
_node_id: Final = attrgetter("node_id")
#: The last choice for each partition. Most partitions are unchanged when the next statement is planned.
_CHOSEN: Final[OrderedDict[str, tuple[TableState, _ChoiceInputs, tuple[ShardSource, ...]]]] = OrderedDict()


def _partition_sources(state: ClusterState, uuid: str, inputs: _ChoiceInputs) -> tuple[ShardSource, ...]:
    """Choose the shard copies to read for one partition, reusing the last choice if its inputs are unchanged."""
    partition = state.tables[uuid]
    known = _CHOSEN.get(uuid)
    if known is not None and known[0] is partition and known[1] == inputs:
        return known[2]
    _, handler_id, is_large, busy, primaries_only = inputs
    definition = partition.definition
    assert definition.partition is not None
    chosen = choose_copies_to_read(
        partition,
        state.nodes,
        near=handler_id,
        is_large=is_large,
        busy=busy,
        primaries_only=primaries_only,
        turn=definition.oid,
    )
    sources = tuple(
        ShardSource(node, uuid, tuple(shards), definition.partition.table_uuid) for node, shards in chosen.items()
    )
    _CHOSEN[uuid] = (partition, inputs, sources)
    while len(_CHOSEN) > limits.PARTITION_DEFINITIONS_KEPT:
        _CHOSEN.popitem(last=False)
    return sources


def system_nodes(state: ClusterState, table: RelationName, handler_id: str) -> tuple[str, ...]:
    """Return the sorted nodes that read a system table: all nodes if each reports its own rows, otherwise the handler
    node.

    Without a master the cluster's membership is unknown, so only the handler node is used.
    """
    if table in PER_NODE_TABLES and state.master_id is not None:
        return tuple(sorted(state.nodes)) or (handler_id,)
    return (handler_id,)
