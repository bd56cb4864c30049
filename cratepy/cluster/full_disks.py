"""What follows from full disks: tables with shards on a disk that is about to be full take no more rows until there is room.

In: what a node says of its disk. Out: the next state. New copies avoid such nodes (:mod:`cratepy.cluster.deciders`), and copies leave
them (:mod:`cratepy.cluster.balance`); here is the last resort, the block ``blocks.read_only_allow_delete`` of CrateDB, and its release.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from cratepy.model.schema import FULL_DISK_BLOCK, SettingValue
from cratepy.model.state import ClusterState, TableState

replace = msgspec.structs.replace
_FLOOD: Final = "flood_stage"


def note_disk(state: ClusterState, node_id: str, level: str) -> ClusterState:
    """The node's disk is above this watermark now, or above none."""
    before = state.full_disks.get(node_id, "")
    if node_id not in state.nodes or level == before:
        return state
    others = {known: at for known, at in state.full_disks.items() if known != node_id}
    disks = dict(sorted({**others, node_id: level}.items())) if level else others
    state = replace(state, full_disks=disks)
    return _with_blocks(state, node_id) if level == _FLOOD else _without_blocks(state, state.tables)


def forget_former_members(state: ClusterState) -> ClusterState:
    """The disks of nodes that have left block nothing any more. If such a node comes back, it says how full its disk is by then."""
    disks = {node_id: level for node_id, level in state.full_disks.items() if node_id in state.nodes}
    if len(disks) == len(state.full_disks):
        return state
    return _without_blocks(replace(state, full_disks=disks), state.tables)


def release_moved(before: ClusterState, after: ClusterState) -> ClusterState:
    """Tables whose last copy has left the full disks between the two states take rows again."""
    if not after.full_disks or after.tables is before.tables:
        return after
    moved = [
        uuid
        for uuid, table in after.tables.items()
        if _is_blocked(table) and uuid in before.tables and _lacks_room(before, before.tables[uuid])
    ]
    return _without_blocks(after, moved)


def _with_blocks(state: ClusterState, node_id: str) -> ClusterState:
    """Tables with shards on the node take no more rows."""
    blocked = {
        uuid: _changed(table, {**table.definition.settings, FULL_DISK_BLOCK: True})
        for uuid, table in state.tables.items()
        if not _is_blocked(table) and node_id in _nodes_of(table)
    }
    return replace(state, tables={**state.tables, **blocked}) if blocked else state


def _without_blocks(state: ClusterState, uuids: Iterable[str]) -> ClusterState:
    """These tables take rows again if there is room on all their nodes."""
    released = {
        uuid: _changed(table, {k: v for k, v in table.definition.settings.items() if k != FULL_DISK_BLOCK})
        for uuid in uuids
        if _is_blocked(table := state.tables[uuid]) and not _lacks_room(state, table)
    }
    return replace(state, tables={**state.tables, **released}) if released else state


def _lacks_room(state: ClusterState, table: TableState) -> bool:
    """A few free bytes are no room: a disk has to be below the high watermark."""
    return any(state.full_disks.get(node_id) in ("high", _FLOOD) for node_id in _nodes_of(table))


def _is_blocked(table: TableState) -> bool:
    return table.definition.settings.get(FULL_DISK_BLOCK) is True


def _nodes_of(table: TableState) -> set[str]:
    return {copy.node_id for routing in table.routing for copy in routing.copies if copy.node_id is not None}


def _changed(table: TableState, settings: dict[str, SettingValue]) -> TableState:
    definition = table.definition
    return replace(
        table, definition=replace(definition, settings=dict(sorted(settings.items())), version=definition.version + 1)
    )
