"""Blocks writes to tables that have shards on a nearly full disk, and unblocks them when there is space again.

Nodes report which disk watermark they exceed. New copies avoid such nodes (:mod:`cratepy.cluster.allocation.deciders`),
and existing copies move off them (:mod:`cratepy.cluster.allocation.balance`). This module is the last resort: it sets
and releases CrateDB's ``blocks.read_only_allow_delete``.

The commit table gets no block. Its rows last only for a moment, and a block would stop the commits of all tables,
including those on other disks and the deletes that free this one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from cratepy.cluster.allocation.shard_copies import hand_over_primary, list_in_sync_replicas
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.catalog.schema import FULL_DISK_BLOCK, SettingValue
from cratepy.model.cluster.rollup_space import stores_rollup
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.protocols.node.capabilities import Capability

replace = msgspec.structs.replace
_FLOOD: Final = "flood_stage"
#: A primary that hands over gives up its copy, and a full disk gets no new one. This many copies have to remain, so
#: that disks which fill one after the other do not leave the commit table with a single copy.
_REMAINING_COPIES_MIN: Final = 2


def record_disk_level(state: ClusterState, node_id: str, level: str) -> ClusterState:
    """Record the watermark that the node's disk exceeds (``level`` is empty for none), and set or release table blocks
    to match.
    """
    before = state.full_disks.get(node_id, "")
    if node_id not in state.nodes or level == before:
        return state
    others = {known: at for known, at in state.full_disks.items() if known != node_id}
    disks = dict(sorted({**others, node_id: level}.items())) if level else others
    state = replace(state, full_disks=disks)
    return _block_tables_on_node(state, node_id) if level == _FLOOD else _unblock_tables(state, state.tables)


def forget_former_members(state: ClusterState) -> ClusterState:
    """Forget the disk levels of nodes that have left, and release the table blocks they caused.

    A returning node reports its level again.
    """
    disks = {node_id: level for node_id, level in state.full_disks.items() if node_id in state.nodes}
    if len(disks) == len(state.full_disks):
        return state
    return _unblock_tables(replace(state, full_disks=disks), state.tables)


def unblock_relocated_tables(before: ClusterState, after: ClusterState) -> ClusterState:
    """Release the block of each table whose last copy has moved off the full disks between the two states."""
    if not after.full_disks or after.tables is before.tables:
        return after
    moved = [
        uuid
        for uuid, table in after.tables.items()
        if _is_blocked(table) and uuid in before.tables and _is_on_full_disk(before, before.tables[uuid])
    ]
    return _unblock_tables(after, moved)


def protect_commit_table(state: ClusterState) -> ClusterState:
    """Promote a replica of the commit table if its primary is above the flood stage, and the replicas have space.

    A replica whose disk fills up completely is only dropped, but such a primary would refuse all commits.
    """
    if _FLOOD not in state.full_disks.values() or (table := state.table(COMMIT_TABLE)) is None:
        return state
    [routing] = table.routing
    primary = routing.copies[0]
    if primary.state != "started" or state.full_disks.get(primary.node_id or "") != _FLOOD:
        return state
    with_space = [copy for copy in list_in_sync_replicas(routing) if state.full_disks.get(copy.node_id or "") != _FLOOD]
    if len(with_space) < _REMAINING_COPIES_MIN or any(copy.is_extra for copy in routing.copies):
        return state
    moved = replace(table, routing=(hand_over_primary(routing, with_space[0]),))
    return replace(state, tables={**state.tables, table.definition.uuid: moved})


def unblock_rollups_after_upgrade(before: ClusterState, after: ClusterState) -> ClusterState:
    """Release the rollups on full disks if the last node that blocks rollups has left between the two states.

    Such a block stops the retention that would free the disk. Any later one is an operator's, and stays.
    """
    if not before.full_disks or not _may_block_rollups(before) or _may_block_rollups(after):
        return after
    rollups = (uuid for uuid, table in before.tables.items() if stores_rollup(before, table.definition))
    return _release_blocks(after, [uuid for uuid in rollups if _is_on_full_disk(before, before.tables[uuid])])


def _may_block_rollups(state: ClusterState) -> bool:
    return not state.all_nodes_have(Capability.UNBLOCKED_ROLLUPS)


def _block_tables_on_node(state: ClusterState, node_id: str) -> ClusterState:
    """Set the full-disk block on every table with a shard copy on the node, except the commit table and rollups."""
    blocked = {
        uuid: _replace_settings(table, {**table.definition.settings, FULL_DISK_BLOCK: True})
        for uuid, table in state.tables.items()
        if not _is_blocked(table) and node_id in _nodes_of(table) and not _is_exempt(state, table)
    }
    return replace(state, tables={**state.tables, **blocked}) if blocked else state


def _is_exempt(state: ClusterState, table: TableState) -> bool:
    """Return True for the tables that deletes and retention have to write: the commit table and rollups."""
    return table.definition.name == COMMIT_TABLE or stores_rollup(state, table.definition)


def _unblock_tables(state: ClusterState, uuids: Iterable[str]) -> ClusterState:
    """Release the full-disk block of each of these tables whose nodes all have enough disk space."""
    blocked = (uuid for uuid in uuids if _is_blocked(state.tables[uuid]))
    return _release_blocks(state, [uuid for uuid in blocked if not _is_on_full_disk(state, state.tables[uuid])])


def _release_blocks(state: ClusterState, uuids: Iterable[str]) -> ClusterState:
    """Remove the full-disk block from those of these tables that have it."""
    released = {
        uuid: _replace_settings(table, {k: v for k, v in table.definition.settings.items() if k != FULL_DISK_BLOCK})
        for uuid in uuids
        if _is_blocked(table := state.tables[uuid])
    }
    return replace(state, tables={**state.tables, **released}) if released else state


def _is_on_full_disk(state: ClusterState, table: TableState) -> bool:
    """Return True if a copy of the table is on a node whose disk is above the high or flood-stage watermark."""
    return any(state.full_disks.get(node_id) in ("high", _FLOOD) for node_id in _nodes_of(table))


def _is_blocked(table: TableState) -> bool:
    """Return True if the table has the write block for a full disk."""
    return table.definition.settings.get(FULL_DISK_BLOCK) is True


def _nodes_of(table: TableState) -> set[str]:
    """Return the ids of the nodes to which the table's shard copies are assigned."""
    return {copy.node_id for routing in table.routing for copy in routing.copies if copy.node_id is not None}


def _replace_settings(table: TableState, settings: dict[str, SettingValue]) -> TableState:
    """Return the table with these settings and the next definition version."""
    definition = table.definition
    return replace(
        table, definition=replace(definition, settings=dict(sorted(settings.items())), version=definition.version + 1)
    )
