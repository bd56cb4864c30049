"""Measures for how long other nodes have not answered this one, and closes the connections to the silent ones.

TCP does not notice a frozen process, and the master's checks do not cover the links between followers. So a node pings
its peers itself. Closing a connection makes every request and stream on it fail, so that nothing waits in vain.
"""

from __future__ import annotations

from collections.abc import Iterable

from cratepy.cluster.transport.transport import Transport


class PeerSilence:
    """The time for which each peer has been unreachable or has left pings unanswered."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._pinged_at = 0.0
        #: Has only the peers that are silent now.
        self.silent_s: dict[str, float] = {}

    def ping(self, node_ids: Iterable[str], now: float, *, disconnect_after_s: float) -> None:
        """Ping these peers, and forget all others. A peer to which no connection was ever needed is left alone."""
        transport, before = self._transport, self.silent_s
        elapsed_s = now - self._pinged_at
        self._pinged_at, self.silent_s = now, {}
        for node_id in node_ids:
            # `ping` sends a ping, and returns how many earlier ones are still unanswered.
            if not transport.is_reachable(node_id) or transport.ping(node_id):
                silent_s = self.silent_s[node_id] = before.get(node_id, 0.0) + elapsed_s
                if silent_s >= disconnect_after_s:
                    transport.disconnect(node_id, f"it answered no ping for {silent_s:g} s")
