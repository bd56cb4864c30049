"""Prepares, applies and undoes the drafts of this node at the request of their handler nodes.

A *draft* is a transaction's uncommitted rows and locks on one primary, and the *handler node* is that of its session.

    prepare    freeze the drafts, check that the shards would accept them, and return their changes as *parts*
    apply      once the commit table has those parts, write them as ordinary rows, and release the locks
    undo       take back the writes and locks after a savepoint

A transaction that has only this node and needs one translog record is written during its prepare.

The *commit table* is the internal table in which one write decides a commit. ``local`` is a transaction's state on this
node, ``held`` is one of its drafts, and ``held.copy`` is the primary that has this draft. ``local.loss`` is the reason
if this node has rolled the transaction back. While the node has a *lease*, its primaries cannot have been replaced.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, NoMaster, OutcomeUnknown, ShardFailed, StaleRouting
from cratepy.model.cluster.references import is_linked_in_snapshot
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.primary.writer import as_outcome_unknown, check_writable
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.local_drafts import HeldDraft, LocalDrafts, LocalTransaction, Phase, make_abort_error
from cratepy.shards.transactions.messages import Apply, FindCommit, Ids, Part, Parts, Prepare, Split, Undo
from cratepy.shards.transactions.pins import LocalPins
from cratepy.shards.transactions.primaries import get_leased_primary, wait_for_state
from cratepy.storage.drafts.changes import collect_changes, encode_changes
from cratepy.storage.store import ShardStore

#: A transaction with more rows than this on a node is prepared, applied and undone on a thread.
#: ``_compute`` doubles the number, because it counts a written row both as a lock and as a buffered row.
INLINE_DRAFT_ROWS: Final = 64


class Participant:
    """The handlers for the requests that end a transaction or a part of it."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        durability: Durability,
        drafts: LocalDrafts,
        pins: LocalPins,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability
        self._drafts = drafts
        self._pins = pins
        #: Is called with each draft that has been applied, and that the commit table still has.
        self.on_applied: Callable[[HeldDraft], None] = lambda _held: None

    def register(self) -> None:
        transport = self._cluster.transport
        transport.register(messages.UNDO, Undo, self._on_undo)
        transport.register(messages.SPLIT, Split, lambda _source, request: self._drafts.split(request))
        transport.register(messages.ABORT, Ids, lambda _source, request: self.abort(request.ids[0]))
        transport.register(messages.PREPARE, Prepare, self._on_prepare, is_batched=True)
        transport.register(messages.APPLY, Apply, self._on_apply, is_batched=True)
        transport.register(messages.FIND_COMMIT, FindCommit, self._on_find_commit)

    def abort(self, transaction_id: str) -> None:
        """Drop the drafts of a transaction of which its handler node knows that it has not committed."""
        local = self._drafts.transactions.get(transaction_id)
        if local is not None and local.phase is not Phase.COMMITTED and not local.is_applying:
            self._drafts.end(local)

    async def _on_undo(self, _source: str, request: Undo) -> None:
        local, end_step = self._drafts.get_or_begin(request.transaction), request.transaction.step
        # Requests of the undone steps may still arrive. New drafts have to refuse them too.
        local.first_step = max(local.first_step, end_step)
        for held in local.list_locking():
            await _compute(local, partial(held.copy.undo_draft, held.draft, request.first_step, end_step))
            self._drafts.announce(held)

    async def _on_prepare(self, _source: str, request: Prepare) -> Parts:
        """Return the transaction's parts, or commit it here and return none if it needs only one record."""
        await wait_for_state(self._cluster, request.state_version)
        if not self._cluster.has_lease:
            with suppress(NoMaster):  # The drafts are checked below.
                await self._cluster.wait_lease()
        local = self._drafts.transactions.get(request.transaction_id)
        if local is None or local.loss:
            raise make_abort_error(
                "a node has lost its uncommitted rows and its locks" if local is None else local.loss
            )
        if local.phase is Phase.COMMITTED:
            raise StaleRouting("the request is a late repetition")
        drafts = self._freeze(local)
        local.is_alone = request.is_alone
        # A statement that is fixing its view of several nodes delays this commit, so that it cannot see half of it.
        await self._pins.hold_commit(local, request.state_version)
        changed = await _compute(local, partial(_collect, drafts))
        terms = [self._confirm(held) for held in drafts]
        await _compute(local, partial(_check, drafts, terms))
        # The transaction may have been rolled back during the waits above.
        if local.phase is not Phase.PREPARED:
            raise make_abort_error(local.loss or "its request arrived too late")
        is_single = request.is_alone and sum(held.changes.record_count for held in changed if held.changes) <= 1
        # A running snapshot must be able to pause the commits of tables with foreign keys, so those use the commit
        # table.
        if not is_single or is_linked_in_snapshot(self._cluster.state, (held.shard[0] for held in changed)):
            return Parts(await _compute(local, partial(_encode, local.id, changed)))
        await self._commit_alone(local, changed)
        return Parts([])

    def _freeze(self, local: LocalTransaction) -> list[HeldDraft]:
        """Make a transaction's drafts refuse further writes, and return those that hold anything."""
        local.phase = Phase.PREPARED
        local.prepare_count += 1
        self._drafts.committing[local.id] = local
        for held in list(local.drafts.values()):
            with held.copy.drafts_lock:
                held.draft.is_prepared = True
            if not held.draft.locks:
                self._drafts.release(held)
                del local.drafts[held.shard]
        return list(local.drafts.values())

    def _confirm(self, held: HeldDraft) -> int:
        """Return the term of a draft's primary. Raises StaleRouting unless the draft's locks still count."""
        copy, term = get_leased_primary(self._cluster, self._store, held.shard)
        if copy is not held.copy or held.draft.is_dropped:
            raise StaleRouting(f"{copy} has been opened again")
        return term

    async def _commit_alone(self, local: LocalTransaction, changed: Sequence[HeldDraft]) -> None:
        """Commit at most one record, which is atomic by itself. Raises OutcomeUnknown if it may have been written."""
        local.is_applying = True
        try:
            for held in changed:
                await self._write(local, held, is_decided=False)
            local.order = -1  # It has no place in the commit table.
            for held in changed:
                self._drafts.release(held, held.changes)
        except ShardFailed as error:
            raise OutcomeUnknown(error.message) from error
        finally:
            self._drafts.end(local)
        try:
            await self._durability.wait([(held.copy, held.copy.position) for held in changed])
        except CrateError as error:
            raise as_outcome_unknown(error) from error

    async def _on_apply(self, _source: str, request: Apply) -> Ids:
        """Write a committed transaction, and reply once it is durable on the shards of the request."""
        if (local := self._drafts.transactions.get(request.transaction_id)) is not None:
            await self.commit(local, request.order)
        # A new primary has no draft. It gets the rows from the commit table, which this waits for.
        written = []
        for shard in request.shards:
            copy, _ = get_leased_primary(self._cluster, self._store, shard)
            await self._drafts.wait_for_commits(copy)
            if request.transaction_id in copy.drafts.by_id:
                raise StaleRouting(f"{copy} is still writing the rows")
            written.append((copy, copy.position))
        await self._durability.wait(written)
        return Ids([])

    async def commit(self, local: LocalTransaction, order: int) -> None:
        """Write the rows of a transaction that the commit table has, and release its locks.

        If a shard cannot take its rows, they stay locked, its error is raised, and this has to be called again.
        """
        if local.is_applying or local.phase not in (Phase.PREPARED, Phase.COMMITTED):
            return
        local.phase, local.order, local.is_applying = Phase.COMMITTED, order, True
        failures: list[Exception] = []
        try:
            for held in local.list_locking():
                try:
                    await self._apply(local, held)
                except (CrateError, StaleRouting) as error:
                    failures.append(error)
        finally:
            local.is_applying = False
        if failures:
            raise failures[0]
        self._drafts.end(local)

    async def _apply(self, local: LocalTransaction, held: HeldDraft) -> None:
        assert held.changes is not None
        if held.changes.record_count:
            await self._write(local, held, is_decided=True)
            with held.copy.drafts_lock:
                # Until the commit table forgets this part, a new primary would apply it again. The entry makes deletes
                # of the inserted rows wait, since those rows would come back.
                held.copy.drafts.recorded[local.id] = held.draft
            self.on_applied(held)
        self._drafts.release(held, held.changes)

    async def _write(self, local: LocalTransaction, held: HeldDraft, *, is_decided: bool) -> None:
        """Write a draft's changes to its shard. ``is_decided`` says that the commit table has them."""
        assert held.changes is not None
        # A commit without the commit table is logged under the transaction's id, by which `FindCommit` finds it.
        copy, request_id = held.copy, "" if is_decided else local.id
        write = partial(copy.apply_changes, held.changes, primary_term=self._confirm(held), request_id=request_id)
        # A full write buffer and an idle shard, which has to open its files first, are too slow for the event loop.
        held.draft.applied_seq_no = await _compute(local, write, may_inline=not (copy.is_over_quota or copy.is_idle))

    async def _on_find_commit(self, _source: str, request: FindCommit) -> Ids:
        copy, _ = get_leased_primary(self._cluster, self._store, request.shard)
        if copy.replication.find_result(request.transaction_id) is None:
            return Ids([])
        await self._durability.wait([(copy, copy.position)])
        return Ids([request.transaction_id])


async def _compute[T](local: LocalTransaction, work: Callable[[], T], *, may_inline: bool = True) -> T:
    """Run work on a transaction's rows to its end, on the event loop if they are few."""
    rows = sum([len(held.draft.locks) + held.draft.buffer.row_count for held in local.drafts.values()])
    if may_inline and rows <= 2 * INLINE_DRAFT_ROWS and local.budget.size_bytes <= limits.WRITE_INLINE_BYTES:
        # run_if_warm returns None if the work has to move to a thread, because too much of its data is not cached. The
        # tuple tells that from work whose own result is None.
        if (done := run_if_warm(lambda: (work(),))) is not None:
            return done[0]
    with trio.CancelScope(shield=True):
        return await run_in_thread(work)
    raise AssertionError("nothing cancels the shielded scope")


def _collect(drafts: Sequence[HeldDraft]) -> list[HeldDraft]:
    """Give each draft its net changes, and return those that have any."""
    for held in drafts:
        held.changes = held.changes or collect_changes(held.draft, held.copy.layout)
    return [held for held in drafts if held.changes and held.changes.record_count]


def _check(drafts: Sequence[HeldDraft], terms: Sequence[int]) -> None:
    """Raise an error unless the shards would still accept the changes."""
    for held, term in zip(drafts, terms, strict=True):
        changes = held.changes
        if changes is not None and changes.record_count:
            check_writable(held.copy.definition, "index" if changes.ids else "delete")
            held.copy.check_changes(held.draft, changes, primary_term=term)


def _encode(transaction_id: str, drafts: Sequence[HeldDraft]) -> list[Part]:
    return [Part(transaction_id, held.shard, encode_changes(held.changes)) for held in drafts if held.changes]
