"""Decides whether a cluster has nodes of a version that would take each process of a machine for a machine."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.protocols.node.capabilities import Capability

#: How long a node of an earlier version still counts after it has left, because it may come back without an upgrade.
OLDER_NODE_ABSENCE_S: Final = 600.0


class OlderNodes:
    """Remembers the nodes that do not know machines, until they are upgraded or have been away for long."""

    def __init__(self) -> None:
        self._last_seen_s: dict[str, float] = {}

    @property
    def exist(self) -> bool:
        """True if the cluster has such a node, or had one recently."""
        return bool(self._last_seen_s)

    def observe(self, levels: Mapping[str, int | None], *, now_s: float) -> bool:
        """Record each member's protocol level, or None if it is not connected. Return True if all know machines."""
        for node_id, level in levels.items():
            if level is not None and level >= Capability.MACHINES:
                self._last_seen_s.pop(node_id, None)
            elif level is not None:
                self._last_seen_s[node_id] = now_s
        self._last_seen_s = {
            node_id: seen_s for node_id, seen_s in self._last_seen_s.items() if now_s - seen_s < OLDER_NODE_ABSENCE_S
        }
        return not self.exist and None not in levels.values()
