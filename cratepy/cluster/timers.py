"""Keeps the timers of the coordinator, and postpones its timeouts while a large cluster state crosses a thin link.

Checks wait behind such a state, because the messages of coordination keep their order. Its arriving bytes prove as well
as an answer that both nodes are alive. They do not renew a lease.

The *coordinator* is the state machine of elections, and its *leader* is the master. It asks for a timer with
``SetTimer``. The timer's *generation* lets it recognize one that it has since set again.
"""

from __future__ import annotations

import heapq
import math

import trio

from cratepy.cluster.coordination.messages import SetTimer, TimerFired
from cratepy.cluster.transport.progress import PROGRESS_INTERVAL_S
from cratepy.cluster.transport.transport import Transport


class Timers:
    """The timers that have been set and have not fired. The coordinator ignores those that it has superseded."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        #: The time at which each timer is due, its generation, the time at which it was set, and the timer.
        self._heap: list[tuple[float, int, float, SetTimer]] = []

    @property
    def due_at(self) -> float:
        """The time at which the next timer is due, or infinity."""
        return self._heap[0][0] if self._heap else math.inf

    def add(self, timer: SetTimer) -> None:
        now = trio.current_time()
        heapq.heappush(self._heap, (now + timer.delay_s, timer.generation, now, timer))

    def pop_due(self, leader_id: str | None) -> TimerFired | None:
        """Remove a timer that is due and return its event, or return None if there is none.

        A timeout whose node has sent bytes meanwhile is not due yet, and is looked at again a moment later.
        """
        now = trio.current_time()
        while self.due_at <= now:
            _, generation, set_at, timer = heapq.heappop(self._heap)
            waited_s = max(now - set_at, timer.delay_s)
            # The silence is the part of the wait since the node's bytes last arrived. A timer that awaits no node
            # always fires.
            if all(
                self._transport.measure_silence(node_id, waited_s, is_coordination=True) >= timer.delay_s
                for node_id in self._list_awaited_nodes(timer, leader_id)
            ):
                return TimerFired(timer.name, generation)
            heapq.heappush(self._heap, (now + PROGRESS_INTERVAL_S, generation, set_at, timer))
        return None

    def _list_awaited_nodes(self, timer: SetTimer, leader_id: str | None) -> list[str]:
        """Return the nodes for whose answers a timer is the timeout."""
        # The name of a timer for one node ends in its id, as in "follower_timeout:<node id>".
        match timer.name.partition(":"):
            case ("follower_timeout" | "lag", _, node_id):
                return [node_id]
            case ("leader_timeout", _, _) if leader_id is not None:
                return [leader_id]
            case ("publication", _, _):
                return self._transport.connected_peers
            case _:
                return []
