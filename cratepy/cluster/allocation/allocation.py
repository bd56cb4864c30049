"""Assigns shard copies to nodes, as pure functions from one cluster state to the next.

Every new state passes through here: copies on nodes that have left become unassigned, and unassigned copies get a node
if one is allowed. The rules for a single shard (which copy is primary, which replicas exist) are in
:mod:`cratepy.cluster.allocation.shard_copies`. This module chooses the candidate nodes and keeps the cost of a state
change proportional to its size.

A new copy goes to the data node with the fewest shards of its table, then the fewest shards overall, then the lowest
id. That is a total order, so every master would decide the same. :mod:`cratepy.cluster.allocation.deciders` says which
nodes may hold a copy, and :mod:`cratepy.cluster.allocation.balance` says which started copies should be relocated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

import msgspec

from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.full_disks import (
    forget_former_members,
    unblock_relocated_tables,
    unblock_rollups_after_upgrade,
)
from cratepy.cluster.allocation.shard_copies import (
    NODE_LEFT,
    Placement,
    allocate_copies,
    fail_copy,
    is_waiting_for_node,
    mark_copy_stale,
    mark_initial_replicas,
    promote_newer_copy,
    start_copy,
    stop_waiting_for_nodes,
    unassigned_copy,
    with_found_copy,
)
from cratepy.errors import VersionConflict
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import CopiesFound, CopyStale, OutdatedPrimary, StartedCopy
from cratepy.model.cluster.machines import count_data_machines
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardCopy, ShardRouting, TableState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.model.cluster.table_health import read_max_retries, wanted_replicas

replace = msgspec.structs.replace


def allocate_new_tables(
    state: ClusterState,
    definitions: Iterable[TableDefinition],
    avoided: Collection[str] = (),
    *,
    terms: Mapping[str, Sequence[int]] = MappingProxyType({}),
) -> list[TableState]:
    """Return the states of new tables or partitions, with their empty primaries assigned to data nodes.

    Nodes in ``avoided`` are used only if there are no others. ``terms`` gives, by table uuid, the primary term of the
    rows that each shard starts with; the new primaries get a higher term.
    """
    counts = shard_counts(state)
    deciders = Deciders(state, counts)
    return [
        _reroute_table(
            _build_unassigned_table(definition, terms.get(definition.uuid, ())), state, deciders, counts, avoided
        )
        for definition in definitions
    ]


def _build_unassigned_table(definition: TableDefinition, terms: Sequence[int]) -> TableState:
    """Return a table state in which every shard has only an unassigned primary."""
    primary = unassigned_copy("table created", is_primary=True)
    # A partitioned table has no shards of its own; its rows are in its partitions.
    shards = 0 if definition.partitioned_by else definition.shards
    return TableState(
        definition,
        tuple(
            ShardRouting(shard=shard, primary_term=terms[shard] if terms else 0, in_sync=(), copies=(primary,))
            for shard in range(shards)
        ),
    )


def shard_counts(state: ClusterState) -> Counter[str]:
    """Return the number of shard copies on each data node, including nodes that have none."""
    counts = Counter[str]()
    for node in state.nodes.values():
        if node.is_data:
            counts[node.id] = 0
    for node_id, copies in _count_copies_per_node(state.tables).items():
        counts[node_id] = copies
    return counts


#: The tables that were last counted, with their counts. The next state differs in few tables, and only those are
#: recounted.
_LAST_COUNTS: Final[list[tuple[dict[str, TableState], dict[str, int]]]] = []


def _count_copies_per_node(tables: dict[str, TableState]) -> dict[str, int]:
    """Return the number of shard copies per node, computed incrementally from the previous call's result."""
    known, counts = _LAST_COUNTS[0] if _LAST_COUNTS else ({}, {})
    if known is tables:
        return counts
    counts = counts.copy()
    changes = compare_tables(known, tables)
    for uuid in (*changes.changed, *changes.removed):
        for source, step in ((known, -1), (tables, 1)):
            for node_id in nodes_of(source[uuid]) if uuid in source else ():
                counts[node_id] = counts.get(node_id, 0) + step
    counts = {node_id: copies for node_id, copies in counts.items() if copies}
    _LAST_COUNTS[:] = [(tables, counts)]
    return counts


def nodes_of(table: TableState) -> list[str]:
    """Return the node id of each assigned shard copy of the table, with one entry per copy."""
    return [copy.node_id for routing in table.routing for copy in routing.copies if copy.node_id is not None]


def change_nodes(state: ClusterState, nodes: Mapping[str, NodeInfo], avoided: Collection[str] = ()) -> ClusterState:
    """Return the state with ``nodes`` as its members, and reallocate shard copies accordingly.

    Copies on nodes that left become unassigned, and returning nodes get their copies back. A node whose process
    restarted counts as having left and returned, because it has no open shards. A decommissioned node that returns is
    no longer retired.
    """
    gone = {
        node_id
        for node_id, node in state.nodes.items()
        if node_id not in nodes or nodes[node_id].ephemeral_id != node.ephemeral_id
    }
    fresh = {
        node_id
        for node_id, node in nodes.items()
        if node_id not in state.nodes or state.nodes[node_id].ephemeral_id != node.ephemeral_id
    }
    tables = {}
    # Skip unaffected tables quickly: of ten thousand shards, most are on nodes that stay.
    affected: set[str | None] = {None, *gone}
    for uuid, table in state.tables.items():
        if affected.isdisjoint([copy.node_id for routing in table.routing for copy in routing.copies]):
            tables[uuid] = table
            continue
        routing = tuple(_apply_membership_to_shard(routing, gone, fresh) for routing in table.routing)
        tables[uuid] = replace(table, routing=routing) if _differs(routing, table.routing) else table
    if not fresh.isdisjoint(state.coordination.retired):
        retired = tuple(node_id for node_id in state.coordination.retired if node_id not in fresh)
        state = replace(state, coordination=replace(state.coordination, retired=retired))
    ordered = {node_id: nodes[node_id] for node_id in sorted(nodes)}
    changed = unblock_rollups_after_upgrade(state, replace(state, nodes=ordered, tables=tables))
    return unblock_relocated_tables(state, reroute(forget_former_members(changed), avoided))


def _apply_membership_to_shard(routing: ShardRouting, gone: set[str], fresh: set[str]) -> ShardRouting:
    """Return the shard's routing after the ``gone`` nodes have left and the ``fresh`` nodes have joined."""
    # A relocation whose target node left is abandoned.
    kept = tuple(copy for copy in routing.copies if not (copy.replaces and copy.node_id in gone))
    copies = tuple(_apply_membership_to_copy(copy, gone, fresh) for copy in kept)
    return replace(routing, copies=copies) if kept != routing.copies or _differs(copies, kept) else routing


def _apply_membership_to_copy(copy: ShardCopy, gone: set[str], fresh: set[str]) -> ShardCopy:
    """Return the copy unassigned if its node is in ``gone``, the nodes that have left.

    A copy that is already unassigned has its failure count reset if its last node is in ``fresh``, the nodes that have
    just joined.
    """
    if copy.node_id is not None and copy.node_id in gone:
        return replace(
            copy,
            node_id=None,
            state="unassigned",
            reason=NODE_LEFT,
            last_node_id=copy.node_id,
            failed_attempts=0,
            attempt=copy.attempt + 1,
        )
    if copy.node_id is None and copy.failed_attempts and copy.last_node_id in fresh:
        return replace(copy, failed_attempts=0)
    return copy


def reroute(
    state: ClusterState, avoided: Collection[str] = (), *, table_uuids: Iterable[str] | None = None
) -> ClusterState:
    """Return the state with a node assigned to every unassigned shard copy that may have one.

    Empty copies go to nodes outside ``avoided`` where possible. ``table_uuids`` limits the search to those tables, if
    the caller knows that no others have such copies.
    """
    machines = count_data_machines(state)
    asked = state.tables if table_uuids is None else table_uuids
    unsettled = [uuid for uuid in asked if _table_needs_allocation(state.tables[uuid], machines, state.nodes)]
    if not unsettled:
        return state
    counts = shard_counts(state)
    deciders = Deciders(state, counts)
    changed = {uuid: _reroute_table(state.tables[uuid], state, deciders, counts, avoided) for uuid in unsettled}
    if all(changed[uuid] is state.tables[uuid] for uuid in unsettled):
        return state
    return replace(state, tables={**state.tables, **changed})


def reroute_after_change(before: ClusterState, after: ClusterState, avoided: Collection[str] = ()) -> ClusterState:
    """Assign the shard copies that a command may have allowed, by changing anything that the deciders read.

    Only tables with a new definition are examined, unless the change concerns all tables.
    """
    if _read_cluster_rules(before) != _read_cluster_rules(after):
        return reroute(after, avoided)
    if after.tables is before.tables:
        return after
    if after.setting("cluster.routing.allocation.total_shards_per_node") is not None:
        return reroute(after, avoided)  # A copy of any table that leaves a node frees capacity for the others.
    redefined = [
        uuid
        for uuid in compare_tables(before.tables, after.tables).changed
        if (known := before.tables.get(uuid)) is not None and known.definition is not after.tables[uuid].definition
    ]
    return reroute(after, avoided, table_uuids=redefined)


def _read_cluster_rules(state: ClusterState) -> tuple[object, ...]:
    """Return what the deciders read for every table. Changes of membership go through :func:`change_nodes`."""
    return state.settings_persistent, state.settings_transient, state.full_disks, state.coordination.retired


def _table_needs_allocation(table: TableState, machines: int, nodes: Collection[str]) -> bool:
    """Return True if a shard of the table needs allocation."""
    copies = 1 + wanted_replicas(table.definition, machines)
    return any(_shard_needs_allocation(routing, copies, nodes) for routing in table.routing)


def _shard_needs_allocation(routing: ShardRouting, copies: int, nodes: Collection[str]) -> bool:
    """Return True if the shard does not have exactly ``copies`` copies, or has one that is relocating or unassigned.

    A replica that waits for its node to return to ``nodes`` does not count.
    """
    for copy in routing.copies:
        if copy.is_extra or (copy.node_id is None and not is_waiting_for_node(copy, nodes)):
            return True
    return len(routing.copies) != copies


def build_placement(
    table: TableState,
    state: ClusterState,
    deciders: Deciders,
    in_table: Counter[str] | None = None,
    avoided: Collection[str] = (),
) -> Placement:
    """Return the `Placement` that says which nodes may hold copies of the table, and ranks those nodes.

    Nodes in ``avoided`` rank last. ``in_table`` counts the table's copies per node. Pass it if the counts will grow
    while copies are being assigned.
    """
    counts = deciders.counts
    in_table = Counter(nodes_of(table)) if in_table is None else in_table

    def rank(node_id: str) -> tuple[bool, int, int, str]:
        return node_id in avoided, in_table[node_id], counts[node_id], node_id

    def sort_nodes(node_ids: Sequence[str]) -> Iterator[str]:
        # This is the order of ``rank``, without calling it for every node when one of the first is taken.
        last = []
        for node_id in sorted(node_ids, key=counts.__getitem__):
            if in_table.get(node_id) or node_id in avoided:
                last.append(node_id)
            else:
                yield node_id
        yield from sorted(last, key=rank)

    return Placement(
        table_uuid=table.definition.uuid,
        version=state.version,
        nodes=state.nodes,
        rank=rank,
        sort_nodes=sort_nodes,
        data_nodes=deciders.data_nodes,
        deciders=deciders.for_table(table.definition, in_table),
        retries_max=read_max_retries(table.definition),
        has_replica_range="-" in table.definition.replicas,
        is_remote=table.definition.is_remote,
        avoided=avoided,
    )


def _reroute_table(
    table: TableState, state: ClusterState, deciders: Deciders, counts: Counter[str], avoided: Collection[str]
) -> TableState:
    """Return the table with the wanted number of replicas, and its unassigned copies assigned where possible.

    The new assignments are added to ``counts``, the number of copies per node. Nodes in ``avoided`` rank last.
    """
    in_table = Counter(nodes_of(table))
    place = build_placement(table, state, deciders, in_table, avoided)
    replicas = wanted_replicas(table.definition, deciders.data_machines)
    result = []
    for routing in table.routing:
        settled = (
            allocate_copies(routing, replicas, place)
            if _shard_needs_allocation(routing, 1 + replicas, state.nodes)
            else routing
        )
        if settled is not routing:
            before = {copy.node_id for copy in routing.copies}
            added = [copy.node_id for copy in settled.copies if copy.node_id is not None and copy.node_id not in before]
            counts.update(added)
            in_table.update(added)
        result.append(settled)
    return replace(table, routing=tuple(result)) if _differs(result, table.routing) else table


def retry_failed(state: ClusterState, *, node_id: str | None = None) -> ClusterState:
    """Reset the failure counts of unassigned copies and try to assign them again.

    With ``node_id``, only copies that last failed on that node are retried.
    """
    tables = {}
    for uuid, table in state.tables.items():
        routing = [_reset_failed_attempts(shard, node_id) for shard in table.routing]
        tables[uuid] = replace(table, routing=tuple(routing)) if _differs(routing, table.routing) else table
    return reroute(replace(state, tables=tables))


def _reset_failed_attempts(routing: ShardRouting, node_id: str | None) -> ShardRouting:
    """Return the routing with the failure counts of its unassigned copies reset, or only of those last
    on ``node_id``.
    """
    copies = tuple(
        replace(copy, failed_attempts=0)
        if copy.node_id is None and copy.failed_attempts and node_id in (None, copy.last_node_id)
        else copy
        for copy in routing.copies
    )
    return replace(routing, copies=copies) if _differs(copies, routing.copies) else routing


def start_shards(state: ClusterState, copies: Iterable[StartedCopy]) -> ClusterState:
    """Return the state with the reported shard copies marked as started.

    A report is ignored unless its copy is initializing under the reported term. Each affected table and the mapping of
    tables are rebuilt once, however many copies there are.
    """
    routings: dict[str, list[ShardRouting]] = {}
    created: dict[str, set[int]] = {}
    for started in copies:
        table = state.tables.get(started.table_uuid)
        if table is None or not 0 <= started.shard < len(table.routing):
            continue
        routing = routings.get(started.table_uuid, table.routing)[started.shard]
        changed = start_copy(routing, started)
        if changed is not routing:
            routings.setdefault(started.table_uuid, list(table.routing))[started.shard] = changed
            if started.is_empty and not any(copy.allocation_id for copy in routing.copies[1:]):
                created.setdefault(started.table_uuid, set()).add(started.shard)
    if not routings:
        return state
    tables = {uuid: replace(state.tables[uuid], routing=tuple(routing)) for uuid, routing in routings.items()}
    # Replicas can be assigned only once their primary has started.
    state = reroute(replace(state, tables={**state.tables, **tables}), table_uuids=routings)
    marked = {uuid: _with_initial_replicas(state.tables[uuid], shards) for uuid, shards in created.items()}
    return replace(state, tables={**state.tables, **marked}) if marked else state


def _with_initial_replicas(table: TableState, shards: Collection[int]) -> TableState:
    routings = (mark_initial_replicas(routing) if routing.shard in shards else routing for routing in table.routing)
    return replace(table, routing=tuple(routings))


def fail_shard(
    state: ClusterState, *, table_uuid: str, shard: int, allocation_id: str, term: int, reason: str
) -> ClusterState:
    """Unassign a shard copy that its node cannot use, and return the rerouted state.

    The copy stays in the in-sync set, because it may hold the only remaining data. The failure is ignored if the shard
    is unknown or ``term`` is not its current primary term.
    """
    table = state.tables.get(table_uuid)
    if table is None or not 0 <= shard < len(table.routing):
        return state
    changed = fail_copy(table.routing[shard], allocation_id, term=term, reason=reason)
    return reroute(with_routing(state, table, changed), table_uuids=(table_uuid,))


def mark_stale(state: ClusterState, command: CopyStale) -> ClusterState:
    """Remove an unresponsive copy from the in-sync set at its primary's request, and return the rerouted state.

    Raise VersionConflict if the shard is gone or the requester is no longer its primary.
    """
    table = state.tables.get(command.table_uuid)
    if table is None or not 0 <= command.shard < len(table.routing):
        raise VersionConflict(f"shard [{command.table_uuid}][{command.shard}] no longer exists")
    changed = mark_copy_stale(table.routing[command.shard], command)
    return reroute(with_routing(state, table, changed), table_uuids=(command.table_uuid,))


def allocate_delayed(state: ClusterState, node_ids: Collection[str], table_uuids: Iterable[str]) -> ClusterState:
    """Stop waiting for the given nodes to return, and allocate their replicas of the given tables elsewhere."""
    changed = {}
    for uuid in table_uuids:
        table = state.tables.get(uuid)
        routing = () if table is None else tuple(stop_waiting_for_nodes(shard, node_ids) for shard in table.routing)
        if table is not None and _differs(routing, table.routing):
            changed[uuid] = replace(table, routing=routing)
    return reroute(replace(state, tables={**state.tables, **changed}), table_uuids=changed) if changed else state


def add_found_copies(state: ClusterState, command: CopiesFound) -> ClusterState:
    """Record where copies of shards without a primary are on disk, and promote those that are in sync."""
    changed: dict[str, TableState] = {}
    for found in command.copies:
        table = changed.get(found.table_uuid) or state.tables.get(found.table_uuid)
        if table is None or not 0 <= found.shard < len(table.routing):
            continue
        routing = list(table.routing)
        routing[found.shard] = with_found_copy(routing[found.shard], found.allocation_id, node_id=command.node_id)
        if _differs(routing, table.routing):
            changed[found.table_uuid] = replace(table, routing=tuple(routing))
    return reroute(replace(state, tables={**state.tables, **changed}), table_uuids=changed) if changed else state


def replace_outdated_primaries(state: ClusterState, primaries: Iterable[OutdatedPrimary]) -> ClusterState:
    """Promote the copies that these primaries have found to be newer than themselves."""
    changed: dict[str, TableState] = {}
    for outdated in primaries:
        table = changed.get(outdated.table_uuid) or state.tables.get(outdated.table_uuid)
        if table is None or not 0 <= outdated.shard < len(table.routing):
            continue
        routing = list(table.routing)
        routing[outdated.shard] = promote_newer_copy(routing[outdated.shard], outdated, state.nodes)
        if _differs(routing, table.routing):
            changed[outdated.table_uuid] = replace(table, routing=tuple(routing))
    return reroute(replace(state, tables={**state.tables, **changed}), table_uuids=changed) if changed else state


def with_routing(state: ClusterState, table: TableState, routing: ShardRouting) -> ClusterState:
    """Return the state with the routing of one shard of the table replaced."""
    if routing is table.routing[routing.shard]:
        return state
    routings = (*table.routing[: routing.shard], routing, *table.routing[routing.shard + 1 :])
    return replace(state, tables={**state.tables, table.definition.uuid: replace(table, routing=routings)})


def _differs(new: list[ShardRouting] | tuple[object, ...], old: tuple[object, ...]) -> bool:
    """Return True if any element of ``new`` is a different object from the corresponding element of ``old``."""
    return any(a is not b for a, b in zip(new, old, strict=True))
