"""Warns a client if the state of the cluster may make the result of its query wrong.

There are three such doubts: a node without a master that is set to answer all the same, a primary that may be an old
copy, and a moving primary. In a healthy cluster, no plan is examined.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from cratepy.cluster.allocation.shard_copies import UNCOMPARED
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import Plan, QueryPlan
from cratepy.model.plan.relations import SystemScan
from cratepy.model.plan.scanned_tables import list_queries
from cratepy.model.plan.walk import operators

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

CUT_OFF: Final = "This node is cut off from the cluster or its master, so its rows may be out of date. Use another node"
OLD_COPY: Final = (
    "The rows may be out of date, because a shard was opened while all its other in-sync copies were away. "
    "sys.allocations shows which"
)
MOVING_PRIMARY: Final = "A primary is moving to another node, so sys.shards may list it twice or not at all"
_SHARDS: Final = RelationName("sys", "shards")


class DoubtfulReads:
    """Finds the warnings for the reads of this node's statements. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._state: ClusterState | None = None
        #: A primary is *uncompared* if it was opened while the other in-sync copies, which may be newer, were away.
        #: ``TableFindings.update`` returns the uuids of the tables that pass a test, and tests only those that changed.
        self._uncompared = TableFindings(_has_uncompared_primary)
        self._moving = TableFindings(_has_moving_primary)
        self._uncompared_names: set[RelationName] = set()
        self._is_moving = False

    def list_warnings(self, plan: Plan) -> list[str]:
        """Return the warnings for a statement that runs now. They name no table, because a view may hide it."""
        if (state := self._cluster.state) is not self._state:
            self._state = state
            self._uncompared_names = {
                state.tables[uuid].definition.name for uuid in self._uncompared.update(state.tables)
            }
            self._is_moving = bool(self._moving.update(state.tables))
        is_cut_off = self._cluster.allows_stale_reads
        if not (self._uncompared_names or self._is_moving or is_cut_off):
            return []
        return [warning for query in list_queries(plan) for warning in self._check(query, state, is_cut_off=is_cut_off)]

    def _check(self, query: QueryPlan, state: ClusterState, *, is_cut_off: bool) -> Iterator[str]:
        if query.tables and is_cut_off:
            yield CUT_OFF
        tables = filter(None, map(state.tables.get, query.tables))
        if any(table.definition.name in self._uncompared_names for table in tables):
            yield OLD_COPY
        # `derive` calls the function once for each plan, and keeps the result.
        if self._is_moving and derive(query, _reads_primaries):
            yield MOVING_PRIMARY
        for subplan in query.subplans:
            yield from self._check(subplan.plan, state, is_cut_off=is_cut_off)


def _has_uncompared_primary(table: TableState) -> bool:
    return any(copy.reason == UNCOMPARED for shard in table.routing for copy in shard.copies)


def _has_moving_primary(table: TableState) -> bool:
    """Return True from the start of a relocation to its end, because other nodes may be a state ahead or behind."""
    # A relocation adds an extra copy: first the target, which replaces the first copy if it is the primary that moves,
    # and afterwards the source, which is leaving.
    return any(
        copy.state == "leaving" or copy.replaces == shard.copies[0].allocation_id
        for shard in table.routing
        for copy in shard.copies
        if copy.is_extra
    )


def _reads_primaries(query: QueryPlan) -> bool:
    """Return True if a query reads the column ``primary`` of sys.shards, which each node fills from its own state."""
    steps = (step for phase in query.phases for step in operators(phase.relation))
    scans = (step for step in steps if isinstance(step, SystemScan) and step.table == _SHARDS)
    return any(column.source == "primary" for scan in scans for column in scan.columns)
