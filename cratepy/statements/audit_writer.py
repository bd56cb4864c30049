"""Runs a node's audit log: follows the settings ``audit.*``, creates ``sys.audit_log``, and writes the entries to it.

Each node writes its own entries with ordinary INSERTs, as the superuser. An entry leaves the queue only once its write
is acknowledged. See docs/architecture/clients.md#the-audit-log.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, RequestTimeout, UnsupportedFeature
from cratepy.execution.job_metrics import CompletionEvent
from cratepy.execution.jobs import JobRegistry
from cratepy.model.catalog.inferred_changes import InferredChange
from cratepy.model.catalog.names import AUDIT_LOG, DEFAULT_SCHEMA, SUPERUSER, quoted_name
from cratepy.model.cluster.commands import CreateTable
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.audit_events import AuditEvent
from cratepy.model.plan.plans import CommandPlan
from cratepy.model.settings.cluster_settings import AUDIT_ENABLED, AUDIT_SLOW_THRESHOLD
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.statements.audit.entries import INSERT_ENTRY, TABLE_LAYOUT, Actor, AuditEntry
from cratepy.statements.audit.problems import AuditProblems
from cratepy.statements.audit.saved_entries import SavedEntries
from cratepy.statements.session.session import Session, SessionServices
from cratepy.support.stored_times import is_recent

#: The pause in which the next entries gather, the pause after a failure, and the time that one INSERT may take.
AUDIT_WRITE_INTERVAL_S: Final = 0.2
AUDIT_RETRY_S: Final = 1.0
AUDIT_WRITE_TIMEOUT_S: Final = 15.0
#: How long a node that stops tries to write its entries, before it saves them in a file.
AUDIT_FLUSH_S: Final = 2.0
#: The default of ``audit.slow_statement_threshold``.
AUDIT_SLOW_MS: Final = 10_000
#: How often a node ends periods and reports its problem with the audit log.
AUDIT_WATCH_S: Final = 1.0
#: sys.checks fails once writes to the audit log have failed for this long, and for this long after a loss.
AUDIT_STALLED_S: Final = 5.0
AUDIT_LOSS_SHOWN_MS: Final = 24 * 3_600_000

_UNREADABLE: Final = "The entries that the node saved at its last stop could not be read, and their number is unknown"


class AuditWriter:
    """The background work of a node's audit log. The caller runs it, and calls `flush` and then `close` at a stop."""

    def __init__(
        self, cluster: ClusterService, services: SessionServices, jobs: JobRegistry, saved: SavedEntries
    ) -> None:
        self._cluster = cluster
        self._services = services
        self._jobs = jobs
        self._saved = saved
        self._recorder, self._queue = services.audit, services.audit.queue
        self.problems = AuditProblems(cluster, services.clock)
        self._slow_s = math.inf
        self._node_name = ""
        #: True once the file of saved entries has been read, and True while it may exist.
        self._is_loaded = self._has_file = False
        #: The monotonic time since which writes have failed or hung, or None if the last one has succeeded.
        self._stalled_since: float | None = None
        self._turn = trio.Lock()
        self._was_enabled = trio.Event()
        cluster.add_applier(self._apply)
        cluster.on_inferred_change.append(self._on_inferred_change)
        services.execution.transactions.undo_logs.on_undo = self._recorder.record_undo

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Take over the entries of the last stop, and then write entries until cancelled."""
        self.problems.start()
        entries = await trio.to_thread.run_sync(self._saved.load)
        if entries is None:
            clock = self._services.clock
            entries = [AuditEntry(id=clock.new_id(), ts_ms=clock.wall_ms(), event=AuditEvent.GAP, error=_UNREADABLE)]
        self._queue.restore(entries)
        self._is_loaded, self._has_file = True, bool(entries)
        task_status.started()
        if not entries:
            await self._was_enabled.wait()
        await self._cluster.wait_for(lambda state: state.version > 0, timeout_s=math.inf)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cluster.tasks.repeat, Task.AUDIT_WRITES, self._run_round)
            await self._cluster.tasks.run_every(Task.AUDIT_WATCH, AUDIT_WATCH_S, self._watch)

    async def flush(self) -> None:
        """Write the waiting entries, as far as that is possible within a short time."""
        self._recorder.prepare_for_stop()
        with trio.move_on_after(AUDIT_FLUSH_S):
            while self._queue:
                if await self._cluster.tasks.try_once(Task.AUDIT_WRITES, self._write_batch) is not None:
                    break

    async def close(self) -> None:
        """Save what has not been written. No statement may be running any more."""
        self._recorder.prepare_for_stop()
        if self._is_loaded and (self._queue or self._has_file):
            await trio.to_thread.run_sync(self._saved.save, self._queue.list_all())

    def _apply(self, _old: ClusterState, state: ClusterState) -> None:
        """Follow the settings. While the log is off, finished statements do not pass through here."""
        if (node := state.nodes.get(self._cluster.node_id)) is not None:
            self._node_name = node.name
        given = state.setting(AUDIT_SLOW_THRESHOLD)
        self._slow_s = (AUDIT_SLOW_MS if given is None else int(given)) / 1000 or math.inf
        is_enabled = state.setting(AUDIT_ENABLED) is True
        if is_enabled != self._recorder.is_enabled:
            self._recorder.switch(is_enabled=is_enabled)
            self._was_enabled.set()
            (self._jobs.on_statement.append if is_enabled else self._jobs.on_statement.remove)(self._on_statement)

    def _on_statement(self, ended: CompletionEvent) -> None:
        """Record a client's statement if it was slow, or has written to the audit log."""
        context = ended.context
        if ended.took_s < self._slow_s and not context.changes_audit_log:
            return
        if context.handler_id != self._cluster.node_id:
            return  # This node reads some files for another node's COPY.
        session = self._services.sessions.get(context.session_id)
        if session is None or session.serves_client:
            event = AuditEvent.LOG_CHANGE if context.changes_audit_log else AuditEvent.SLOW
            actor = Actor(username=context.user) if session is None else session.get_actor(context.user)
            self._recorder.record_statement(
                event, actor, context.text, context.parameters, error=ended.error, took_s=ended.took_s
            )

    def _on_inferred_change(self, change: InferredChange) -> None:
        """Record the columns that a client's write has changed. Of a remote session, only the user is known."""
        author = change.author
        session = self._services.sessions.get(author.session_id) if author.node_id == self._cluster.node_id else None
        if session is None or session.serves_client:
            actor = Actor(username=author.user) if session is None else session.actor
            self._recorder.record_inferred_change(actor, change)

    async def _run_round(self) -> Pause:
        """Write one batch. Entries gather during a short pause, unless a whole batch is waiting."""
        await self._queue.wait_for_entries()
        try:
            await self._write_batch()
        except CrateError as error:
            return Pause(AUDIT_RETRY_S, error=error)
        return Pause(0 if len(self._queue) >= limits.AUDIT_BATCH_MAX else AUDIT_WRITE_INTERVAL_S)

    async def _write_batch(self) -> None:
        """Write the first entries of the queue. Raise the CrateError of one that was not written."""
        async with self._turn:
            if not (batch := self._queue.peek_batch()):
                return
            if self._stalled_since is None:
                self._stalled_since = self._services.clock.monotonic()
            try:
                errors = await self._insert(batch)
            except CrateError as error:
                errors = [error] * len(batch)
            self._queue.remove_written(entry for entry, error in zip(batch, errors, strict=True) if error is None)
            self._queue.postpone(entry for entry, error in zip(batch, errors, strict=True) if error is not None)
            if (first := next(filter(None, errors), None)) is not None:
                raise first
            self._stalled_since = None
            if self._has_file and not self._queue:
                await trio.to_thread.run_sync(self._saved.save, ())
                self._has_file = False

    async def _insert(self, batch: Sequence[AuditEntry]) -> list[CrateError | None]:
        """Insert entries, after creating the table if there is none. Return each entry's error. Raises CrateError."""
        session = Session(self._services, user=SUPERUSER, aborts_transactions=False, protocol="audit")
        async with aclosing(session):
            with trio.move_on_after(AUDIT_WRITE_TIMEOUT_S):
                if self._cluster.state.table(AUDIT_LOG) is None:
                    await self._create_table(session)
                rows = [entry.to_row(self._node_name) for entry in batch]
                return [item.error for item in await session.execute_bulk(await session.compile(INSERT_ENTRY), rows)]
        raise RequestTimeout(f"the entries were not written to {AUDIT_LOG} within {AUDIT_WRITE_TIMEOUT_S:g} s")

    async def _create_table(self, session: Session) -> None:
        """Create the table unless another node has. No statement can name it, so it is compiled under another name."""
        if lowest_protocol_level(self._cluster) < Capability.AUDIT_LOG:  # An older node may have restored the setting.
            raise UnsupportedFeature("The audit log cannot be created until all nodes are upgraded")
        name = quoted_name(DEFAULT_SCHEMA, self._services.clock.new_id())
        plan = (await session.compile(f"CREATE TABLE IF NOT EXISTS {name} {TABLE_LAYOUT}")).plan
        assert isinstance(plan, CommandPlan)
        assert isinstance(plan.command, CreateTable)
        await self._cluster.submit(replace(plan.command, definition=replace(plan.command.definition, name=AUDIT_LOG)))

    def _watch(self) -> None:
        """Queue the counts that are due, and report whether entries are stuck or were lost lately."""
        self._recorder.end_periods()
        clock, queue, found = self._services.clock, self._queue, []
        if self._stalled_since is not None and clock.monotonic() - self._stalled_since >= AUDIT_STALLED_S:
            found.append(f"cannot write {len(queue)} entries")
        if is_recent(queue.last_loss_ms, clock.wall_ms(), within_ms=AUDIT_LOSS_SHOWN_MS):
            found.append(f"has lost {queue.lost} events")
        self.problems.publish(f"{self._node_name} {' and '.join(found)}" if found else "")
