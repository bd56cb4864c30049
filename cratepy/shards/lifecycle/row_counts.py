"""Shares approximate row counts and loads between nodes. The planner uses the counts to choose between broadcast and
partitioned joins.

Once a second, each node sends the counts that have changed significantly. A newly connected node receives all of them.
A node reports (rows, shards) for the copies it holds, and the total is scaled to all shards of the table. So replicas
are not counted twice, and a node that has not reported yet is assumed to be like the others.

``version`` increases when a count changes by an order of magnitude or the set of busy nodes
(:mod:`cratepy.shards.lifecycle.busy_nodes`) changes, so that the cached plans that this concerns are compiled again. A
count may be seconds old or missing. It only affects where rows are sent, never the result of a query.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import ShardFailed, StaleRouting
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.busy_nodes import BusyNodes, LoadMeter

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

COUNTS: Final = "rows/counts"
_INTERVAL_S: Final = 1.0
#: A count is sent again when it has changed by more than this fraction.
_PUBLISH_MIN_CHANGE: Final = 0.1
#: Plans are invalidated when a count differs by this factor from the one they were made with.
_REPLAN_FACTOR: Final = 4
#: Differences below this many rows do not change a plan.
_FEW_ROWS: Final = 1_000

#: Table uuid → (rows, number of shard copies that hold them).
Counts = dict[str, tuple[int, int]]


class RowCountReport(msgspec.Struct, frozen=True):
    """The row counts of the sender's copies.

    If ``is_whole`` is set they replace all earlier ones. A count with 0 shards means that the sender no longer holds
    the table.
    """

    counts: Counts
    is_whole: bool
    #: The sender's load in percent, or None if it is unchanged. Earlier versions do not send it.
    load: int | None = None


class _LazyTotals(Mapping[str, int]):
    """A mapping from table uuid to row count that computes each total on lookup, because a statement needs few of the
    tables.
    """

    def __init__(self, total: Callable[[str], int | None], reported: Mapping[str, Counts]) -> None:
        self._total = total
        self._reported = reported

    def __getitem__(self, table_uuid: str) -> int:
        rows = self._total(table_uuid)
        if rows is None:
            raise KeyError(table_uuid)
        return rows

    def __iter__(self) -> Iterator[str]:
        return iter({uuid for counts in list(self._reported.values()) for uuid in list(counts)})

    def __len__(self) -> int:
        return sum(1 for _ in self)


class RowCounts:
    """One node's view of the cluster's row counts.

    Any thread may read it (statements compile on several); only the event loop changes it.
    """

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._store = store
        self._reported: dict[str, Counts] = {}
        self._sent: Counts = {}
        self._needs_full_report: set[str] = set()
        #: The counts that cached plans were made with. None means that the count was unknown.
        self._planned: dict[str, int | None] = {}
        #: The tables of the cluster state when the counts were last compared with the plans, or None if a count has
        #: changed significantly since.
        self._compared_tables: object = None
        #: The cached totals of partitioned tables. Each such comparison starts a new dictionary, because another
        #: thread may be about to read an entry of the old one.
        self._partitioned: dict[str, int | None] = {}
        self._busy = BusyNodes(cluster.node_id)
        #: Increases when a count differs by an order of magnitude from what plans assumed, or the set of busy nodes
        #: changes.
        self.version = 0
        #: By table uuid, the last ``version`` that has outdated the plans of that table.
        self.table_versions: dict[str, int] = {}
        #: Row counts by table uuid. Only the tables that were looked up here can cause a change of ``version``.
        self.rows: Mapping[str, int] = _LazyTotals(self._look_up_for_plan, self._reported)

    @property
    def busy_nodes(self) -> frozenset[str]:
        """The nodes that are much busier than the others."""
        return self._busy.nodes

    def invalidate_plans(self, table_uuid: str) -> None:
        """Increase ``version``, so that the cached plans of a table are compiled again."""
        self.version += 1
        self.table_versions[table_uuid] = self.version

    def list_holders(self, table_uuid: str) -> list[str]:
        """Return the ids of the other nodes that have reported rows of a table, with the most rows first.

        Only the newest partitions count, which are the least likely to be idle.
        """
        entries = list(tables_with_shards(self._cluster.state, table_uuid))[-limits.STATISTICS_SAMPLE :]
        rows = {
            node_id: sum(counts[uuid][0] for uuid in entries if uuid in counts)
            for node_id, counts in self._reported.items()
            if node_id != self._cluster.node_id
        }
        return sorted(filter(rows.get, rows), key=lambda node_id: (-rows[node_id], node_id))

    def _look_up_for_plan(self, table_uuid: str) -> int | None:
        """Return a table's estimated row count, or None if none has been reported.

        The first answer since its plans were last invalidated is remembered as the count that plans are based on.
        """
        rows = self.estimate_total(table_uuid)
        self._planned.setdefault(table_uuid, rows)
        return rows

    def estimate_total(self, table_uuid: str) -> int | None:
        """Estimate a table's rows over all of its partitions, or return None if none has been reported."""
        state = self._cluster.state
        table = state.tables.get(table_uuid)
        if table is None or not table.definition.partitioned_by:
            return self._estimate_entry_total(table_uuid)
        totals = self._partitioned
        if table_uuid not in totals:
            rows = [self._estimate_entry_total(uuid) for uuid in tables_with_shards(state, table_uuid)]
            known = [count for count in rows if count is not None]
            # Partitions that no node has reported yet are assumed to be like the others.
            totals[table_uuid] = sum(known) * len(rows) // len(known) if known else None if rows else 0
        return totals[table_uuid]

    def _estimate_entry_total(self, table_uuid: str) -> int | None:
        """Estimate the rows of an unpartitioned table or a partition by scaling the reported counts to all shards.

        Return None if it does not exist or none of its shards has been reported.
        """
        table = self._cluster.state.tables.get(table_uuid)
        parts = [part for counts in list(self._reported.values()) if (part := counts.get(table_uuid))]
        shards = sum(part[1] for part in parts)
        if table is None or not shards:
            return None
        return sum(part[0] for part in parts) * len(table.routing) // shards

    # --- exchange with other nodes ---

    def start(self) -> None:
        """Register the handlers for other nodes' counts and for connection changes."""
        transport = self._cluster.transport
        transport.register(COUNTS, RowCountReport, self._on_counts)
        transport.on_connect(self._needs_full_report.add)
        transport.on_disconnect(self._forget)

    async def run(self) -> None:
        """Count the local rows and publish the changes once a second, until cancelled."""
        self.start()
        meter = LoadMeter()
        is_first = True

        async def run_round() -> Pause:
            nonlocal is_first
            self.run_round(busy_share=0.0 if is_first else meter.measure(_INTERVAL_S))
            is_first = False
            return Pause(_INTERVAL_S)

        await self._cluster.tasks.repeat(Task.ROW_COUNTS, run_round)

    def run_round(self, *, busy_share: float = 0.0) -> None:
        """Count the local rows, publish the changes, and increase ``version`` if cached plans are outdated.

        They are outdated if a row count has changed greatly or the set of busy nodes has changed. ``busy_share`` is the
        fraction of the time since the last call in which this node was busy.
        """
        self._publish(self._busy.own_load if self._busy.record_own_load(busy_share) else None)
        if self._compared_tables is not self._cluster.state.tables:
            self._compared_tables = self._cluster.state.tables
            self._partitioned = {}
            for uuid in [uuid for uuid in self.table_versions if uuid not in self._cluster.state.tables]:
                del self.table_versions[uuid]
        self._invalidate_stale_plans()
        if self._busy.recompute():
            self.version += 1

    def _forget(self, node_id: str) -> None:
        """Drop the row counts and the load that a node has reported."""
        self._reported.pop(node_id, None)
        self._compared_tables = None
        self._busy.forget(node_id)

    def _publish(self, load: int | None) -> None:
        """Count the local rows, send the significantly changed counts to each peer, and all counts to new peers.

        ``load`` is the percentage of time in which this node is busy if that has changed, and otherwise None.
        """
        counted = {uuid: self._count_local_rows(uuid) for uuid in sorted(self._store.take_changed_tables())}
        changed = {uuid: now for uuid, now in counted.items() if _has_changed_significantly(self._sent.get(uuid), now)}
        _update_counts(self._reported.setdefault(self._cluster.node_id, {}), counted)
        _update_counts(self._sent, changed)
        if changed:
            self._compared_tables = None
        transport = self._cluster.transport
        for node_id in transport.connected_peers:
            if node_id in self._needs_full_report:
                if transport.notify(
                    node_id, COUNTS, RowCountReport(self._sent, is_whole=True, load=self._busy.own_load)
                ):
                    self._needs_full_report.discard(node_id)
            elif (changed or load is not None) and not transport.notify(
                node_id, COUNTS, RowCountReport(changed, is_whole=False, load=load)
            ):
                self._needs_full_report.add(node_id)

    def _count_local_rows(self, table_uuid: str) -> tuple[int, int]:
        """Return the number of rows and of healthy shard copies that this node has of a table."""
        counts = []
        for shard in self._store.shards_of(table_uuid):
            with contextlib.suppress(ShardFailed, StaleRouting):  # A worker thread can close a copy at any moment.
                counts.append(shard.row_count())
        return sum(counts), len(counts)

    def _on_counts(self, source: str, request: RowCountReport) -> Any:
        """Record the row counts and load (percentage of busy time) that the node with the id ``source`` reports."""
        known = {} if request.is_whole else self._reported.get(source, {})
        _update_counts(known, request.counts)
        self._reported[source] = known
        if request.counts or request.is_whole:
            self._compared_tables = None
        if request.load is not None:
            self._busy.record_load(source, request.load)

    def _invalidate_stale_plans(self) -> None:
        """Increase ``version`` if a count that plans are based on has changed by an order of magnitude."""
        for uuid, planned in self._planned.copy().items():
            now = self.estimate_total(uuid)
            if now is not None and _needs_replanning(planned, now):
                del self._planned[uuid]
                self.invalidate_plans(uuid)
            elif uuid not in self._cluster.state.tables:
                del self._planned[uuid]


def _update_counts(counts: Counts, changes: Counts) -> None:
    """Apply changed counts in place. A count with 0 shards removes its table."""
    for uuid, count in changes.items():
        if count[1]:
            counts[uuid] = count
        else:
            counts.pop(uuid, None)


def _has_changed_significantly(sent: tuple[int, int] | None, now: tuple[int, int]) -> bool:
    """Return True if the (rows, shard copies) pair was never sent or has changed enough to send again."""
    if sent is None:
        return now[1] > 0
    return sent[1] != now[1] or abs(sent[0] - now[0]) > _PUBLISH_MIN_CHANGE * sent[0]


def _needs_replanning(planned: int | None, now: int) -> bool:
    """Return True if there was no row count at planning time, or it has changed by a large factor."""
    return planned is None or max(now, planned) > max(_FEW_ROWS, _REPLAN_FACTOR * min(now, planned))
