"""Rebalances shards from the master. After a state change, it submits ``MoveCopies`` for a few of the relocations that
:mod:`cratepy.cluster.allocation.balance` proposes.

A failed relocation is retried a limited number of times. The count restarts when the set of nodes or their disk
watermark levels change.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.allocation.balance import BUSY_NODE_GAP, ShardLoads, next_moves
from cratepy.errors import CrateError
from cratepy.model.cluster.commands import CopyMove, MoveCopies
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.primary.primary_routing import newer_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The pause between two rebalancing checks on the master.
BALANCE_PAUSE_S: Final = 0.05
#: The pause after a search for shard moves is at least its duration divided by this.
BALANCE_TIME_SHARE: Final = 0.5


class Balancer:
    """The background task that starts shard relocations while this node is the master."""

    def __init__(self, *, cluster: ClusterService, workers: Workers) -> None:
        self._cluster = cluster
        self._workers = workers
        #: The number of unsuccessful attempts for each relocation (table uuid, shard, target node).
        self._attempts: Counter[tuple[str, int, str]] = Counter()
        self._nodes: Mapping[str, NodeInfo] = {}
        self._full_disks: Mapping[str, str] = {}
        #: How long the last search for moves took.
        self._search_s = 0.0
        self._loads: ShardLoads = {}
        self._waiting = trio.CancelScope()

    def set_loads(self, loads: ShardLoads) -> None:
        """Record how busy the shards are, and search for moves again if that could call for one."""
        self._loads = loads
        if sum(loads.values()) >= BUSY_NODE_GAP:
            self._waiting.cancel()

    async def run(self) -> None:
        """While this node is the master, start the shard relocations that each new cluster state calls for.

        Runs until cancelled.
        """
        await self._cluster.tasks.repeat(Task.BALANCER, self._run_round, delay_s=BALANCE_PAUSE_S)

    async def _run_round(self) -> Pause:
        state = self._cluster.state

        async def wait_for_change() -> None:
            # The search for moves reads every shard, so a large cluster searches less often.
            await trio.sleep(max(BALANCE_PAUSE_S, self._search_s / BALANCE_TIME_SHARE))
            with trio.CancelScope() as self._waiting:
                await self._cluster.wait_for(newer_than(state), timeout_s=float("inf"))

        try:
            await self._balance(state)
        except CrateError as error:  # Trying again at once would use up the attempts of the relocations.
            return Pause(until=wait_for_change, error=error)
        return Pause(until=wait_for_change)

    async def _balance(self, state: ClusterState) -> None:
        """Compute the next shard relocations and submit them to the master."""
        if (state.nodes, state.full_disks) != (self._nodes, self._full_disks):
            self._attempts.clear()
            self._nodes, self._full_disks = state.nodes, state.full_disks
        for key in [key for key in self._attempts if _is_relocation_finished(state, *key)]:
            del self._attempts[key]
        started = trio.current_time()
        moves = await self._workers.compute(next_moves, state, self._has_exhausted_retries, self._loads)
        self._search_s = trio.current_time() - started
        if not moves:
            return
        for move in moves:
            self._attempts[move.table_uuid, move.shard, move.node_id] += 1
            table, node = state.tables[move.table_uuid], state.nodes[move.node_id]
            logger.info("relocating shard [%s][%d] to node %s", table.definition.name, move.shard, node.name)
        await self._cluster.submit(MoveCopies(tuple(moves)))

    def _has_exhausted_retries(self, move: CopyMove) -> bool:
        return self._attempts[move.table_uuid, move.shard, move.node_id] >= limits.ALLOCATION_RETRIES_MAX


def _is_relocation_finished(state: ClusterState, table_uuid: str, shard: int, node_id: str) -> bool:
    """Return True if the shard has a started copy on the node, or its table was dropped."""
    table = state.tables.get(table_uuid)
    return table is None or any(
        copy.node_id == node_id and copy.state == "started" for copy in table.routing[shard].copies
    )
