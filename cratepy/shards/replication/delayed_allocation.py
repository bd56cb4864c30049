"""Delays the reallocation of replicas whose node has left. Most nodes come back, and then have little to catch up on.

The master submits ``AllocateDelayed`` for replicas that have waited longer than the table's
``unassigned.node_left.delayed_timeout``, and they are then allocated elsewhere. A new master restarts the timers. After
a full cluster restart they start only when the nodes that the ``gateway`` settings require have joined.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from cratepy.cluster.allocation.shard_copies import is_waiting_for_node
from cratepy.model.cluster.commands import AllocateDelayed
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.runtime.background import Task
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.refresh import duration_ms

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The default of ``unassigned.node_left.delayed_timeout`` (CrateDB's), and how often the master checks it.
NODE_LEFT_DELAY_MS: Final = 60_000
DELAYED_COPIES_WATCH_S: Final = 0.5
#: A table's uuid and the id of a departed node that held a replica of one of its shards.
_Missing = tuple[str, str]


class DelayedAllocator:
    """The background task on the master that reallocates replicas once their delay has expired."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        #: For each absent replica, since when it is waited for, and for how long.
        self._waits: dict[_Missing, tuple[float, float]] = {}
        #: The cluster state from which the waits were derived.
        self._known: ClusterState | None = None
        self._findings = TableFindings(find_awaited_nodes)

    async def run(self) -> None:
        """While this node is the master, reallocate the replicas whose node has not returned in time.

        Runs until cancelled.
        """
        await self._cluster.tasks.run_every(Task.DELAYED_ALLOCATION, DELAYED_COPIES_WATCH_S, self._check)

    async def _check(self) -> None:
        state, gateway = self._cluster.state, self._cluster.gateway
        now = self._clock.monotonic()
        if not self._cluster.is_master or not gateway.is_open(state.nodes.values(), now):
            self._waits, self._known = {}, None
            if state.master_id not in (None, self._cluster.node_id):
                # Another node is master, so the cluster is already running when this node takes over.
                gateway.open()
            return
        if self._known is not state:
            waits = {}
            for uuid, node_ids in self._findings.update(state.tables).items():
                delay_s = read_delay_s(state, uuid)
                for missing in ((uuid, node_id) for node_id in node_ids if node_id not in state.nodes):
                    waits[missing] = self._waits.get(missing, (now,))[0], delay_s
            self._waits, self._known = waits, state
        await self._allocate([missing for missing, (since, delay_s) in self._waits.items() if now - since >= delay_s])

    async def _allocate(self, due: list[_Missing]) -> None:
        """Ask the master to reallocate the replicas whose node did not return in time."""
        by_node: dict[str, list[str]] = defaultdict(list)
        for table_uuid, node_id in due:
            by_node[node_id].append(table_uuid)
        for node_id, tables in by_node.items():
            logger.info("node %s has not come back: reallocating its replicas of %d tables", node_id, len(tables))
            await self._cluster.submit(AllocateDelayed((node_id,), tuple(tables)))


def find_awaited_nodes(table: TableState) -> list[str]:
    """Return the sorted ids of the nodes whose leaving has left a replica of the table unassigned."""
    copies = (copy for routing in table.routing for copy in routing.copies if is_waiting_for_node(copy, ()))
    return sorted({copy.last_node_id or "" for copy in copies})


def read_delay_s(state: ClusterState, table_uuid: str) -> float:
    """Return the seconds to wait before reallocating a table's replicas after their node has left."""
    settings = state.tables[table_uuid].definition.settings
    return duration_ms(settings, "unassigned.node_left.delayed_timeout", NODE_LEFT_DELAY_MS) / 1000
