"""Gives a session's statements their transaction if the setting ``transactions`` is on, and ends it.

Outside a block, the transaction is *implicit*, and ends with the client's message or pipeline. One that has neither
written nor locked a row is simply kept for the next statements, so that reads need no bookkeeping.

A *block* lasts from BEGIN to COMMIT or ROLLBACK. *Drafts* are the rows that a transaction has written but not yet
committed. DDL takes effect at once, and is recorded in an *undo log*. DDL that a rollback cannot take back *stays*.

Three counters say what a rollback to a savepoint affects: the *step* for rows and locks, the *statement* for DDL, and
the *epoch* for cursors and portals.

The session's ``transaction_status`` is "I" outside a block. ``Transaction.contacted`` has the nodes that were sent a
write or a lock, ``failure`` is set once the database has rolled the transaction back, and ``keys`` has the writes that
foreign keys have yet to check. A *lasting* change is one that a later ROLLBACK will report as not undone.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Collection
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from cratepy.cluster.metadata.undo.rollback import describe_staying, predict_staying
from cratepy.errors import (
    ActiveTransaction,
    CommitUnknown,
    CrateError,
    InFailedTransaction,
    UnsupportedFeature,
    upgrade_needed,
)
from cratepy.execution.bound_statement import BoundStatement, StatementKind
from cratepy.execution.statement_views import needs_pin
from cratepy.execution.writes.guarded_objects import list_held_tables
from cratepy.model.cluster.undo_logs import WHOLE, list_steps
from cratepy.model.plan import plans
from cratepy.model.plan.plans import CompiledStatement
from cratepy.model.settings.session_settings import (
    DEFAULT_ISOLATION,
    DEFAULT_READ_ONLY,
    ISOLATION,
    TRANSACTION_READ_ONLY,
)
from cratepy.model.settings.session_values import TRUE_WORDS
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.transactions.handler import OpenLog, Transaction
from cratepy.statements.session.transaction_block import TransactionBlock

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The SQLSTATEs of a missing node or shard.
_OUTAGES: Final = ("57P", "58")


class Savepoint(NamedTuple):
    """Where the work after a savepoint begins."""

    step: int
    epoch: int
    #: The number of the next statement of DDL.
    statement: int


class OpenTransaction:
    """The transaction of one session."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.current: Transaction | None = None
        #: The time of the first statement of the block or the request, or 0 before that.
        self.started_ms = 0
        #: Rises with each savepoint and each end of a transaction. Cursors and portals remember theirs.
        self.epoch = 0
        #: The epochs of the latest rollback, whose cursors and portals may show rows that do not exist.
        self.undone_epochs = range(0)
        self.is_in_schema_change = False
        #: The warnings for the running statement of DDL.
        self.schema_warnings: list[str] = []
        #: Counts the savepoints and the statements of DDL, by which their steps in the undo log are found.
        self.statement_count = 0
        #: False if the transaction is known to end with the running statement, unless that is in a block.
        self.expects_statements = False
        #: The log of a transaction that has ended without a commit, until the session has learned what stays of it.
        self._ended_log: OpenLog | None = None
        self.is_committing = False
        #: If this is set, it says why the session cannot have a transaction that outlasts a request.
        self.block_refusal = ""
        self._first_epoch = 0
        self._savepoints: dict[int, Savepoint] = {}

    @property
    def has_drafts(self) -> bool:
        """True if the transaction has something to commit: rows, locks or DDL."""
        return self.current is not None and (bool(self.current.contacted) or self.current.undo_log is not None)

    @property
    def is_being_undone(self) -> bool:
        """True if the session's DDL may vanish without its doing."""
        current = self.current
        return self._ended_log is not None or (current is not None and current.failure is not None)

    @property
    def is_enabled(self) -> bool:
        """True if statements run in a transaction. One that has drafts goes on even if the setting is switched off."""
        return self._session.settings.uses_transactions or (self.current is not None and self.has_drafts)

    @property
    def idle_timeout_s(self) -> float | None:
        """How long the client may take to send its next request, or None if it has no limit now."""
        session = self._session
        if session.settings.idle_block_timeout_s is None or session.transaction_status == "I" or not self.is_enabled:
            return None
        return session.settings.idle_block_timeout_s

    def check_cluster(self) -> None:
        """Raise UnsupportedFeature if a node is too old to take part in transactions."""
        if not self._session.services.cluster.state.all_nodes_have(Capability.TRANSACTIONS):
            raise upgrade_needed("Transactions and the profile postgres")

    def get_id(self) -> str:
        """Return the id of the transaction, which this may begin."""
        if self.current is None:
            self.check_cluster()
            self.current = self._session.services.execution.transactions.begin(
                self._session.id, self._session.login_user
            )
            self.current.last_savepoint = self.statement_count
        return self.current.id

    def get_log(self) -> OpenLog:
        """Return the undo log of the transaction, which this may begin. Raises the error of a failed transaction."""
        self.get_id()
        assert self.current is not None
        self.current.check()
        if self.current.undo_log is None:
            self.current.undo_log = self._session.services.execution.transactions.undo_logs.begin(self._session.user)
        return self.current.undo_log

    def predict_staying(self) -> tuple[str, ...]:
        """Return the statements in the undo log that a rollback is known to leave."""
        if self.current is None or self.current.undo_log is None:
            return ()
        state = self._session.services.cluster.state
        steps = list_steps(state.undo_steps, self.current.undo_log.id)
        return describe_staying(steps, predict_staying(state, steps))

    async def finish_undo(self) -> tuple[str, ...]:
        """Wait until the DDL of a transaction that has been rolled back is undone. Return the statements that stay."""
        if (log := self._ended_log) is None:
            return ()
        try:
            return await self._session.services.execution.transactions.undo_logs.finish(log)
        except CrateError as error:
            return (f"the DDL of the transaction, until the master has ended it ({error.message})",)
        finally:
            self._ended_log = None
            self._follow_undo()

    def _follow_undo(self) -> None:
        """Bring the session's list of temporary relations up to date with what an undo has changed."""
        if self._session.temporary_relations is not None:
            self._session.temporary_relations.follow_undo(self._session.services.cluster.state)

    async def wait_for_abandoned_ddl(self) -> None:
        """Let the DDL of sessions that have ended be undone first. The client may have come back to run it again."""
        if self._session.services.cluster.state.undo_logs and self.is_enabled:
            await self._session.services.execution.transactions.undo_logs.wait_for_abandoned()

    def check_block(self) -> None:
        """Raise UnsupportedFeature if the session cannot have a block."""
        if self.block_refusal:
            raise UnsupportedFeature(self.block_refusal)

    def check_mode(self, name: str, text: str | None) -> None:
        """Raise ActiveTransaction if it is too late to give the block this isolation level, or to let it write.

        None stands for the session's default.
        """
        block, settings = self._session.transaction_block, self._session.settings
        if not (self.is_enabled and (block.has_run_query or block.savepoints or self.has_drafts)):
            return
        if text is None:
            text = settings.show(DEFAULT_ISOLATION if name == ISOLATION else DEFAULT_READ_ONLY) or ""
        if name == ISOLATION and text.lower() != settings.show(ISOLATION):
            raise ActiveTransaction(f"The isolation level {text.upper()} must be set before any query or savepoint")
        if name == TRANSACTION_READ_ONLY and settings.is_read_only and text.lower() not in TRUE_WORDS:
            raise ActiveTransaction("READ WRITE must be set before any query or savepoint")

    def keep_modes(self) -> None:
        """Call this before a default mode changes. As in PostgreSQL, that applies only to later transactions."""
        session = self._session
        if self.is_enabled and session.transaction_status != "I":
            session.settings.set_local(ISOLATION, session.settings.show(ISOLATION))
            session.settings.set_local(TRANSACTION_READ_ONLY, "on" if session.settings.is_read_only else "off")
            session.has_pending_settings = True

    def note_start(self) -> None:
        """Fix the result of ``now()`` until the block or the request ends."""
        if not self.started_ms:
            self.started_ms = self._session.services.clock.wall_ms()
            self._first_epoch = self.epoch = self.epoch + 1

    def check(self, outcome: object = None) -> None:
        """Raise the error of a transaction that the database has rolled back, unless ``outcome`` says more.

        ``outcome`` is the result or the error of the statement that has just run.
        No write of a transaction has an unknown outcome, because the transaction is rolled back instead.
        """
        if self.current is None:
            return
        if isinstance(outcome, CrateError) and outcome.sqlstate == CommitUnknown.sqlstate:
            self._session.services.execution.transactions.fail(self.current, "a node did not confirm one of its writes")
        elif isinstance(outcome, BaseException):
            # The statement's own error is more informative, unless it only reports a missing node or shard.
            if not isinstance(outcome, CrateError) or not outcome.sqlstate.startswith(_OUTAGES):
                return
        self.current.check()

    def mark_lost(self) -> None:
        """Refuse all statements until ROLLBACK, in a block that was restored without its transaction."""
        self.note_start()
        self.get_id()
        assert self.current is not None
        self.current.failure = InFailedTransaction(
            "The transaction belongs to another connection. If that has ended before COMMIT was sent, it was rolled "
            "back. Run ROLLBACK to go on"
        )

    def make_savepoint(self) -> Savepoint:
        """Return a point to which :meth:`undo` can return."""
        self.epoch += 1
        self.statement_count += 1
        if self.current is None:
            return Savepoint(0, self.epoch, self.statement_count)
        self.current.step += 1
        self.current.last_savepoint = self.statement_count
        return Savepoint(self.current.step, self.epoch, self.statement_count)

    async def undo(self, savepoint: Savepoint) -> tuple[str, ...]:
        """Undo what has followed a savepoint, and return the statements of DDL that stay. Raises CrateError."""
        if self.is_enabled:
            self.epoch += 1
            self.undone_epochs = range(savepoint.epoch, self.epoch)
            await self.close_undone_cursors()
        if (current := self.current) is None:
            return ()
        transactions = self._session.services.execution.transactions
        await transactions.undo(current, savepoint.step)
        if current.undo_log is None:
            return ()
        if uuids := self._list_new_tables(current, savepoint):
            # Their drafts are empty now, but losing one would fail the transaction.
            transactions.abort(await transactions.split(current, uuids))
        try:
            staying = await transactions.undo_logs.roll_back_to(current.undo_log, savepoint.statement)
        except BaseException:
            transactions.fail(current, "the master could not return to its savepoint")
            raise
        self._follow_undo()
        return staying

    def _list_new_tables(self, transaction: Transaction, savepoint: Savepoint) -> list[str]:
        """Return the uuids of the tables and partitions that it has used, and has created since a savepoint."""
        assert transaction.undo_log is not None
        state = self._session.services.cluster.state
        steps = list_steps(state.undo_steps, transaction.undo_log.id, savepoint.statement)
        created = {subject for step in steps for subject in step.created}
        held = list_held_tables(transaction, state) if created else {}
        return [uuid for uuid, table in held.items() if (table.oid, WHOLE) in created]

    def set_savepoint(self, depth: int) -> None:
        """Begin the steps that belong to the savepoint with this index."""
        self._savepoints[depth] = self.make_savepoint()

    async def roll_back_to(self, depth: int) -> tuple[str, ...]:
        """Do what :meth:`undo` does for the savepoint with this index."""
        return await self.undo(self._savepoints[depth])

    async def close_undone_cursors(self) -> None:
        cursors = self._session.cursors
        for name in [name for name, cursor in cursors.items() if cursor.epoch in self.undone_epochs]:
            await cursors.pop(name).aclose()

    def note_error(self) -> None:
        """Release the locks since the last savepoint at once, as PostgreSQL does, and not only at the ROLLBACK."""
        if self.current is not None and (depth := len(self._session.transaction_block.savepoints)):
            step = self._savepoints[depth - 1].step
            self._session.services.execution.transactions.undo_soon(self.current, step)
        else:
            self.abort()
        if self.started_ms and self._session.transaction_status == "I":
            self.end(is_committed=False)

    async def commit_implicit(self) -> None:
        """Commit what the statements outside a block have done. Raises the errors of :meth:`commit`."""
        if self._session.transaction_status != "I":
            return
        if self.current is not None:
            if self.has_drafts or self.current.tables or self.current.failure is not None:
                await self.commit()
        if self.started_ms:
            self.end(is_committed=True)
        if self._session.cursors:
            await self.close_undone_cursors()

    def end(self, *, is_committed: bool) -> None:
        """Forget the block or the request, once its rows have been committed or rolled back."""
        self.epoch += 1
        if self.started_ms and not is_committed:
            self.undone_epochs = range(self._first_epoch, self.epoch)
        self.started_ms = 0
        self.expects_statements = False
        self._savepoints.clear()
        self._session.transaction_block = TransactionBlock()
        self._session.settings.count_savepoints(0)

    async def commit_early(self, table_uuids: Collection[str], description: str, *, commits_ddl: bool = False) -> None:
        """Commit the writes so far to some tables and partitions. The rest of the transaction goes on.

        A ROLLBACK will report them with the description, if there is one.
        """
        rest = self.current
        assert rest is not None
        # The writes to these tables are split off as a transaction of their own, which is the current one while it
        # commits.
        self.current = part = await self._session.services.execution.transactions.split(rest, table_uuids)
        if commits_ddl:
            part.undo_log, rest.undo_log = rest.undo_log, None
        try:
            await self.commit()
        except BaseException as error:
            if isinstance(error, CommitUnknown | trio.Cancelled) and description:
                self._session.transaction_block.add_lasting(f"perhaps {description}")
            self._session.transaction_block.savepoints.clear()  # The writes before them may be gone.
            raise
        finally:
            self.current = rest
        if description:
            self._session.transaction_block.add_lasting(description)

    async def commit(self) -> None:
        """End the transaction. Raises CommitUnknown, or another CrateError if it has been rolled back instead."""
        if self.current is not None and not self.current.keys.is_checked:
            await self._check_deferred_keys()
        if (transaction := self._take()) is not None:
            self.is_committing = True
            try:
                await self._session.services.execution.transactions.commit(transaction)
            finally:
                self.is_committing = False
            self._ended_log = None
            for table_uuid in transaction.tables:  # Sessions without transactions refresh these before they scan.
                self._session.services.committed.add(table_uuid)

    async def _check_deferred_keys(self) -> None:
        """Run the checks that have waited for the commit, and roll the rows back if one fails."""
        check = partial(self._session.services.execution.foreign_keys.check_deferred, is_final=True)
        try:
            await self._session.check_keys("COMMIT", check)
        except CrateError:
            if (transaction := self._take()) is not None:
                await self._session.services.execution.transactions.roll_back(transaction)
            raise

    @contextlib.asynccontextmanager
    async def as_one_statement(self, compiled: CompiledStatement) -> AsyncIterator[None]:
        """Put off the checks and actions of foreign keys until the block ends, if the session has transactions."""
        if not self.is_enabled:
            yield
            return
        self.get_id()
        assert self.current is not None
        keys = self.current.keys
        keys.is_postponed = True
        try:
            yield
        finally:
            keys.is_postponed = False
        if keys.written:
            await self._session.check_keys(
                compiled.text, self._session.services.execution.foreign_keys.finish_statement
            )

    async def roll_back(self) -> None:
        if (transaction := self._take()) is not None:
            await self._session.services.execution.transactions.roll_back(transaction)

    def abort(self) -> None:
        """Roll back without waiting."""
        if (transaction := self._take()) is not None:
            self._session.services.execution.transactions.abort(transaction)

    def _take(self) -> Transaction | None:
        """Detach the transaction from the session, and return it so that the caller can end it."""
        transaction, self.current = self.current, None
        if transaction is not None and transaction.undo_log is not None:
            self._ended_log = transaction.undo_log
        if transaction is not None and not self._session.settings.uses_transactions:
            # The setting was switched off during the transaction. A new version makes the session derive its settings
            # again, which allows the optimizations that a transaction rules out.
            self._session.settings.version += 1
        return transaction


def is_transactional(bound: BoundStatement) -> bool:
    """Return True if a statement reads or writes rows within a transaction. DDL stays outside."""
    return bool(bound.writes) or not bound.is_change


def is_schema_change(plan: plans.Plan, bound: BoundStatement) -> bool:
    """Return True if a statement changes something other than rows."""
    if type(plan) is plans.DeallocatePlan:
        # This plan also serves DISCARD, whose forms ALL and TEMPORARY drop temporary tables.
        return plan.discards_session or plan.only == "temporary"
    return type(plan) is plans.CreateTableAsPlan or not is_transactional(bound)


def is_atomic_alone(plan: plans.Plan, bound: BoundStatement) -> bool:
    """Return True if a statement writes at most one row and reads no other, so that it needs no transaction."""
    if bound.kind is not StatementKind.DIRECT_WRITE:
        return False
    if isinstance(plan, plans.InsertPlan):
        # The condition of DO UPDATE is tested under a lock.
        return len(plan.rows or ()) == 1 and (
            plan.conflict is None or (plan.conflict.condition is None and not plan.conflict.moves_rows)
        )
    if isinstance(plan, plans.UpdatePlan) and plan.moves_rows:
        return False
    return isinstance(plan, plans.UpdatePlan | plans.DeletePlan) and not needs_pin(plan.find)
