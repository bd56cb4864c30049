"""Decides which shards a statement of a transaction has to pin (:mod:`cratepy.shards.transactions.pins`), and when.

To *pin* a shard is to fix the *view* of its rows that the statement will read. A statement pins all its shards at its
start, so that it sees both halves of a transfer between two accounts, or neither. A read of one row needs no pin.

A query plan has *phases*, each of which reads some shards, and *subplans*, which compute its subqueries first. It may
have other *forms* that run in its place, such as ``by_key``, which finds the rows by their keys. ``key_read`` returns
the read by primary key if a plan is nothing more. ``job.unread_queries`` are the queries of the statement that have not
run yet. StaleRouting makes the session compile and run the statement again, which is a new *attempt*.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.cluster.service import ClusterService
from cratepy.errors import StaleRouting
from cratepy.execution.bound_statement import StatementKind, bind_statement
from cratepy.execution.jobs import Job
from cratepy.execution.slow_constants import compute_slow_constants
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import CompiledStatement, QueryPlan, StatementContext, key_read, list_all_forms
from cratepy.model.plan.scanned_tables import list_queries
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.shards.transactions.messages import ShardId
from cratepy.shards.transactions.service import Transactions


class StatementViews:
    """Pins the shards that the queries of a statement read."""

    def __init__(self, cluster: ClusterService, transactions: Transactions) -> None:
        self._cluster = cluster
        self._transactions = transactions

    async def pin_statement(self, job: Job, compiled: CompiledStatement, context: StatementContext) -> None:
        """Give an attempt of a statement its views. Raises StaleRouting if its plan may lack a partition."""
        plan = compiled.plan
        job.unread_queries = list(list_queries(plan))
        job.subquery_values.clear()  # Those of an earlier attempt come from other views.
        # A direct write is INSERT … VALUES, or an UPDATE or DELETE by primary key. It runs no query that needs a view.
        if bind_statement(plan).kind is StatementKind.DIRECT_WRITE or (type(plan) is QueryPlan and not needs_pin(plan)):
            return
        # Parameters may rule out shards only for a single query. The queries of a larger statement get further
        # parameters, which are not known yet.
        is_single = len(job.unread_queries) == 1
        if is_single:
            await compute_slow_constants(job.unread_queries[0], context)
        state = self._cluster.state
        shards = {
            shard
            for query in job.unread_queries
            for shard in _list_shards(query, state, context if is_single else None)
        }
        if not shards:
            return
        pinned_version = await self._transactions.pin(context, sorted(shards))
        # The views may include a commit that depends on a newer cluster state than the plan has seen.
        if pinned_version > compiled.state_version:
            tables = filter(None, (state.tables.get(uuid) for query in job.unread_queries for uuid in query.tables))
            if compiled.may_recompile and any(table.definition.partitioned_by for table in tables):
                raise StaleRouting("A commit may have added a partition since the statement was compiled")

    async def pin_query(self, job: Job, query: QueryPlan, context: StatementContext) -> None:
        """Make sure that a query which is about to run has the right views.

        Its first run keeps those of the statement's start. A write repeats its search after it has waited for another
        transaction, and has to see that one's rows, so the shards are then pinned anew.
        """
        # A query with `rechecks_in_views` reads only its changed rows anew, and all else from the old views.
        if context.rechecks_in_views and self._transactions.is_pinned(context.job_id):
            return
        # The first run of each query reads the views of the statement's start.
        for index, unread in enumerate(job.unread_queries):
            if unread is query:
                del job.unread_queries[index]
                return
        queries = (query, *job.unread_queries)
        shards = {shard for part in queries for shard in _list_shards(part, self._cluster.state, None)}
        await self._transactions.pin(context, sorted(shards))


def needs_pin(plan: QueryPlan) -> bool:
    """Return False if a query reads at most one row of the users' tables, and so cannot see half of a commit."""
    return derive(plan, _reads_several_rows)


def _reads_several_rows(plan: QueryPlan) -> bool:
    if len(plan.subplans) == 1 and (locking := plan.subplans[0].locking) is not None:
        # With FOR UPDATE, the subplan finds and locks the rows. It alone decides, unless the outer plan reads shards
        # too, or the locking has further queries beside the one that tests a locked row again.
        is_only_read = len(locking.queries) == 1 and not any(phase.shards for phase in plan.phases)
        return not is_only_read or _reads_several_rows(plan.subplans[0].plan)
    if plan.subplans:
        return True
    if (leaf := key_read(plan)) is not None:
        # ``key_list`` is the array of `= ANY($1)`. One key may find several rows, as 0.0 also finds -0.0.
        return len(leaf.keys) != 1 or leaf.key_list is not None or leaf.may_find_several
    return plan.by_key is not None or any(phase.shards for phase in plan.phases)


def _list_shards(plan: QueryPlan, state: ClusterState, context: StatementContext | None) -> Iterator[ShardId]:
    """Yield the shards that any form of a query may read. With a context, its parameters may rule out some."""
    for subplan in plan.subplans:
        for query in (subplan.plan, *(subplan.locking.queries if subplan.locking else ())):
            yield from _list_shards(query, state, None)
    forms = list_all_forms(plan)
    for form in forms:
        if (leaf := key_read(form)) is not None:
            # A read by key names no shards in its plan, so all shards of the table and its partitions are listed.
            for uuid in tables_with_shards(state, state.current_uuid(leaf.table_uuid)):
                routings = state.tables[uuid].routing if uuid in state.tables else ()
                yield from ((uuid, routing.shard) for routing in routings)
        phases = form.phases
        if context is not None and len(forms) == 1 and not (plan.subplans or plan.rollups):
            phases = prune_phases(phases, state, context)
        # The uncut and the fallback phases are alternatives that may be chosen while the query runs.
        for phase in (*phases, *form.uncut_phases, *form.fallback_phases):
            yield from ((source.table_uuid, number) for source in phase.shards for number in source.shards)
