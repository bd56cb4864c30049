"""Lets all tables write the newest segment format, once no node of an earlier version can be expected back.

The step cannot be undone, because a node that lacks the format may not join afterwards
(:mod:`cratepy.cluster.state.features`). For the reasons for its conditions, see
docs/architecture/storage.md#changing-the-format.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.catalog.schema import NEWEST_SEGMENT_FORMAT, TableDefinition
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.protocols.node.capabilities import Capability

replace = msgspec.structs.replace

#: What a node needs to read each format after the oldest.
FORMAT_CAPABILITIES: Final = {
    3: Capability.SEGMENT_FORMAT_3,
    4: Capability.SEGMENT_FORMAT_4,
    5: Capability.SEGMENT_FORMAT_5,
}
assert max(FORMAT_CAPABILITIES) == NEWEST_SEGMENT_FORMAT


def has_format(state: ClusterState, number: int) -> bool:
    """Return True if a table writes this segment format or a later one."""
    return any(table.definition.segment_format >= number for table in state.tables.values())


class SegmentFormatSwitch:
    """Decides on the master when the tables change to a newer format, and gives that format to later tables."""

    def __init__(self) -> None:
        #: The formats that a departed node lacks, until a process joins. That node may only be restarting.
        self._awaited: set[int] = set()
        self._outdated = TableFindings(lambda table: _lacks_format(table.definition, max(FORMAT_CAPABILITIES)))

    def apply(self, before: ClusterState, state: ClusterState) -> ClusterState:
        """Return ``state``, which follows ``before``, with the newest format that is allowed for every table."""
        if state.nodes is not before.nodes:
            self._note_membership(before, state)
        outdated = [state.tables[uuid] for uuid in self._outdated.update(state.tables)]
        for number in reversed(FORMAT_CAPABILITIES):
            if not (older := [table for table in outdated if _lacks_format(table.definition, number)]):
                break
            if has_format(before, number) or has_format(state, number) or self._is_upgraded(state, number):
                tables = dict(state.tables)
                for table in older:
                    definition = table.definition
                    version = definition.version + (definition.uuid in before.tables)
                    changed = replace(definition, segment_format=number, version=version)
                    tables[definition.uuid] = replace(table, definition=changed)
                return replace(state, tables=tables)
        return state

    def _note_membership(self, before: ClusterState, state: ClusterState) -> None:
        """Start to wait if an older node has left without being decommissioned, and stop if a process has joined."""
        expected = {*state.nodes, *before.coordination.retired, *state.coordination.retired}
        processes = {node.ephemeral_id for node in before.nodes.values()}
        if any(node.ephemeral_id not in processes for node in state.nodes.values()):
            self._awaited.clear()
        departed = [node for node in before.nodes.values() if node.id not in expected]
        self._awaited.update(number for number in FORMAT_CAPABILITIES for node in departed if _is_older(node, number))

    def _is_upgraded(self, state: ClusterState, number: int) -> bool:
        """Return True if every member reads the format, and no voter or holder of a shard copy is absent."""
        if number in self._awaited or any(_is_older(node, number) for node in state.nodes.values()):
            return False
        return has_all_members(state)


def has_all_members(state: ClusterState) -> bool:
    """Return True if no voter or holder of a shard copy is absent."""
    needed = set(state.coordination.accepted_config)
    for table in state.tables.values():
        needed.update(copy.last_node_id for shard in table.routing for copy in shard.copies if copy.last_node_id)
    return needed <= {*state.nodes, *state.coordination.retired}


def _is_older(node: NodeInfo, number: int) -> bool:
    return node.protocol_level < FORMAT_CAPABILITIES[number]


def _lacks_format(definition: TableDefinition, number: int) -> bool:
    """Return True for a table with an older format. Partitions and the targets of resizes use that of their table."""
    if definition.segment_format >= number or definition.partition is not None:
        return False
    return definition.mirror_of is None or bool(definition.subscription)
