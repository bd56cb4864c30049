"""Admits statements that write to tables, so that each runs entirely before or entirely after the rewrite of a table.

Just before a rewritten table replaces the old one, new statements wait here while the master waits for the running ones
(:mod:`cratepy.shards.primary.write_barrier`). The waiting statements are then compiled again.

A *stream*, such as COPY FROM STDIN, runs one job for each batch of rows. It is admitted once for all of them. So
is a transaction, which counts as running until it ends.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.errors import CrateError, ShardUnavailable, StaleRouting, TransactionNeeded
from cratepy.execution.bound_statement import RowWrite, bind_statement
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.execution.writes.guarded_objects import announce_statement, must_announce, note_own_writes
from cratepy.execution.writes.replaced_tables import is_replaced
from cratepy.execution.writes.routing.checked_writes import CHECKED_WRITE
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.write_delays import get_write_delay_ms
from cratepy.model.plan.authorization import authorize_plan
from cratepy.model.plan.key_checks import needs_transaction
from cratepy.model.plan.plans import CompiledStatement, CopyFromPlan, DeletePlan, InsertPlan, Plan
from cratepy.shards.primary.primary_routing import wait_for_routing
from cratepy.shards.primary.write_barrier import EARLIER_WRITES, EarlierWrites, WritesEnded
from cratepy.shards.transactions.handler import get_transaction
from cratepy.shards.transactions.service import Transactions
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stream:
    """A statement or request that writes to a table in several jobs, and the version of the state that admitted it."""

    session_id: int
    table_uuid: str
    state_version: int


class WriteAdmission:
    """Holds writes back while their table is being replaced, and records which tables the running jobs write."""

    def __init__(self, *, cluster: ClusterService, jobs: JobRegistry, transactions: Transactions) -> None:
        self._cluster = cluster
        self._jobs = jobs
        self._transactions = transactions
        self._streams: dict[int, list[_Stream]] = {}

    def register(self) -> None:
        """Register the handler that tells other nodes whether earlier writes have ended."""
        self._cluster.transport.register(EARLIER_WRITES, EarlierWrites, self._on_earlier_writes)

    def may_start_nowait(self, compiled: CompiledStatement, table_uuid: str, user: str) -> bool:
        """Return True if a new write to one table has nothing to wait for, and :meth:`admit` would not refuse it."""
        state = self._cluster.state
        if not (self._cluster.has_lease and self._jobs.has_capacity(user)) or _is_held(state, table_uuid):
            return False
        if get_write_delay_ms(state, table_uuid) or must_announce(state, compiled.plan):
            return False
        if compiled.needs_transaction:
            if get_transaction() is None and not _inserts_one_row(compiled.plan):
                return False
        elif state.version > compiled.state_version and needs_transaction(compiled.plan, state):
            return False
        try:
            _check_plan(compiled, user, state)
        except CrateError, StaleRouting:
            return False
        _record_in_transaction(compiled, (table_uuid,), state)
        return True

    async def admit(self, job: Job, compiled: CompiledStatement) -> None:
        """Wait until the statement may write to its tables, and record them in its job.

        A job that is retried, or that belongs to a stream, does not wait, because the master is waiting for it. Raises
        the errors of :func:`_check_plan`, and ShardUnavailable if the wait does not end.
        """
        # This comes first, because an undo may restore a constraint before the master gets the announcement.
        await announce_statement(self._cluster, compiled.plan)
        writes, state = bind_statement(compiled.plan).writes, self._cluster.state
        uuids = tuple(write.table_uuid for write in writes)
        if delay_ms := max((get_write_delay_ms(state, uuid) for uuid in uuids), default=0):
            await trio.sleep(delay_ms / 1000)  # The table is growing, and its resize has to catch up.
            state = self._cluster.state
        streamed = [stream.table_uuid for stream in self._streams.get(job.context.session_id, ())]
        # The master does not wait for a node that is out of the cluster.
        for uuid in (*streamed, *(job.written_tables if job.is_bulk else ())):
            if uuid not in state.tables and (table := state.find_rewritten(uuid)) is not None:
                raise ShardUnavailable(
                    f"[{table.definition.name}] was rewritten while this node was out of the cluster, so the remaining "
                    "rows were not written"
                )
        admitted = {state.current_uuid(uuid) for uuid in (*streamed, *job.written_tables)}
        is_admitted = bool(admitted) and admitted >= set(map(state.current_uuid, uuids))
        # A reader of a distributed COPY works for a statement that has been admitted on its own node.
        is_reader = isinstance(compiled.plan, CopyFromPlan) and compiled.plan.share is not None
        is_first = not job.written_tables
        if not is_admitted:
            job.written_tables = ()
            if not is_reader:
                state = await self._wait_until_open(tuple(uuid for uuid in uuids if not _is_in_transaction(uuid)))
        _check_plan(compiled, job.context.user, state)
        # The validation of a new key waits for a job that has been admitted before.
        if is_first and not (get_transaction() or CHECKED_WRITE.get()) and needs_transaction(compiled.plan, state):
            raise TransactionNeeded("A table of the statement has just got a foreign key. Run the statement again")
        _record_in_transaction(compiled, uuids, state)
        job.record_writes(uuids, state_version=job.writes_since if job.written_tables else state.version)

    @contextlib.asynccontextmanager
    async def admit_stream(self, session_id: int, table_uuid: str) -> AsyncIterator[None]:
        """Wait until a session may write to a table, and keep a rewrite from replacing the table during the block.

        The table may have been rewritten by the time the block begins. Raises ShardUnavailable if the wait does not
        end.
        """
        state = self._cluster.state
        while _is_held(state, table_uuid := _follow_rewrites(state, table_uuid)):
            running = self._transactions.running.values()
            if any(other.session_id == session_id and table_uuid in other.tables for other in running):
                break
            state = await self._wait_until_open((table_uuid,))
        stream = _Stream(session_id=session_id, table_uuid=table_uuid, state_version=state.version)
        streams = self._streams.setdefault(session_id, [])
        streams.append(stream)
        try:
            yield
        finally:
            streams.remove(stream)
            if not streams:
                del self._streams[session_id]

    async def _wait_until_open(self, uuids: tuple[str, ...]) -> ClusterState:
        """Wait until none of these tables holds writes back, and return the current state. Raises ShardUnavailable."""

        def find_held(state: ClusterState) -> str:
            return next((uuid for uuid in uuids if _is_held(state, uuid)), "")

        while held := find_held(state := self._cluster.state):
            timeout_s = limits.WRITE_RETRY_TIMEOUT_S
            if not await wait_for_routing(self._cluster, lambda new: not find_held(new), timeout_s=timeout_s):
                name = state.tables[state.current_uuid(held)].definition.name
                raise ShardUnavailable(f"[{name}] is being rewritten, and no master has finished that")
        return state

    def _on_earlier_writes(self, source: str, request: EarlierWrites) -> WritesEnded:
        """Reply whether this node has the cluster state, and runs no write to the table that it admitted before."""
        state = self._cluster.state
        wanted, running = state.current_uuid(request.table_uuid), self._jobs.list_written(request.state_version)
        # A new constraint need not wait for a stream, whose next job is compiled with it.
        if wanted in state.tables and state.tables[wanted].definition.rewrite is not None:
            streams = (stream for of_session in self._streams.values() for stream in of_session)
            running.update(stream.table_uuid for stream in streams if stream.state_version < request.state_version)
        spared = request.session_id if source == self._cluster.node_id else None
        for transaction in [] if request.spares_transactions else list(self._transactions.running.values()):
            earlier = (uuid for uuid, version in transaction.tables.items() if version < request.state_version)
            if transaction.failure is None and transaction.session_id != spared:
                if wanted in map(state.current_uuid, earlier):
                    running.add(wanted)
                    if request.is_overdue:
                        self._transactions.fail(transaction, "a change of one of its tables has waited too long for it")
        return WritesEnded(state.version >= request.state_version and wanted not in map(state.current_uuid, running))


def _inserts_one_row(plan: Plan) -> bool:
    """Return True for a write whose parents can be checked inline (``execution.references.inline_inserts``)."""
    if not isinstance(plan, InsertPlan) or len(plan.rows or ()) != 1:
        return False
    return plan.conflict is None or not plan.conflict.assignments


def _is_in_transaction(table_uuid: str) -> bool:
    """Return True if the statement's transaction has written the table, so that a rewrite is waiting for it."""
    transaction = get_transaction()
    return transaction is not None and table_uuid in transaction.tables


def _record_in_transaction(compiled: CompiledStatement, uuids: tuple[str, ...], state: ClusterState) -> None:
    if (transaction := get_transaction()) is not None:
        note_own_writes(transaction, compiled.plan, state)
        for uuid in uuids:
            transaction.tables.setdefault(uuid, state.version)


def _check_plan(compiled: CompiledStatement, user: str, state: ClusterState) -> None:
    """Raise StaleRouting if a table has changed since the plan was made, and a CrateError for a revoked privilege."""
    if state.version <= compiled.state_version:
        return
    if any(_is_outdated(state, write) for write in bind_statement(compiled.plan).writes):
        raise StaleRouting("The schema of the table has changed since the statement was compiled")
    authorize_plan(compiled.plan, state, Access(state.roles, user, is_ingest=compiled.is_ingest))


def _follow_rewrites(state: ClusterState, table_uuid: str) -> str:
    """Return the uuid that a table has now, after any resizes and rewrites, or the given one if it was dropped."""
    table = state.current(table_uuid) or state.find_rewritten(table_uuid)
    return table_uuid if table is None else table.definition.uuid


def _is_held(state: ClusterState, table_uuid: str) -> bool:
    """Return True if new writes to the table have to wait because its rewrite is about to end."""
    table = state.current(table_uuid)
    return table is not None and table.definition.resize is not None and table.definition.resize.holds_writes


def _is_outdated(state: ClusterState, write: RowWrite) -> bool:
    """Return True if the table has been replaced, or has gained a CHECK constraint, since the write was planned."""
    table = state.current(write.table_uuid)
    if table is None:
        return is_replaced(state, write.table_uuid, write.table)
    if isinstance(write, DeletePlan):
        return False
    return not {check.name for check in table.definition.checks} <= {check.name for check in write.checks}
