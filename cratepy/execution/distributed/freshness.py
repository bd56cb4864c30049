"""Refreshes the tables that set their own ``refresh_interval`` for a statement that has to see their latest writes.

Such a table *may lag*: its scans see its last refresh. All other tables need nothing from this module, because each
query brings the copies that it reads up to date (:mod:`cratepy.shards.reading.searchable_copies`).

A read by primary key always sees the newest row. So ``WHERE id = 1`` needs no refresh, unless the query has to fall
back to a scan. A plan has up to two forms: ``by_key`` fetches rows by key and then runs its ``rest``, and the
``phases`` scan instead. ``tables_to_refresh`` names the tables that must be current for such a scan. ``note_path``
records the choice for EXPLAIN ANALYZE.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Set
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from cratepy.errors import CrateError, OutcomeUnknown, ShardUnavailable
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.model.plan.plans import KeyedQuery, QueryPlan, RefreshPlan, StatementContext
from cratepy.model.settings.access_paths import TAKEN, AccessPath, note_path
from cratepy.model.settings.table_values import may_lag
from cratepy.plan_analysis.shard_pruning import prune_phases

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

_NEEDS_SCAN: Final = "there are too many keys, or their primaries cannot be read"


class Freshness:
    """Refreshes tables on behalf of statements, and chooses between a query's reads by key and its scans."""

    def __init__(self, *, cluster: ClusterService, refresh: Callable[[RefreshPlan], Awaitable[object]]) -> None:
        self._cluster = cluster
        self._refresh = refresh
        self._findings = TableFindings(_list_if_lagging)
        self._state: ClusterState | None = None
        self._lagging: Set[str] = frozenset()

    @property
    def lagging_tables(self) -> Set[str]:
        """The uuids of the tables and partitions that may lag, and of the tables that have such a partition."""
        if (state := self._cluster.state) is not self._state:
            self._state = state
            self._lagging = {uuid for found in self._findings.update(state.tables).values() for uuid in found}
        return self._lagging

    async def refresh(self, tables: Collection[str]) -> None:
        """Refresh those of some tables and partitions that may lag, and wait for that. Raises CrateError."""
        lagging = tuple(
            sorted(uuid for uuid in tables if self._cluster.state.current_uuid(uuid) in self.lagging_tables)
        )
        if not lagging or self._cluster.allows_stale_reads:
            return
        await self._cluster.require_master()
        failure: BaseException | None = None
        try:
            await self._refresh(RefreshPlan(tables=lagging, is_implicit=True))
        except* CrateError as errors:  # Shards refresh concurrently, so their errors come as groups.
            failure = errors
        while isinstance(failure, BaseExceptionGroup):
            failure = failure.exceptions[0]
        if isinstance(failure, CrateError):
            message = f"The statement would miss the latest writes, which cannot be made visible: {failure.message}"
            raise ShardUnavailable(message) if isinstance(failure, OutcomeUnknown) else failure.with_message(message)

    async def refresh_after_write(self, table_uuid: str) -> None:
        """Refresh a table that may lag. A failure is no error, because the client would repeat its write."""
        with suppress(CrateError):
            await self.refresh((table_uuid,))

    async def prepare_query(
        self,
        plan: QueryPlan,
        context: StatementContext,
        fetch_inputs: Callable[[KeyedQuery, StatementContext], Awaitable[object | None]],
    ) -> QueryPlan:
        """Fetch the rows that a query reads by key, refresh what it scans for keys, and return the plan to run then."""
        if plan.by_key is not None:
            is_fetched = not self._cluster.is_cut_off and await fetch_inputs(plan.by_key, context) is not None
            note_path(AccessPath.KEY_READS, context, TAKEN if is_fetched else _NEEDS_SCAN)
            plan = plan.by_key.rest if is_fetched else plan
        await self.refresh(self._list_stale_tables(plan, context))
        return plan

    def _list_stale_tables(self, plan: QueryPlan, context: StatementContext) -> set[str]:
        """Return the tables and partitions of ``tables_to_refresh`` that this execution of the plan scans."""
        # A transaction has refreshed its tables already, when it fixed the snapshots that it reads.
        if not plan.tables_to_refresh or context.transaction_id or not self.lagging_tables:
            return set()
        # `uncut_phases` may run in place of the phases, and then scan more, so they decide if there are any.
        phases = plan.uncut_phases or plan.phases
        # Leave out the partitions that the parameters exclude. Phases that read rollups still have placeholders, and
        # are taken whole.
        phases = phases if plan.rollups else prune_phases(phases, self._cluster.state, context)
        sources = (source for phase in phases for source in phase.shards)
        return {source.table_uuid for source in sources if source.scanned_uuid in plan.tables_to_refresh}


def _list_if_lagging(table: TableState) -> tuple[str, ...]:
    """Return the uuid of a table that may lag, or those of such a partition and its table."""
    definition = table.definition
    if not may_lag(definition.settings):
        return ()
    return (definition.uuid,) if definition.partition is None else (definition.uuid, definition.partition.table_uuid)
