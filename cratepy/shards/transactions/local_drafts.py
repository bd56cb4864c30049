"""Keeps track of the transactions that have drafts on this node's primaries. Use it only on the event loop.

A *draft* is what one transaction has written and locked on one shard. Its first request there creates it
(:meth:`LocalDrafts.join`), and `participant` takes the transaction through its phases::

    OPEN ─► PREPARED ─► COMMITTED ─► ENDED

A rollback ends it from one of the first two. If this node decides on the rollback, as when a primary moves, the
transaction is *lost*. Its entry then stays for a while without drafts, so that its next request gets the reason.

The *handler node* is that of the session. The *commit table* records the commits that span several shards, so that a
new primary can complete them. A request's *stamp* names its transaction and its *step*, which rises with each
savepoint.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from enum import Enum, auto

import trio

from cratepy import limits
from cratepy.errors import ShardUnavailable, StaleRouting, TransactionAborted, UnsupportedFeature
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.resources.user_shares import Portion
from cratepy.shards.transactions.messages import SessionId, ShardId, Split
from cratepy.storage.drafts.changes import DraftChanges
from cratepy.storage.drafts.draft import Draft, DraftBudget, make_draft_pool
from cratepy.storage.shard import Shard


class Phase(Enum):
    """How far a transaction has got on one node."""

    OPEN = auto()
    #: It may have committed, so only its handler node or the commit table can end it.
    PREPARED = auto()
    #: Its rows have to be written, and stay locked until they are.
    COMMITTED = auto()
    ENDED = auto()


@dataclass(slots=True, eq=False)
class HeldDraft:
    """A draft with its primary, and its changes once it is prepared."""

    copy: Shard
    draft: Draft
    changes: DraftChanges | None = None

    @property
    def shard(self) -> ShardId:
        return self.copy.table_uuid, self.copy.shard


@dataclass(slots=True, eq=False, kw_only=True)
class LocalTransaction:
    """One transaction's drafts on this node."""

    id: str
    session: SessionId
    #: The time on trio's clock at which it came here, or was lost.
    since: float
    drafts: dict[ShardId, HeldDraft] = field(default_factory=dict)
    budget: DraftBudget
    phase: Phase = Phase.OPEN
    #: Requests of earlier steps are refused, because a ROLLBACK TO has overtaken them.
    first_step: int = 0
    #: How often it has been prepared, each time for another ticket.
    prepare_count: int = 0
    #: True if no other node takes part in its commit.
    is_alone: bool = False
    #: True while its rows are being written.
    is_applying: bool = False
    #: Its place in the order of commits, or -1 if it has committed as a single record.
    order: int | None = None
    #: Why this node has rolled it back.
    loss: str = ""

    def list_locking(self) -> list[HeldDraft]:
        """Return the drafts that have not been released yet."""
        return [held for held in self.drafts.values() if not held.draft.is_dropped]


class LocalDrafts:
    """Creates and removes the drafts of this node."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self.transactions: dict[str, LocalTransaction] = {}
        #: Those that are prepared or committed, in the order of their prepares.
        self.committing: dict[str, LocalTransaction] = {}
        self._memory = make_draft_pool()
        #: Is called after a draft has given up locks, with the ids whose deletion it has committed.
        self.on_release: Callable[[HeldDraft, Collection[str]], None] = lambda _held, _deleted: None
        #: Is called with the id of a transaction that this node has rolled back, and the reason.
        self.on_loss: Callable[[str, str], None] = lambda _id, _reason: None
        #: Returns True if a transaction may not begin to use a shard now.
        self.holds_back: Callable[[ShardId, str], bool] = lambda _shard, _id: False
        self._changed = trio.lowlevel.ParkingLot()

    def find(self, stamp: TransactionStamp) -> LocalTransaction | None:
        """Return the transaction of a request if it has been here. Raises TransactionAborted if it has been lost."""
        local = self.transactions.get(stamp.id)
        # The stamp lists the nodes that have confirmed a write or a lock, so this one has lost its entry.
        if local is None and self._node_id in stamp.nodes:
            raise make_abort_error("a node has lost its uncommitted rows and its locks")
        if local is not None and local.loss:
            raise make_abort_error(local.loss)
        return local

    def get_or_begin(self, stamp: TransactionStamp) -> LocalTransaction:
        if (local := self.find(stamp)) is None:
            local = self.transactions[stamp.id] = LocalTransaction(
                id=stamp.id,
                session=(stamp.handler_id, stamp.session_id),
                since=trio.current_time(),
                budget=DraftBudget(Portion(self._memory, stamp.user)),
            )
        return local

    def join(self, copy: Shard, stamp: TransactionStamp) -> Draft:
        """Return the transaction's draft on a primary, creating it if necessary. Raises CrateError."""
        local, shard = self.get_or_begin(stamp), (copy.table_uuid, copy.shard)
        if local.phase is not Phase.OPEN:
            raise make_abort_error("its request arrived too late")
        if (held := local.drafts.get(shard)) is not None and not held.copy.is_same_copy(copy):
            self.give_up(local, held, f"the primary of [{copy.definition.name}][{copy.shard}] has changed")
            # If the old draft had locks, the transaction is now lost, and this raises. Otherwise it gets a new draft.
            return self.join(copy, stamp)
        if held is None:
            if not copy.is_synchronous:
                raise UnsupportedFeature(
                    f"A transaction cannot write or lock rows of {copy.definition.name}, whose translog.durability is "
                    "ASYNC. Change that to REQUEST, or SET transactions = off"
                )
            held = local.drafts[shard] = HeldDraft(copy.without_view(), Draft(stamp.id, local.budget, copy.cache))
            held.draft.first_step, held.draft.began_ms = local.first_step, stamp.began_ms
            with copy.drafts_lock:
                copy.drafts.add(held.draft)
            held.draft.is_held_back = True
        # A new draft refuses writes while its shard is drained before a move (see `draining`). Each request asks again
        # until the draft has been let in once. From then on, it is never held back.
        if held.draft.is_held_back:
            held.draft.is_held_back = self.holds_back(shard, stamp.id)
        return held.draft

    def split(self, request: Split) -> None:
        """Move some drafts to a new transaction. If they have been lost, its prepare fails."""
        local, stamp = self.transactions.get(request.transaction_id), request.part
        if local is None or local.phase is not Phase.OPEN:
            return
        drafts = {shard: local.drafts.pop(shard) for shard in list(local.drafts) if shard[0] in request.table_uuids}
        if drafts:
            self.transactions[stamp.id] = LocalTransaction(
                id=stamp.id, session=local.session, since=local.since, drafts=drafts, budget=local.budget
            )
        for held in drafts.values():
            with held.copy.drafts_lock:
                held.copy.drafts.hand_over(held.draft, stamp.id)
            self.announce(held)  # Its waiters know it by its former id.

    def release(self, held: HeldDraft, committed: DraftChanges | None = None) -> None:
        """Remove a draft from its shard, and let the next writers have its rows."""
        if held.draft.is_dropped:
            return
        deleted = () if committed is None else committed.deleted_ids
        with held.copy.drafts_lock:
            # A row that was deleted and inserted again is a new row, so its waiters must treat it as deleted.
            if committed is not None and committed.reinserted_ids:
                held.copy.drafts.note_reinserted(committed.reinserted_ids, committed.bases)
                deleted = [*deleted, *committed.reinserted_ids]
            held.copy.drafts.remove(held.draft)
        self.announce(held, deleted)

    def end(self, local: LocalTransaction) -> None:
        """Release all that a transaction still holds, and forget it."""
        local.phase = Phase.ENDED
        self.transactions.pop(local.id, None)
        self.committing.pop(local.id, None)
        for held in local.drafts.values():
            self.release(held)

    def lose(self, local: LocalTransaction, reason: str) -> None:
        """Roll back a transaction that cannot have committed, and remember that for its next requests."""
        self.end(local)
        local.loss, local.since, local.drafts = reason, trio.current_time(), {}
        self.transactions[local.id] = local
        self.on_loss(local.id, reason)

    def give_up(self, local: LocalTransaction, held: HeldDraft, reason: str) -> None:
        """Drop a draft whose primary is going away. If it has committed, the next primary gets it from the table."""
        self.release(held)
        # Each written row is locked too, so a draft without locks is empty, and the transaction can go on.
        if local.phase is Phase.OPEN and held.draft.locks:
            self.lose(local, reason)
        elif local.phase is Phase.OPEN:
            del local.drafts[held.shard]

    def announce(self, held: HeldDraft, deleted: Collection[str] = ()) -> None:
        """Wake those who wait for a draft, which has given up locks."""
        self.on_release(held, deleted)
        self.wake_conditions()

    def wake_conditions(self) -> None:
        """Have the callers of :meth:`wait_until` test their conditions again."""
        if self._changed:
            self._changed.unpark_all()

    async def wait_until(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Wait for a condition on drafts, and return False if it does not hold in time."""
        with trio.move_on_after(timeout_s):
            while not condition():
                await self._changed.park()
        return condition()

    async def wait_for_commits(self, copy: Shard, ids: Collection[str] = ()) -> None:
        """Wait until a primary has all commits from before its time, and those of these rows that have begun.

        Raises ShardUnavailable, and StaleRouting if it stops being the primary.
        """
        drafts = copy.drafts
        committing = drafts.list_committing(ids) if ids else []
        # A new primary is recovering until it has fetched its predecessor's commits from the commit table.
        if not drafts.is_recovering and not committing:
            return

        def is_gone() -> bool:
            return not copy.is_primary or copy.is_closing

        def are_applied() -> bool:
            return is_gone() or (not drafts.is_recovering and all(draft.is_dropped for draft in committing))

        if not await self.wait_until(are_applied, limits.COMMIT_WAIT_S):
            raise ShardUnavailable(
                f"[{copy.definition.name}][{copy.shard}] cannot finish its last commits. Check that {COMMIT_TABLE} has "
                "a primary in sys.allocations, and that no disk is full"
            )
        if is_gone():
            raise StaleRouting(f"{copy} is no longer the primary")


def make_abort_error(reason: str) -> TransactionAborted:
    """Return the error for a transaction that the database has rolled back."""
    return TransactionAborted(f"The transaction was rolled back, because {reason}. Run it again")
