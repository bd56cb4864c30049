"""How many rows tables have, as far as this node has heard: what the planner's choice of broadcast or partition rests on.

In: the row counts of the open shards of every node, and its load. Out: a mapping (table uuid → rows), the nodes that are much busier than
the others (:mod:`cratepy.execution.upkeep.busy_nodes`), and ``version``, which grows when a count has left its order of magnitude or other nodes
are busy, so that plans made before may be made again. Nodes tell each other: once
a second each sends the tables whose count has changed markedly, and everything to a node it has just connected to. A
count is a guess that decides where rows travel, never what is answered; it may be seconds old, or missing.

A node reports (rows, shards) of the copies it holds; the total is scaled to all shards of the table, so that replicas count
once and a node that has not reported yet is taken to be like the others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio

from cratepy.execution.upkeep.busy_nodes import BusyNodes, LoadMeter
from cratepy.execution.upkeep.column_statistics import column_statistics
from cratepy.model.partitions import tables_with_shards
from cratepy.model.statistics import ColumnStatistics

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

COUNTS: Final = "rows/counts"
_INTERVAL_S: Final = 1.0
#: A count is told again when it has changed by more than this share of itself …
_TOLD_CHANGE: Final = 0.1
#: … and plans are made again when it is that many times more or less than the one they were made with.
_MAGNITUDE: Final = 4
#: Differences among so few rows change no plan.
_FEW_ROWS: Final = 1_000

#: table uuid → (rows, shards they are in)
Counts = dict[str, tuple[int, int]]


class TellCounts(msgspec.Struct, frozen=True):
    """The sender's copies. ``is_whole`` replaces all it said before; shards = 0: it holds none of the table any more."""

    counts: Counts
    is_whole: bool
    #: How busy the sender is, in percent; None: as it said before. Earlier versions do not say it.
    load: int | None = None


class _Looked(Mapping[str, int]):
    """Totals computed when they are looked up: a statement asks for few of many tables."""

    def __init__(self, total: Callable[[str], int | None], told: Mapping[str, Counts]) -> None:
        self._total = total
        self._told = told

    def __getitem__(self, table_uuid: str) -> int:
        rows = self._total(table_uuid)
        if rows is None:
            raise KeyError(table_uuid)
        return rows

    def __iter__(self) -> Iterator[str]:
        return iter({uuid for counts in list(self._told.values()) for uuid in counts})

    def __len__(self) -> int:
        return sum(1 for _ in self)


class RowCounts:
    """The counts of one node. Read by any thread (statements are compiled on several), changed on the event loop only."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._store = store
        self._told: dict[str, Counts] = {}
        self._sent: Counts = {}
        self._unheard: set[str] = set()
        #: What plans were made with; None: the count was not known.
        self._planned: dict[str, int | None] = {}
        #: Totals of partitioned tables, summed anew after each count.
        self._partitioned: dict[str, int | None] = {}
        self._busy = BusyNodes(cluster.node_id)
        #: Grows whenever a count differs from what plans were made with by an order of magnitude, or other nodes are busy.
        self.version = 0
        #: Rows by table uuid; what is looked up here is watched for changes of ``version``.
        self.rows: Mapping[str, int] = _Looked(self._looked_up, self._told)

    @property
    def busy_nodes(self) -> frozenset[str]:
        """Nodes that are much busier than the others."""
        return self._busy.nodes

    def statistics(self, table_uuid: str, source: str) -> ColumnStatistics | None:
        state = self._cluster.state
        parts = set(tables_with_shards(state, table_uuid)) if table_uuid in state.tables else ()
        return column_statistics(
            [shard for shard in self._store.shards() if shard.table_uuid in parts], source, self._total(table_uuid)
        )

    def _looked_up(self, table_uuid: str) -> int | None:
        rows = self._total(table_uuid)
        self._planned.setdefault(table_uuid, rows)
        return rows

    def _total(self, table_uuid: str) -> int | None:
        table = self._cluster.state.tables.get(table_uuid)
        if table is None or not table.definition.partitioned_by:
            return self._total_of_entry(table_uuid)
        if table_uuid not in self._partitioned:
            rows = [self._total_of_entry(uuid) for uuid in tables_with_shards(self._cluster.state, table_uuid)]
            known = [count for count in rows if count is not None]
            # Partitions that nobody has told of yet are taken to be like the others.
            self._partitioned[table_uuid] = sum(known) * len(rows) // len(known) if known else None if rows else 0
        return self._partitioned[table_uuid]

    def _total_of_entry(self, table_uuid: str) -> int | None:
        table = self._cluster.state.tables.get(table_uuid)
        parts = [counts[table_uuid] for counts in list(self._told.values()) if table_uuid in counts]
        shards = sum(part[1] for part in parts)
        if table is None or not shards:
            return None
        return sum(part[0] for part in parts) * len(table.routing) // shards

    # --- talking -----------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Listen to the other nodes."""
        transport = self._cluster.transport
        transport.register(COUNTS, TellCounts, self._on_counts)
        transport.on_connect(self._unheard.add)
        transport.on_disconnect(self._forget)

    async def run(self) -> None:
        """Count and tell, until cancelled."""
        self.start()
        meter = LoadMeter()
        self.count()
        while True:
            await trio.sleep(_INTERVAL_S)
            self.count(busy_share=meter.share(_INTERVAL_S))

    def count(self, *, busy_share: float = 0.0) -> None:
        """Count once, and tell. ``busy_share``: of the time since the last call."""
        self._tell(self._busy.own_load if self._busy.note_own(busy_share) else None)
        self._partitioned.clear()
        self._notice_changes()
        if self._busy.decide():
            self.version += 1

    def _forget(self, node_id: str) -> None:
        self._told.pop(node_id, None)
        self._busy.forget(node_id)

    def _tell(self, load: int | None) -> None:
        """``load``: how busy this node is, if that is news."""
        counted = self._counted()
        self._told[self._cluster.node_id] = counted
        changed = {uuid: now for uuid, now in counted.items() if _is_news(self._sent.get(uuid), now)}
        changed |= {uuid: (0, 0) for uuid in self._sent if uuid not in counted}
        self._sent = {uuid: changed.get(uuid, self._sent.get(uuid, now)) for uuid, now in counted.items()}
        transport = self._cluster.transport
        for node_id in transport.peers:
            if node_id in self._unheard:
                if transport.notify(node_id, COUNTS, TellCounts(self._sent, is_whole=True, load=self._busy.own_load)):
                    self._unheard.discard(node_id)
            elif (changed or load is not None) and not transport.notify(
                node_id, COUNTS, TellCounts(changed, is_whole=False, load=load)
            ):
                self._unheard.add(node_id)

    def _counted(self) -> Counts:
        counts: Counts = {}
        for shard in self._store.shards():
            if shard.failure is None and not shard.is_closed:
                rows, shards = counts.get(shard.table_uuid, (0, 0))
                counts[shard.table_uuid] = (rows + shard.row_count(), shards + 1)
        return counts

    def _on_counts(self, source: str, request: TellCounts) -> Any:
        known = {} if request.is_whole else self._told.get(source, {})
        told = {**known, **request.counts}
        self._told[source] = {uuid: count for uuid, count in told.items() if count[1]}
        if request.load is not None:
            self._busy.hear(source, request.load)

    def _notice_changes(self) -> None:
        for uuid, planned in self._planned.copy().items():
            now = self._total(uuid)
            if now is not None and _is_other_size(planned, now):
                self._planned.clear()
                self.version += 1
                return
            if uuid not in self._cluster.state.tables:
                del self._planned[uuid]


def _is_news(sent: tuple[int, int] | None, now: tuple[int, int]) -> bool:
    return sent is None or sent[1] != now[1] or abs(sent[0] - now[0]) > _TOLD_CHANGE * sent[0]


def _is_other_size(planned: int | None, now: int) -> bool:
    return planned is None or max(now, planned) > max(_FEW_ROWS, _MAGNITUDE * min(now, planned))
