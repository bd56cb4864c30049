"""Ends on this node what a failure has left open, and removes applied parts from the commit table.

- A new primary asks the commit table for its parts, and applies them before it serves.
- Drafts whose handler node no longer runs their transaction are dropped. If they are prepared, the table decides.

A *part* is the changes of one commit to one shard, and a *draft* is a transaction's uncommitted rows and locks on one
primary. The *handler node* is that of the session. Only *marked* tables have ever used the commit table.

If a primary dies after a commit was decided, but before it has written its part, its successor thus finds that part in
the table. A part applies only to the row versions that it names, so applying it twice does no harm.

The *commit table* is the internal table in which one write decides a commit. A copy with ``is_recovering`` serves no
requests until it has asked that table. A *pin* is a statement's fixed view of some shards, and ends like a draft if its
handler node no longer knows it. Each background task returns a `Pause`, which says when its next round begins.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.tasks import run_concurrently, run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.commit_table import CommitTable, make_part_id, send_to_commit_table
from cratepy.shards.transactions.local_drafts import HeldDraft, LocalDrafts, LocalTransaction, Phase
from cratepy.shards.transactions.messages import AskForParts, Ids, Part, Parts, ShardId
from cratepy.shards.transactions.participant import Participant
from cratepy.shards.transactions.pins import LocalPins
from cratepy.shards.transactions.primaries import PASSING_ERRORS, find_local_primary, find_primary, get_leased_primary
from cratepy.storage.drafts.changes import decode_changes
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: How often a node asks whether the transactions and pins that are older than this are still running.
TRANSACTION_CHECK_S: Final = 1.0
#: How many it asks about at a time. An end goes unnoticed only if a connection breaks or a node leaves, so it asks
#: about all of them for a while after that.
CHECKED_TRANSACTIONS_MAX: Final = 32
CHECK_ALL_S: Final = 15.0
#: How long it waits for that answer before it takes the handler node for lost.
HANDLER_PATIENCE_S: Final = 10.0
#: How long the reason for a rollback is kept, which is longer than any request of the transaction is under way.
LOSS_KEPT_S: Final = 2 * limits.REQUEST_TIMEOUT_S
#: Applied parts are gathered for this long and deleted together, unless somebody waits for that.
FORGET_DELAY_S: Final = 0.1
#: The pause after the commit table could not be reached.
RECOVERY_RETRY_S: Final = 0.1

_EXPECTED_ERRORS: Final = (*PASSING_ERRORS, CrateError)


class TransactionRecovery:
    """The background tasks of a node's drafts."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        durability: Durability,
        drafts: LocalDrafts,
        pins: LocalPins,
        participant: Participant,
        table: CommitTable,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability
        self._drafts = drafts
        self._pins = pins
        self._participant = participant
        self._table = table
        self._applied: list[HeldDraft] = []
        self._has_applied = trio.Event()
        self._is_urgent = trio.Event()
        self._state_changed = trio.Event()
        #: The tables whose new primaries have to ask. It is ahead of the visible cluster state.
        self._marked = frozenset(cluster.state.transactional_tables)
        self._has_had_state = False
        #: The ids of the transactions and pins whose check is due, and the time until which all are checked each time.
        self._unchecked: list[str] = []
        self._checks_all_until = 0.0
        cluster.transport.on_disconnect(lambda _node_id: self._check_all_soon())
        cluster.transport.on_incoming_closed(lambda _node_id: self._check_all_soon())
        participant.on_applied = self._note_applied
        store.before_opening(self._gate_new_copy)
        cluster.add_applier(self._apply_state)

    def start(self, nursery: trio.Nursery) -> None:
        tasks = self._cluster.tasks
        nursery.start_soon(tasks.repeat, Task.COMMIT_RECOVERY, self._recover_primaries)
        nursery.start_soon(tasks.repeat, Task.COMMIT_CLEANUP, self._forget_parts)
        nursery.start_soon(tasks.run_every, Task.TRANSACTION_WATCH, TRANSACTION_CHECK_S, self._end_abandoned)

    # --- new primaries ---

    def _gate_new_copy(self, copy: Shard) -> None:
        """Keep a copy that is being opened from serving before it has asked the commit table."""
        if copy.table_uuid in self._marked:
            copy.drafts.set_recovering(True)

    def _apply_state(self, old: ClusterState, new: ClusterState) -> None:
        """Make every copy ask before it serves, unless it stays the primary, and so has seen all prepares."""
        self._marked = frozenset(new.transactional_tables)
        is_first, self._has_had_state = not self._has_had_state, True
        if old.nodes != new.nodes:
            self._check_all_soon()

        def stays_primary(copy: Shard) -> bool:
            shard = copy.table_uuid, copy.shard
            target = find_primary(new, shard)
            return (
                target is not None and target.allocation_id == copy.allocation_id and target == find_primary(old, shard)
            )

        for table_uuid in new.transactional_tables:
            # No primary of a table can have changed if its entry and the list of nodes are the same objects as before.
            if not is_first and old.tables.get(table_uuid) is new.tables.get(table_uuid) and old.nodes is new.nodes:
                continue
            for copy in self._store.shards_of(table_uuid):
                if is_first or not stays_primary(copy):
                    with copy.drafts_lock:
                        copy.drafts.set_recovering(True)
        for local in list(self._drafts.transactions.values()):
            for held in local.list_locking():
                if not stays_primary(held.copy):
                    self._give_up(local, held)
        if self._marked:
            self._state_changed.set()

    def _give_up(self, local: LocalTransaction, held: HeldDraft) -> None:
        self._pins.cancel_unopened(held.shard)
        reason = f"[{held.copy.definition.name}][{held.copy.shard}] has been moved, replaced or dropped"
        self._drafts.give_up(local, held, reason)

    async def _recover_primaries(self) -> Pause:
        """Ask the commit table for the parts of all new primaries on this node, and apply them."""
        self._state_changed = trio.Event()
        terms: dict[Shard, int] = {}
        state, is_waiting = self._cluster.state, False
        for table_uuid in state.transactional_tables:
            for copy in self._store.shards_of(table_uuid):
                target = find_primary(state, (table_uuid, copy.shard)) if copy.drafts.is_recovering else None
                if target is not None and target.allocation_id == copy.allocation_id:
                    is_waiting = True
                    # The state may name a copy that has not taken up its role yet. A later round gets that one.
                    if copy.is_primary:
                        terms[copy] = target.primary_term
        if terms:
            with suppress(*_EXPECTED_ERRORS):
                parts = await self._ask_for_parts([(copy.table_uuid, copy.shard) for copy in terms])
                for copy, term in terms.items():
                    with suppress(*_EXPECTED_ERRORS):
                        await self._recover(copy, term, parts)
        return (
            Pause(RECOVERY_RETRY_S, self._state_changed.wait) if is_waiting else Pause(until=self._state_changed.wait)
        )

    async def _recover(self, copy: Shard, term: int, all_parts: list[Part]) -> None:
        """Apply the parts of one new primary, and let it serve if it is still the primary of that term."""
        shard = copy.table_uuid, copy.shard
        if parts := [part for part in all_parts if part.shard == shard]:
            for part in parts:
                changes = await run_in_thread(decode_changes, part.changes)
                await run_in_thread(partial(copy.apply_changes, changes, primary_term=term))
            await self._durability.wait([(copy, copy.position)])
            await self._send_forget([make_part_id(part.transaction_id, shard) for part in parts])
        if get_leased_primary(self._cluster, self._store, shard) == (copy, term):
            with copy.drafts_lock:
                copy.drafts.set_recovering(False)
            self._drafts.wake_conditions()

    async def _ask_for_parts(self, shards: list[ShardId]) -> list[Part]:
        reply: Parts = await send_to_commit_table(self._cluster, messages.PARTS, AskForParts(shards), Parts)
        return reply.parts

    # --- applied parts ---

    def _note_applied(self, held: HeldDraft) -> None:
        self._applied.append(held)
        self._has_applied.set()

    def hurry_forgetting(self) -> None:
        """Delete the applied parts without the usual delay."""
        self._is_urgent.set()

    async def _forget_parts(self) -> Pause:
        """Delete a batch of applied parts from the commit table, once their rows are durable on their shards."""
        if not self._applied:
            self._has_applied = trio.Event()
            return Pause(until=self._has_applied.wait)
        with trio.move_on_after(FORGET_DELAY_S):
            await self._is_urgent.wait()
        self._is_urgent = trio.Event()
        applied = self._applied[: limits.WRITE_BATCH_ROWS]
        # Only the parts of copies that are still serving as primaries are deleted here. The others stay for the next
        # primary, which may lack their rows. That may be the same copy, if it is recovering.
        current = [held for held in applied if self._is_primary(held) and not held.copy.drafts.is_recovering]
        try:
            await self._durability.wait(
                [(copy, copy.position) for copy in dict.fromkeys(held.copy for held in current)]
            )
            if current:
                await self._send_forget([make_part_id(held.draft.transaction_id, held.shard) for held in current])
        except _EXPECTED_ERRORS:
            return Pause(RECOVERY_RETRY_S)
        del self._applied[: len(applied)]
        for held in applied:
            with held.copy.drafts_lock:
                # The deletes of the inserted rows have waited for this entry, and may now go on.
                held.copy.drafts.recorded.pop(held.draft.transaction_id, None)
        for held in applied:
            self._drafts.announce(held)
        return Pause(0)

    async def _send_forget(self, part_ids: list[str]) -> None:
        await send_to_commit_table(self._cluster, messages.FORGET, Ids(part_ids), Ids)

    def _is_primary(self, held: HeldDraft) -> bool:
        return find_local_primary(self._cluster, self._store, held.shard) is held.copy and held.copy.failure is None

    # --- abandoned transactions ---

    def _check_all_soon(self) -> None:
        self._checks_all_until = trio.current_time() + CHECK_ALL_S

    def _choose_checked(self) -> Collection[str]:
        """Return the ids of the transactions and pins to check now. Those that are committing are always among them."""
        checks_all = trio.current_time() < self._checks_all_until
        if checks_all or not self._unchecked:
            self._unchecked = [*self._drafts.transactions, *self._pins.pins]
        count = len(self._unchecked) if checks_all else CHECKED_TRANSACTIONS_MAX
        chosen = self._unchecked[:count]
        del self._unchecked[:count]
        return dict.fromkeys([*chosen, *self._drafts.committing])

    async def _end_abandoned(self) -> None:
        """Repeat the commits whose rows could not be written, and ask the handler nodes about all that lasts long."""
        now = trio.current_time()
        by_handler: dict[str, list[str]] = {}
        checked = self._choose_checked()
        for local in filter(None, map(self._drafts.transactions.get, checked)):
            for held in local.list_locking():
                if not self._is_primary(held):
                    self._give_up(local, held)
            # A transaction that this node has rolled back stays for a while, so that its requests get the reason.
            if local.loss and now - local.since > LOSS_KEPT_S:
                self._drafts.end(local)
            elif local.phase is Phase.COMMITTED and local.order is not None:
                with suppress(*_EXPECTED_ERRORS):
                    await self._participant.commit(local, local.order)
            elif not local.loss and now - local.since > TRANSACTION_CHECK_S:
                # A session's id begins with that of its handler node.
                by_handler.setdefault(local.session[0], []).append(local.id)
        for pin in filter(None, map(self._pins.pins.get, checked)):
            if now - pin.since > TRANSACTION_CHECK_S:
                by_handler.setdefault(pin.request.transaction.handler_id, []).append(pin.request.pin_id)
        if by_handler:
            await run_concurrently(sorted(by_handler), lambda node_id: self._check_with(node_id, by_handler[node_id]))
        with suppress(*_EXPECTED_ERRORS):
            await self._table.forget_dropped_tables()

    async def _check_with(self, handler_id: str, ids: list[str]) -> None:
        """End those of some transactions and pins that their handler node does not confirm."""
        running = Ids([])
        if handler_id in self._cluster.state.nodes:
            with suppress(*_EXPECTED_ERRORS):
                running = await self._cluster.transport.request(
                    handler_id, messages.RUNNING, Ids(ids), reply_type=Ids, timeout_s=HANDLER_PATIENCE_S
                )
        ended = sorted(set(ids).difference(running.ids))
        self._pins.unpin(ended)
        abandoned = list(filter(None, map(self._drafts.transactions.get, ended)))
        # The open transactions come first, because ending them needs no answer from the commit table.
        for local in sorted(abandoned, key=lambda local: local.phase is not Phase.OPEN):
            with suppress(*_EXPECTED_ERRORS):
                await self._resolve(local)

    async def _resolve(self, local: LocalTransaction) -> None:
        """Commit or drop the drafts of a transaction without its handler node."""
        prepare_count, parts = local.prepare_count, []
        # Unmarked tables need no question: to commit there, the transaction has to mark them, and then to prepare
        # again.
        shards = [shard for shard in local.drafts if shard[0] in self._marked]
        if local.phase is Phase.PREPARED and shards:
            parts = [part for part in await self._ask_for_parts(shards) if part.transaction_id == local.id]
        if parts:
            await self._participant.commit(local, parts[0].order)
        elif local.phase in (Phase.OPEN, Phase.PREPARED) and not local.is_applying:
            # The question keeps all earlier prepares from committing. One that has arrived meanwhile may still commit.
            if local.prepare_count == prepare_count:
                self._drafts.lose(local, "the node of a shard could not reach the node of the session")
