"""Asks the nodes for the load of their shards, and submits what :mod:`cratepy.cluster.growth` makes of it."""

from __future__ import annotations

import contextlib
import logging
import math
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.growth.future_records import FutureRecords
from cratepy.cluster.growth.loads import LoadHistory, ShardCounters
from cratepy.cluster.growth.planner import GrowthPlanner, Round, is_growing
from cratepy.cluster.growth.sizing import read_rate_per_shard
from cratepy.cluster.service import until_state
from cratepy.errors import Condition, CrateError
from cratepy.model.cluster.commands import AdjustShards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.watermarks import list_free_bytes
from cratepy.model.settings.cluster_settings import AUTO_SHARDS_INTERVAL
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.replication.balancer import Balancer

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

LOADS: Final = "shard/loads"
#: The default of the setting ``cluster.auto_shards.interval``, and the shortest one that is obeyed.
GROWTH_INTERVAL_MS: Final = 10_000
GROWTH_INTERVAL_MIN_MS: Final = 50


class ReadLoads(msgspec.Struct, frozen=True):
    """The master's request for a :class:`NodeLoads`."""


class NodeLoads(msgspec.Struct, frozen=True):
    """The counters of a node's primaries that are not idle, and the free bytes of its disk below all watermarks."""

    shards: list[ShardCounters]
    spare_bytes: int
    #: What :meth:`FutureRecords.list_latest` returns.
    future_records_s: dict[str, int] = {}


class GrowthService:
    """Reports this node's load and, while it is the master, gives tables the shards that their load needs."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        clock: Clock,
        balancer: Balancer,
        future_records: FutureRecords,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._clock = clock
        self._balancer = balancer
        self._future_records = future_records
        self._term = 0
        self._history = LoadHistory()
        self._planner = GrowthPlanner(clock.new_id)

    async def run(self) -> None:
        """Serve the master's requests, and run the rounds while this node is the master, until cancelled."""
        self._cluster.transport.register(LOADS, ReadLoads, self._on_read)
        await self._cluster.tasks.repeat(Task.SHARD_GROWTH, self._run_round)

    async def _run_round(self) -> Pause:
        state = self._cluster.state
        interval_s = _read_interval_s(state)
        is_enabled = interval_s < math.inf and state.all_nodes_have(Capability.AUTO_SHARDS)
        is_needed = is_enabled and any(is_growing(table.definition) for table in state.tables.values())
        if not is_needed or self._term != state.coordination.term:
            self._term = state.coordination.term
            self._history = LoadHistory()
            self._planner = GrowthPlanner(self._clock.new_id)
            self._balancer.set_loads({})
        if is_needed and (replies := await self._ask_nodes(state)):
            await self._adjust(replies)
        return until_state(self._cluster, lambda new: _read_interval_s(new) != interval_s, interval_s)

    async def _ask_nodes(self, state: ClusterState) -> dict[str, NodeLoads] | None:
        """Return the reply of each node, or None if one is missing. That node would look as if it had no work."""
        replies: dict[str, NodeLoads] = {}

        async def ask(node_id: str) -> None:
            if node_id == self._cluster.node_id:
                replies[node_id] = await self._on_read(node_id, ReadLoads())
                return
            with contextlib.suppress(Condition, CrateError):
                replies[node_id] = await self._cluster.transport.request(
                    node_id, LOADS, ReadLoads(), reply_type=NodeLoads, timeout_s=limits.REQUEST_TIMEOUT_S
                )

        async with trio.open_nursery() as nursery:
            for node_id in state.nodes:
                nursery.start_soon(ask, node_id)
        return replies if len(replies) == len(state.nodes) else None

    async def _adjust(self, replies: dict[str, NodeLoads]) -> None:
        """Submit the commands that the loads call for, and tell the balancer which shards are busy."""
        state = self._cluster.state
        now_s = self._clock.monotonic()
        reports = [report for reply in replies.values() for report in reply.shards]
        loads = await self._workers.compute(self._history.add_round, reports, now_s)
        data_nodes = {node.id for node in state.nodes.values() if node.is_data}
        spare_bytes = {node_id: reply.spare_bytes for node_id, reply in replies.items() if node_id in data_nodes}
        now = Round(
            state=state,
            loads=loads,
            spare_bytes=spare_bytes,
            now_s=now_s,
            wall_ms=self._clock.wall_ms(),
            future_records_s=[reply.future_records_s for reply in replies.values()],
        )
        for command in await self._workers.compute(self._planner.plan, now):
            if isinstance(command, AdjustShards) and command.resize and (choice := command.growth.choice):
                name = state.tables[command.table_uuid].definition.name
                logger.info("%s grows to %d shards for %s", name, choice.shards, choice.reason)
            await self._cluster.submit(command)
        full_rate = read_rate_per_shard(state)
        self._balancer.set_loads({shard: load.rows_per_s / full_rate for shard, load in loads.items()})

    async def _on_read(self, _source: str, _request: ReadLoads) -> NodeLoads:
        loads = await self._workers.run_file_io(self._measure, self._cluster.state)
        future_records_s = self._future_records.list_latest(self._clock.wall_ms() // 1000)
        return msgspec.structs.replace(loads, future_records_s=future_records_s)

    def _measure(self, state: ClusterState) -> NodeLoads:
        reports = []
        for copy in self._store.active_shards():
            if copy.is_primary and not copy.definition.is_hidden:
                stats = copy.stats()
                head = copy.head
                series = 0 if head is None else head.series_count
                size_bytes = stats.size_bytes - stats.translog_bytes
                reports.append(ShardCounters(copy.table_uuid, copy.shard, stats.max_seq_no + 1, series, size_bytes))
        free, total = self._store.cold.cache.files.space(self._store.path)
        return NodeLoads(reports, free - max(list_free_bytes(state, total).values(), default=0))


def _read_interval_s(state: ClusterState) -> float:
    """Return the time between two rounds, which is infinite if they are turned off."""
    setting = state.setting(AUTO_SHARDS_INTERVAL)
    interval_ms = GROWTH_INTERVAL_MS if setting is None else float(setting)
    return max(interval_ms, GROWTH_INTERVAL_MIN_MS) / 1000 if interval_ms > 0 else math.inf
