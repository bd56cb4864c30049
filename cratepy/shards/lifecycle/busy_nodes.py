"""Finds the nodes that are much busier than the others, so that queries can read other copies where possible.

A load is a percentage, averaged over several rounds. A node publishes its load rarely, and only when it has changed.
The set of busy nodes is kept stable for a while, because a change invalidates plans and repeated queries should read
the same copies.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Set
from typing import Final

import trio

from cratepy.resources import machine

#: The weight of the newest round in the moving average. A steady load is known after about 2 / weight rounds.
_NEWEST_WEIGHT: Final = 0.1
#: A load is published again once it has changed by this many points and this many rounds have passed.
_PUBLISH_MIN_CHANGE: Final = 15
_PUBLISH_MIN_ROUNDS: Final = 10
#: A node becomes busy when its load is the first margin above the median, and stays busy until it is less than the
#: second above.
_BUSY_MARGIN: Final = 40
_STILL_BUSY_MARGIN: Final = 20
#: The number of rounds for which ``nodes`` stays unchanged after a change.
_STABLE_ROUNDS: Final = 30


def find_busy_nodes(loads: Mapping[str, int], before: Set[str]) -> frozenset[str]:
    """Return the nodes whose load, the percentage of time in which they are busy, is far above the median.

    The nodes in ``before`` were busy until now and have a lower threshold.
    """
    middle = statistics.median_low(loads.values()) if loads else 0
    return frozenset(
        node_id
        for node_id, load in loads.items()
        if load - middle >= (_STILL_BUSY_MARGIN if node_id in before else _BUSY_MARGIN)
    )


class BusyNodes:
    """The loads of all nodes and the resulting set of busy ``nodes``.

    Use on the event loop; any thread may read ``nodes``.
    """

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._average = 0.0
        #: The published load of each node, including this one.
        self._loads = {node_id: 0}
        self._rounds_since_publish = 0
        self._rounds_since_change = _STABLE_ROUNDS
        self.nodes: frozenset[str] = frozenset()

    @property
    def own_load(self) -> int:
        """The load that this node last published: the smoothed percentage of time in which it is busy."""
        return self._loads[self._node_id]

    def record_own_load(self, share: float) -> bool:
        """Record the fraction of the last round in which this node was busy.

        Return True if there is a new ``own_load`` to publish.
        """
        self._average += _NEWEST_WEIGHT * (share - self._average)
        self._rounds_since_publish += 1
        load = round(100 * self._average)
        if self._rounds_since_publish < _PUBLISH_MIN_ROUNDS or abs(load - self.own_load) < _PUBLISH_MIN_CHANGE:
            return False
        self._loads[self._node_id] = load
        self._rounds_since_publish = 0
        return True

    def record_load(self, node_id: str, load: int) -> None:
        """Record the load that a node has published: the percentage of time in which it is busy."""
        self._loads[node_id] = load

    def forget(self, node_id: str) -> None:
        """Discard the load of a node that has left."""
        self._loads.pop(node_id, None)

    def recompute(self) -> bool:
        """Recompute the set of busy nodes and return True if it changed. Call once per round.

        After a change, the set is kept as it is for a minimum number of rounds.
        """
        self._rounds_since_change += 1
        busy = find_busy_nodes(self._loads, self.nodes) if self._rounds_since_change >= _STABLE_ROUNDS else self.nodes
        if busy == self.nodes:
            return False
        self.nodes = busy
        self._rounds_since_change = 0
        return True


class LoadMeter:
    """Measures how busy this process is, which means how long requests wait for its event loop or its processors.

    The event loop runs Python on one thread, so a node can be saturated on a machine that is nearly idle.
    """

    def __init__(self) -> None:
        self._last = (trio.current_time(), *machine.processor_seconds())
        self._processors = machine.processors()

    def measure(self, planned_s: float) -> float:
        """Return the fraction of the time since the last call in which the process was busy. Call on the event loop.

        ``planned_s`` is the intended interval between calls; time beyond it counts as busy.
        """
        last, self._last = self._last, (trio.current_time(), *machine.processor_seconds())
        passed_s, loop_s, process_s = (now - before for now, before in zip(self._last, last, strict=True))
        if passed_s <= 0:
            return 0.0
        late_s = passed_s - planned_s
        return min(1.0, max(loop_s, process_s / self._processors, late_s) / passed_s)
