"""Begins and ends the transactions of this node's sessions, and wires the package together.

Sessions call :class:`Transactions`: ``begin``, then ``enter`` and ``pin`` for each statement, and ``commit`` or
``roll_back`` at the end. The uncommitted rows and the locks are in *drafts* on the primaries, so ending a transaction
means telling the nodes that it has *contacted*. Writes are numbered by *step*, which rises with each savepoint. To
*pin* is to fix what a statement sees of its shards.

The *commit table* is the internal table in which one write decides a commit. An *undo log* has the inverses of a
transaction's DDL. *Advisory locks* are those of ``pg_advisory_xact_lock``, and ``advisory.end_steps`` releases them.
``transaction.nodes`` are the contacted nodes that have confirmed a draft.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import nullcontext, suppress
from typing import Final, Literal

import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CommitUnknown, CrateError, InternalError
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.background import Task
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.advisory_locks import AdvisoryLocks
from cratepy.shards.transactions.commit import Committer
from cratepy.shards.transactions.commit_table import CommitTable, ask_decided
from cratepy.shards.transactions.handler import ActiveStatement, Transaction
from cratepy.shards.transactions.local_drafts import LocalDrafts, make_abort_error
from cratepy.shards.transactions.lock_queues import LockQueues
from cratepy.shards.transactions.messages import Ids, OpenViews, Pin, Pinned, Sessions, ShardId, Split, Undo, WaitGroups
from cratepy.shards.transactions.moved_rows import RecentMoves
from cratepy.shards.transactions.participant import Participant
from cratepy.shards.transactions.pins import LocalPins
from cratepy.shards.transactions.primaries import PASSING_ERRORS, find_primary, retry_through_failover
from cratepy.shards.transactions.recovery import TransactionRecovery
from cratepy.shards.transactions.undo_logs import UndoLogs
from cratepy.shards.transactions.waiting import Waiting
from cratepy.storage.store import ShardStore

#: How long commits wait for a statement that is pinning other nodes. Each retry doubles it, up to the maximum.
PIN_HOLD_FIRST_S: Final = 0.25
PIN_HOLD_MAX_S: Final = 4.0


class Transactions:
    """The transaction services of one node. Use them only on the event loop."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, durability: Durability, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self._nursery: trio.Nursery | None = None
        #: The open transactions of this node's sessions.
        self.running: dict[str, Transaction] = {}
        #: The id and the nodes of each running job's pin.
        self._pinned: dict[str, tuple[str, list[str]]] = {}
        self._pin_ids: set[str] = set()
        self.undo_logs = UndoLogs(cluster, clock)
        self._committer = Committer(cluster, clock, self.undo_logs)
        self.drafts = drafts = LocalDrafts(cluster.node_id)
        self.pins = pins = LocalPins(cluster=cluster, store=store, durability=durability, drafts=drafts)
        self.table = CommitTable(cluster=cluster, store=store, durability=durability, clock=clock)
        self._participant = Participant(cluster=cluster, store=store, durability=durability, drafts=drafts, pins=pins)
        self._recovery = TransactionRecovery(
            cluster=cluster,
            store=store,
            durability=durability,
            drafts=drafts,
            pins=pins,
            participant=self._participant,
            table=self.table,
        )
        self.queues = LockQueues(
            cluster=cluster,
            store=store,
            durability=durability,
            drafts=drafts,
            clock=clock,
            hurry_forgetting=self._recovery.hurry_forgetting,
        )
        self._waiting = Waiting(cluster, self.queues.end_turn)
        self.advisory = AdvisoryLocks(cluster, clock, self._waiting)
        self.moves = RecentMoves(cluster, clock)
        #: Counts how the transactions that wrote or locked have ended, and the victims of deadlocks.
        self.counts = Counter[Literal["commits", "rollbacks", "unknown_commits", "deadlocks"]]()
        drafts.on_loss = self._on_loss
        cluster.add_applier(self._apply_state)

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._recovery.start(self._nursery)
            self._nursery.start_soon(self.undo_logs.run)
            self._nursery.start_soon(self._cluster.tasks.repeat, Task.ADVISORY_LOCKS, self.advisory.renew)
            self._nursery.start_soon(self._cluster.tasks.repeat, Task.DEADLOCK_SEARCH, self._waiting.search)
            self._nursery.start_soon(self._cluster.tasks.repeat, Task.LOCK_QUEUES, self.queues.check)
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    def register(self) -> None:
        for service in (self.pins, self.table, self._participant, self.queues, self.advisory.keeper, self.moves):
            service.register()
        self.undo_logs.register()
        self._cluster.transport.register(messages.BLOCKERS, Sessions, self._on_blockers)
        self._cluster.transport.register(messages.WAITS, Sessions, self._on_waits)
        self._cluster.transport.register(messages.RUNNING, Ids, self._on_running)

    def begin(self, session_id: int, user: str) -> Transaction:
        """Return a new transaction. No other node learns of it before it writes or locks a row."""
        transaction = Transaction(self._clock.new_id(), session_id, self._cluster, self._clock.wall_ms(), user)
        self.running[transaction.id] = transaction
        return transaction

    def enter(self, context: StatementContext) -> ActiveStatement:
        """Return the context manager for the work of a statement. Raises the error of a failed transaction."""
        return ActiveStatement(context, self._get(context) if context.transaction_id else None, self._waiting)

    def _get(self, context: StatementContext) -> Transaction:
        if (transaction := self.running.get(context.transaction_id)) is None:
            raise make_abort_error("its session has ended it")
        transaction.check()
        return transaction

    async def split(self, transaction: Transaction, table_uuids: Collection[str]) -> Transaction:
        """Move the rows and locks in some tables and partitions to a new transaction, which can commit before the rest.

        Raises TransactionAborted.
        """
        transaction.check()
        part = self.begin(transaction.session_id, transaction.user)
        transaction.move_tables(table_uuids, part)
        transaction.contact(self._cluster.node_id)  # Its session has to end it, even if it writes nothing more.
        request = Split(transaction_id=transaction.id, part=part.make_stamp(), table_uuids=sorted(table_uuids))
        try:
            await run_concurrently(
                sorted(part.contacted),
                lambda node_id: self._cluster.transport.request(node_id, messages.SPLIT, request),
            )
        except BaseException as error:
            self.abort(part)
            self.fail(transaction, "a node could not commit a part of its rows")
            if not isinstance(error, (*PASSING_ERRORS, CrateError)):
                raise
            transaction.check()
        return part

    async def commit(self, transaction: Transaction) -> None:
        """End a transaction. Raises CommitUnknown, or another CrateError if it has been rolled back instead."""
        transaction.is_committing = True
        # All contacted nodes are told to drop their drafts in the end, except for these. After a commit they have none
        # left, and after an unknown outcome they have to ask the commit table instead.
        not_aborted: Collection[str] = transaction.nodes
        try:
            transaction.check()
            if not transaction.keys.is_checked:
                raise InternalError("The transaction was rolled back, because its foreign keys were not checked")
            with self.moves.committing(transaction.id, transaction.moves) if transaction.moves else nullcontext():
                # The committer returns False if no row has changed. The nodes then still have to release the locks.
                if (transaction.nodes or transaction.undo_log) and not await self._committer.commit(transaction):
                    not_aborted = ()
        except CrateError as error:
            self.counts["unknown_commits" if isinstance(error, CommitUnknown) else "rollbacks"] += 1
            if not isinstance(error, CommitUnknown):
                not_aborted = ()
            raise
        finally:
            self.running.pop(transaction.id, None)
            self._release_log(transaction)
            self._send_abort(transaction, [node_id for node_id in transaction.contacted if node_id not in not_aborted])
            # A transaction that comes from split() leaves the advisory locks to the one that goes on.
            released = [] if transaction.is_part else self.advisory.end_steps(transaction)
        self.counts["commits"] += bool(transaction.contacted)
        await self.advisory.confirm_release(released)

    def abort(self, transaction: Transaction) -> None:
        """Roll back without waiting. A node that misses the message finds out within a few seconds."""
        if not transaction.is_committing and self.running.pop(transaction.id, None) is not None:
            self.fail(transaction, "its session has ended it")
            if not transaction.is_part:
                self.advisory.end_steps(transaction)
                self.counts["rollbacks"] += bool(transaction.contacted)

    async def roll_back(self, transaction: Transaction) -> None:
        """Do what :meth:`abort` does, and wait briefly until the locks are free for the client's next statement."""
        released = self.advisory.end_steps(transaction)
        self.abort(transaction)
        await self.advisory.confirm_release(released)

        async def confirm(node_id: str) -> None:
            with suppress(*PASSING_ERRORS):
                await self._cluster.transport.request(node_id, messages.ABORT, Ids([transaction.id]), timeout_s=1.0)

        await run_concurrently(
            [node_id for node_id in transaction.contacted if node_id != self._cluster.node_id], confirm
        )

    def fail(self, transaction: Transaction, reason: str) -> None:
        """Release the row locks of a transaction that is not committing. Its session gets 40001 with the reason."""
        if not transaction.is_committing:
            transaction.fail(reason)
            self._send_abort(transaction, transaction.contacted)
            self._release_log(transaction)

    def _release_log(self, transaction: Transaction) -> None:
        if transaction.undo_log is not None:
            self.undo_logs.release(transaction.undo_log)

    def _send_abort(self, transaction: Transaction, node_ids: Iterable[str]) -> None:
        for node_id in node_ids:
            if node_id == self._cluster.node_id:
                self._participant.abort(transaction.id)
            else:
                self._cluster.transport.notify(node_id, messages.ABORT, Ids([transaction.id]))

    async def undo(self, transaction: Transaction, first_step: int) -> None:
        """Remove the writes and locks from a step on, as ROLLBACK TO does. Raises TransactionAborted."""
        transaction.step += 1
        transaction.keys.undo(first_step)
        await self._send_undo(transaction, Undo(transaction.make_stamp(), first_step))
        await self.advisory.confirm_release(self.advisory.end_steps(transaction, first_step))
        transaction.check()

    def undo_soon(self, transaction: Transaction, first_step: int) -> None:
        """Start :meth:`undo` without waiting. The transaction must call that too before its next statement."""
        if transaction.failure is None and self._nursery is not None:
            transaction.step += 1
            self.advisory.end_steps(transaction, first_step)
            self._nursery.start_soon(self._send_undo, transaction, Undo(transaction.make_stamp(), first_step))

    async def _send_undo(self, transaction: Transaction, request: Undo) -> None:
        transaction.moves = [moved for moved in transaction.moves if moved.step < request.first_step]
        nodes = [node_id for node_id, step in transaction.contacted.items() if step >= request.first_step]
        try:
            await run_concurrently(
                nodes, lambda node_id: self._cluster.transport.request(node_id, messages.UNDO, request)
            )
        except BaseException as error:
            self.fail(transaction, "a node could not return to its savepoint")
            if not isinstance(error, (*PASSING_ERRORS, CrateError)):
                raise

    def _apply_state(self, _old: ClusterState, new: ClusterState) -> None:
        for transaction in self.running.values():
            if transaction.failure is None and not transaction.is_committing:
                transaction.check_primaries(new)
                if transaction.failure is not None:
                    self._send_abort(transaction, transaction.contacted)
                    self._release_log(transaction)

    def _on_loss(self, transaction_id: str, reason: str) -> None:
        if (transaction := self.running.get(transaction_id)) is not None:
            self.fail(transaction, reason)

    def _on_blockers(self, _source: str, _request: Sessions) -> Sessions:
        return Sessions(list(self.queues.list_blockers() | self.advisory.keeper.list_blockers()))

    def _on_waits(self, _source: str, request: Sessions) -> WaitGroups:
        return WaitGroups(self.queues.list_waits(request.ids) + self.advisory.keeper.list_waits(request.ids))

    def _on_running(self, _source: str, request: Ids) -> Ids:
        def is_alive(key: str) -> bool:
            return key in self._pin_ids or (key in self.running and self.running[key].failure is None)

        return Ids(list(filter(is_alive, request.ids)))

    # --- the views of statements: see cratepy.shards.transactions.pins ---

    async def pin(self, context: StatementContext, shards: Collection[ShardId]) -> int:
        """Fix what a job sees of some shards, until the next call or :meth:`unpin`. Raises CrateError.

        Return the newest cluster state on which a commit in the views may depend, as one to a new partition does.
        """
        # Each attempt begins by doubling the time, so the first one gets PIN_HOLD_FIRST_S.
        hold_s = PIN_HOLD_FIRST_S / 2

        async def attempt() -> int:
            nonlocal hold_s
            hold_s = min(2 * hold_s, PIN_HOLD_MAX_S)
            self.unpin(context.job_id)
            try:
                return await self._pin_once(context, shards, hold_s)
            except BaseException:
                self.unpin(context.job_id)
                raise

        return await retry_through_failover(attempt, self._cluster)

    async def _pin_once(self, context: StatementContext, shards: Collection[ShardId], hold_s: float) -> int:
        """Pin the shards on all their nodes, ask the commit table about undecided commits, and open the views."""
        state, transport = self._cluster.state, self._cluster.transport
        by_node: dict[str, list[ShardId]] = {}
        for shard in shards:
            # The statement fails or is planned again if it really reads a shard that has no primary.
            if (target := find_primary(state, shard)) is not None:
                by_node.setdefault(target.node_id, []).append(shard)
        pin_id, nodes, stamp = self._clock.new_id(), sorted(by_node), self._get(context).make_stamp()
        self._pinned[context.job_id] = pin_id, nodes
        self._pin_ids.add(pin_id)
        # A single node need not hold back commits for others. With 0, it opens the views in the same request.
        hold_s = hold_s if len(nodes) > 1 else 0
        replies: list[Pinned] = []

        async def pin(node_id: str) -> None:
            request = Pin(
                job_id=context.job_id, pin_id=pin_id, transaction=stamp, shards=by_node[node_id], hold_s=hold_s
            )
            replies.append(await transport.request(node_id, messages.PIN, request, reply_type=Pinned))

        await run_concurrently(nodes, pin)
        if hold_s:
            undecided = {key for reply in replies for key in reply.undecided}
            request = OpenViews(pin_id, await ask_decided(self._cluster, undecided) if undecided else None)
            await run_concurrently(nodes, lambda node_id: transport.request(node_id, messages.OPEN_VIEWS, request))
        return max((reply.state_version for reply in replies), default=0)

    def is_pinned(self, job_id: str) -> bool:
        return job_id in self._pinned

    def unpin(self, job_id: str) -> None:
        """Release the views of a job, if it has any."""
        pin_id, nodes = self._pinned.pop(job_id, ("", []))
        self._pin_ids.discard(pin_id)
        for node_id in nodes:
            if node_id == self._cluster.node_id:
                self.pins.unpin([pin_id])
            else:
                self._cluster.transport.notify(node_id, messages.UNPIN, Ids([pin_id]))
