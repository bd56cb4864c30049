"""Lets all tables write the newest segment format, once no node of an earlier version can be expected back.

The step cannot be undone, because a node that lacks the format may not join afterwards
(:mod:`cratepy.cluster.state.features`). Decision 0084 gives the reasons for its conditions.
"""

from __future__ import annotations

import msgspec

from cratepy.model.catalog.schema import NEWEST_SEGMENT_FORMAT, TableDefinition
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.protocols.node.capabilities import Capability

replace = msgspec.structs.replace


def has_newest_format(state: ClusterState) -> bool:
    """Return True if a table writes the newest segment format."""
    return any(table.definition.segment_format == NEWEST_SEGMENT_FORMAT for table in state.tables.values())


class SegmentFormatSwitch:
    """Decides on the master when the tables change to the newest format, and gives that format to later tables."""

    def __init__(self) -> None:
        #: True from the departure of an older node until a process joins. That node may only be restarting.
        self._awaits_older_node = False

    def apply(self, before: ClusterState, state: ClusterState) -> ClusterState:
        """Return ``state``, which follows ``before``, with the newest format for every table if that is allowed."""
        if state.nodes is not before.nodes:
            self._note_membership(before, state)
        older = [table for table in state.tables.values() if _lacks_newest_format(table.definition)]
        if not older or not (has_newest_format(before) or has_newest_format(state) or self._is_upgraded(state)):
            return state
        tables = dict(state.tables)
        for table in older:
            definition = table.definition
            version = definition.version + (definition.uuid in before.tables)
            changed = replace(definition, segment_format=NEWEST_SEGMENT_FORMAT, version=version)
            tables[definition.uuid] = replace(table, definition=changed)
        return replace(state, tables=tables)

    def _note_membership(self, before: ClusterState, state: ClusterState) -> None:
        """Start to wait if an older node has left without being decommissioned, and stop if a process has joined."""
        expected = {*state.nodes, *before.coordination.retired, *state.coordination.retired}
        processes = {node.ephemeral_id for node in before.nodes.values()}
        if any(_is_older(node) and node.id not in expected for node in before.nodes.values()):
            self._awaits_older_node = True
        elif any(node.ephemeral_id not in processes for node in state.nodes.values()):
            self._awaits_older_node = False

    def _is_upgraded(self, state: ClusterState) -> bool:
        """Return True if every member reads the newest format, and no voter or holder of a shard copy is absent."""
        if self._awaits_older_node or any(map(_is_older, state.nodes.values())):
            return False
        needed = set(state.coordination.accepted_config)
        for table in state.tables.values():
            needed.update(copy.last_node_id for shard in table.routing for copy in shard.copies if copy.last_node_id)
        return needed <= {*state.nodes, *state.coordination.retired}


def _is_older(node: NodeInfo) -> bool:
    return node.protocol_level < Capability.SEGMENT_FORMAT_3


def _lacks_newest_format(definition: TableDefinition) -> bool:
    """Return True for a table with an older format. Partitions and the targets of resizes use that of their table."""
    if definition.segment_format == NEWEST_SEGMENT_FORMAT or definition.partition is not None:
        return False
    return definition.mirror_of is None or bool(definition.subscription)
