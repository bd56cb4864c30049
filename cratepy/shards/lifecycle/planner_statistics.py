"""Gives the planner column statistics, from this node's shards or else from a node that has rows of the table.

Nothing is sent until a statement is planned that needs a column's statistics. The handler node then asks one node,
waits briefly, and plans the statement again. It keeps the answer, and renews it in the background when a later
statement finds it old. The other node answers from its open shards, and leaves the idle ones alone.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.plan.statistics import ColumnStatistics
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources.caches import Cache, CacheName
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.column_statistics import estimate_column_statistics, has_rows

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.runtime.clock import Clock
    from cratepy.shards.lifecycle.row_counts import RowCounts
    from cratepy.shards.lifecycle.workers import Workers
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

#: Columns whose statistics a node requests from other nodes at once.
REMOTE_STATISTICS_COLUMNS_MAX: Final = 256
#: Columns whose statistics from other nodes a node keeps.
REMOTE_STATISTICS_KEPT_MAX: Final = 16_384
#: How long a statement waits for statistics from another node before it runs without them.
REMOTE_STATISTICS_WAIT_S: Final = 0.25
#: Statistics from another node are requested again when a plan uses them after this time.
REMOTE_STATISTICS_AGE_S: Final = 60.0
#: The pause before statistics are requested again in the background.
REMOTE_STATISTICS_DELAY_S: Final = 1.0

COLUMN_STATISTICS: Final = "rows/column_statistics"

#: A table's uuid, and the name under which one of its columns is stored.
_ColumnKey = tuple[str, str]


class StatisticsRequest(msgspec.Struct, frozen=True):
    """Asks for the statistics of columns, each given as a table uuid and the name under which it is stored."""

    columns: list[_ColumnKey]


class StatisticsReply(msgspec.Struct, frozen=True):
    """The statistics of each requested column, or None if no open shard has values of it."""

    statistics: list[ColumnStatistics | None]


class PlannerStatistics:
    """One node's source of column statistics. Any thread may call :meth:`look_up`; the rest runs on the event loop."""

    def __init__(
        self, *, cluster: ClusterService, store: ShardStore, row_counts: RowCounts, workers: Workers, clock: Clock
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._row_counts = row_counts
        self._workers = workers
        self._clock = clock
        #: The last answer for each column and the time of the last request.
        self._fetched: Cache[_ColumnKey, tuple[ColumnStatistics | None, float]] = Cache(
            CacheName.REMOTE_STATISTICS, REMOTE_STATISTICS_KEPT_MAX, is_by_table=True
        )
        #: The columns that a plan needed and that were never requested.
        self._missing: set[_ColumnKey] = set()
        #: The columns to request again in the background.
        self._outdated: set[_ColumnKey] = set()
        self._has_outdated = trio.Event()

    def look_up(self, table_uuid: str, source: str) -> ColumnStatistics | None:
        """Return the statistics of the column that is stored as ``source``, or None if this node has none yet."""
        table_rows, shards = self._row_counts.estimate_total(table_uuid), self._list_shards(table_uuid)
        if not table_rows or any(map(has_rows, shards)):
            return estimate_column_statistics(shards, source, table_rows)
        key = table_uuid, source
        if (fetched := self._fetched.get(key)) is None:
            _add_within_limit(self._missing, [key])
            return None
        if self._clock.monotonic() - fetched[1] > REMOTE_STATISTICS_AGE_S:
            _add_within_limit(self._outdated, [key])
        return fetched[0]

    async def fetch_missing(self) -> bool:
        """Request the statistics that plans have lacked since the last call, and return True if any have arrived."""
        has_arrived = False
        if self._missing:
            columns, self._missing = self._missing.copy(), set()
            has_arrived = await self._fetch(columns, REMOTE_STATISTICS_WAIT_S)
            # A slow node gets more time, and idle shards will have been opened by the statement itself.
            _add_within_limit(self._outdated, [key for key in columns if self._get_fetched(key) is None])
        if self._outdated:
            self._has_outdated.set()
        return has_arrived

    async def run(self) -> None:
        """Answer the requests of other nodes and renew outdated statistics, until cancelled."""
        self._cluster.transport.register(COLUMN_STATISTICS, StatisticsRequest, self._on_request)
        await self._cluster.tasks.repeat(Task.COLUMN_STATISTICS, self._renew_outdated)

    async def _renew_outdated(self) -> Pause:
        if self._has_outdated.is_set():
            await trio.sleep(REMOTE_STATISTICS_DELAY_S)
            columns, self._outdated, self._has_outdated = self._outdated.copy(), set(), trio.Event()
            await self._fetch(columns, limits.REQUEST_TIMEOUT_S)
        return Pause(until=self._has_outdated.wait)

    async def _fetch(self, columns: Collection[_ColumnKey], timeout_s: float) -> bool:
        """Request the columns' statistics from one node for each table, concurrently.

        If a column has statistics for the first time, invalidate the cached plans of its table and return True.
        """
        unknown = [key for key in columns if self._get_fetched(key) is None]
        holders = {uuid: self._choose_node(uuid) for uuid in {uuid for uuid, _ in columns}}
        by_node: dict[str, list[_ColumnKey]] = {}
        for key in sorted(columns):
            self._remember(key, None)
            if (node_id := holders[key[0]]) is not None:
                by_node.setdefault(node_id, []).append(key)
        async with trio.open_nursery() as nursery:
            for node_id, keys in by_node.items():
                nursery.start_soon(self._request, node_id, keys, timeout_s)
        arrived = {key[0] for key in unknown if self._get_fetched(key) is not None}
        for table_uuid in sorted(arrived):
            self._row_counts.invalidate_plans(table_uuid)
        return bool(arrived)

    def _choose_node(self, table_uuid: str) -> str | None:
        """Return the id of the node with the most rows of the table that can send statistics, or None."""
        transport = self._cluster.transport
        holders = self._row_counts.list_holders(table_uuid)
        return next((node for node in holders if transport.message_version(node) >= Capability.COLUMN_STATISTICS), None)

    async def _request(self, node_id: str, columns: list[_ColumnKey], timeout_s: float) -> None:
        """Ask one node for the statistics of columns, and keep its answers. A failure leaves the earlier ones."""
        try:
            reply = await self._cluster.transport.request(
                node_id, COLUMN_STATISTICS, StatisticsRequest(columns), reply_type=StatisticsReply, timeout_s=timeout_s
            )
        except Condition, CrateError:
            return
        for key, statistics in zip(columns, reply.statistics, strict=True):
            self._remember(key, statistics)

    def _get_fetched(self, key: _ColumnKey) -> ColumnStatistics | None:
        return None if (fetched := self._fetched.peek(key)) is None else fetched[0]

    def _remember(self, key: _ColumnKey, statistics: ColumnStatistics | None) -> None:
        """Record that a column was requested now. Its earlier statistics stay unless new ones are given."""
        self._fetched.put(key, (statistics or self._get_fetched(key), self._clock.monotonic()))

    async def _on_request(self, source: str, request: StatisticsRequest) -> StatisticsReply:
        return StatisticsReply(await self._workers.compute_each(self._estimate_from_open_shards, request.columns))

    def _estimate_from_open_shards(self, key: _ColumnKey) -> ColumnStatistics | None:
        """Estimate a column's statistics for another node, without waking an idle shard."""
        table_uuid, source = key
        table_rows = self._row_counts.estimate_total(table_uuid)
        return estimate_column_statistics(self._list_shards(table_uuid), source, table_rows, may_wake=False)

    def _list_shards(self, table_uuid: str) -> list[Shard]:
        """Return this node's copies of a table, or of all its partitions."""
        state = self._cluster.state
        entries = sorted(tables_with_shards(state, table_uuid)) if table_uuid in state.tables else ()
        return [shard for uuid in entries for shard in self._store.shards_of(uuid)]


def _add_within_limit(wanted: set[_ColumnKey], columns: list[_ColumnKey]) -> None:
    """Add as many columns to a set of wanted ones as one request may have."""
    wanted.update(columns[: max(0, REMOTE_STATISTICS_COLUMNS_MAX - len(wanted))])
