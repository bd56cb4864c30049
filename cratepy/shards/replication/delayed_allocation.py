"""Delays the reallocation of replicas whose node has left. Most nodes come back, and then have little to catch up on.

The master submits ``AllocateDelayed`` for replicas that have waited longer than the table's
``unassigned.node_left.delayed_timeout``, and they are then allocated elsewhere. A new master restarts the timers. After
a full cluster restart they start only when the nodes that the ``gateway`` settings require have joined.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.allocation.shard_copies import NODE_LEFT
from cratepy.errors import CrateError
from cratepy.model.cluster.commands import AllocateDelayed
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.lifecycle.refresh import duration_ms

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: A table's uuid and the id of a departed node that held a replica of one of its shards.
_Missing = tuple[str, str]


class DelayedAllocator:
    """The background task on the master that reallocates replicas once their delay has expired."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock

    async def run(self) -> None:
        """While this node is the master, reallocate the replicas whose node has not returned in time.

        Runs until cancelled.
        """
        since: dict[_Missing, float] = {}
        known: object = None
        while True:
            await trio.sleep(limits.DELAYED_COPIES_WATCH_S)
            state, gateway = self._cluster.state, self._cluster.gateway
            now = self._clock.monotonic()
            if not self._cluster.is_master or not gateway.is_open(state.nodes.values(), now):
                since, known = {}, None
                if state.master_id not in (None, self._cluster.node_id):
                    # Another node is master, so the cluster is already running when this node takes over.
                    gateway.open()
                continue
            if known is not state:
                since, known = {missing: since.get(missing, now) for missing in _find_missing_replicas(state)}, state
            await self._allocate([missing for missing, at in since.items() if now - at >= _delay_s(state, missing[0])])

    async def _allocate(self, due: list[_Missing]) -> None:
        """Ask the master to reallocate the replicas whose node did not return in time."""
        by_node: dict[str, list[str]] = defaultdict(list)
        for table_uuid, node_id in due:
            by_node[node_id].append(table_uuid)
        for node_id, tables in by_node.items():
            logger.info("node %s has not come back: reallocating its replicas of %d tables", node_id, len(tables))
            try:
                await self._cluster.submit(AllocateDelayed((node_id,), tuple(tables)))
            except CrateError as error:
                logger.warning("could not reallocate replicas, will retry: %s", error.message)


def _find_missing_replicas(state: ClusterState) -> Iterator[_Missing]:
    """Yield (table uuid, node id) for each replica that is unassigned because its node left and is still absent."""
    for uuid, table in state.tables.items():
        for routing in table.routing:
            for copy in routing.copies:
                last = copy.last_node_id
                if copy.reason == NODE_LEFT and last is not None and last not in state.nodes and not copy.is_primary:
                    yield uuid, last


def _delay_s(state: ClusterState, table_uuid: str) -> float:
    """Return the seconds to wait before reallocating a table's replicas after their node has left."""
    settings = state.tables[table_uuid].definition.settings
    return duration_ms(settings, "unassigned.node_left.delayed_timeout", limits.NODE_LEFT_DELAY_MS) / 1000
