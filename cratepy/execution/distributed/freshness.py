"""Makes acknowledged writes visible to a statement that has to see them, by reads by key or by a refresh.

If neither is possible, a query goes on with the last refresh and warns, because a lost node must not block reads. A
statement that stores its result fails, because a later refresh would not make up for a row that it has missed.

A scan sees a table as of its last *refresh*, whereas a read by primary key always sees the newest row. So
``WHERE id = 1`` needs no refresh, unless the query has to fall back to a scan.

A plan has up to two forms: ``by_key`` fetches rows by key and then runs its ``rest``, and the ``phases`` scan instead.
``tables_to_refresh`` names the tables that must be refreshed before such a scan. A node is *cut off* if it has lost the
cluster or its master. ``note_path`` records the choice for EXPLAIN ANALYZE.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

from cratepy.errors import NO_MASTER, CrateError, NoMaster, OutcomeUnknown, ShardUnavailable
from cratepy.execution.bound_statement import BoundStatement, bind_statement
from cratepy.execution.jobs import Job
from cratepy.model.plan.plans import KeyedQuery, QueryPlan, RefreshPlan, StatementContext
from cratepy.model.settings.access_paths import TAKEN, AccessPath, note_path
from cratepy.plan_analysis.shard_pruning import prune_phases

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

log = logging.getLogger(__name__)

_NEEDS_SCAN: Final = "there are too many keys, or their primaries cannot be read"


class Freshness:
    """Refreshes tables on behalf of statements, and chooses between a query's reads by key and its scans."""

    def __init__(self, *, cluster: ClusterService, refresh: Callable[[RefreshPlan], Awaitable[object]]) -> None:
        self._cluster = cluster
        self._refresh = refresh

    async def refresh(self, tables: Collection[str], *, is_required: bool = False) -> str | None:
        """Refresh tables and partitions, and wait for that. Return None, or the warning for a query if it fails.

        With ``is_required``, raise a CrateError instead.
        """
        if is_required and not self._cluster.has_master:
            await self._cluster.require_master()
        failure: BaseException | None = None
        try:
            await self._refresh(RefreshPlan(tables=tuple(sorted(tables)), is_implicit=True))
        except* CrateError as errors:  # Shards refresh concurrently, so their errors come as groups.
            failure = errors
        while isinstance(failure, BaseExceptionGroup):
            failure = failure.exceptions[0]
        return _report(failure, is_required=is_required) if isinstance(failure, CrateError) else None

    async def prepare_query(
        self,
        job: Job,
        plan: QueryPlan,
        context: StatementContext,
        fetch_inputs: Callable[[KeyedQuery, StatementContext], Awaitable[object | None]],
    ) -> QueryPlan:
        """Fetch the rows that a query reads by key, refresh what it scans for keys, and return the plan to run then."""
        if plan.by_key is not None:
            is_fetched = not self._cluster.is_cut_off and await fetch_inputs(plan.by_key, context) is not None
            note_path(AccessPath.KEY_READS, context, TAKEN if is_fetched else _NEEDS_SCAN)
            plan = plan.by_key.rest if is_fetched else plan
        if not (scanned := self._list_stale_tables(plan, context)):
            return plan
        is_required = job.statement is not None and self.is_required(bind_statement(job.statement.plan))
        if self._cluster.is_cut_off:
            context.warnings[_report(NoMaster(NO_MASTER), is_required=is_required)] = None
        elif warning := await self.refresh(scanned, is_required=is_required):
            context.warnings[warning] = None
        return plan

    def is_required(self, bound: BoundStatement, *, is_export: bool = False) -> bool:
        """Return True if a statement has to fail when its refresh does.

        An export only warns while there is no master, because it may be the last way to rescue the rows.
        """
        return bool(bound.writes) or ((bound.stores_result or is_export) and self._cluster.has_master)

    def _list_stale_tables(self, plan: QueryPlan, context: StatementContext) -> set[str]:
        """Return the tables and partitions of ``tables_to_refresh`` that this execution of the plan scans."""
        # A transaction has refreshed its tables already, when it fixed the snapshots that it reads.
        if not plan.tables_to_refresh or context.transaction_id:
            return set()
        # `uncut_phases` may run in place of the phases, and then scan more, so they decide if there are any.
        phases = plan.uncut_phases or plan.phases
        # Leave out the partitions that the parameters exclude. Phases that read rollups still have placeholders, and
        # are taken whole.
        phases = phases if plan.rollups else prune_phases(phases, self._cluster.state, context)
        sources = (source for phase in phases for source in phase.shards)
        return {source.table_uuid for source in sources if source.scanned_uuid in plan.tables_to_refresh}


def _report(error: CrateError, *, is_required: bool) -> str:
    """Return the warning about a refresh that has failed, or raise its error if the refresh is required."""
    if is_required:
        message = f"The statement would miss the latest writes, which cannot be made visible: {error.message}"
        raise ShardUnavailable(message) if isinstance(error, OutcomeUnknown) else error.with_message(message)
    log.info("could not refresh before a query, which may miss the latest writes: %r", error)
    return f"The result may lack the latest writes, which cannot be made visible: {error.message}"
