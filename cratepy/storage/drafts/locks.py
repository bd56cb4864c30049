"""Holds the drafts of one shard, and finds out whether a write has to wait for one of them.

A *draft* is what one transaction has written and locked on the shard, and ``holders`` finds those that have a key. A
writer that has waited for a key, and cannot lock it, gets a short *reservation* instead.

Nothing waits here. A write that meets a lock raises :class:`RowLocked` without any effect, and its statement queues in
:mod:`cratepy.shards.transactions.lock_queues`.

``writer`` is the draft of the transaction that wants to write, or None for a writer without one. The keys of a draft's
``bases`` are the ids that it has written, and a base of None means that the row is new. Its ``claims`` are its unique
keys. The *commit table* keeps the changes of recent commits, so that a new primary can apply them again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

import msgspec

from cratepy.errors import StaleRouting, TransactionAborted
from cratepy.model.plan.transactions import LockMode, TransactionStamp
from cratepy.runtime.clock import Clock
from cratepy.storage.drafts.draft import BaseVersion, Draft
from cratepy.storage.drafts.holders import HolderIndex, LockKey

#: Uncommitted rows get sequence numbers from here on, so that none is taken for the version of a committed row.
FIRST_DRAFT_SEQ_NO: Final = 2**52
#: How many ids a shard remembers as deleted and inserted again. A statement that has found an older version of one that
#: is forgotten takes the new row for an update of the old one.
REINSERTED_IDS_MAX: Final = 1_000


class Blocker(msgspec.Struct, frozen=True, array_like=True):
    """What a write has to wait for. Without a mode, a key or a holder, that is the recovery of the shard's commits."""

    #: If this is set, the writer has to queue for a lock on its rows.
    mode: LockMode | None = None
    #: If this is set, it waits until this transaction's draft has another revision.
    holder: str = ""
    revision: int = 0
    #: If this is set, it queues for an id or a unique key that another transaction may or may not keep.
    key: LockKey | None = None


class RowLocked(StaleRouting):
    """A transaction holds a row or a key. As with stale routing, nothing was written, and a task has to try again."""

    def __init__(self, blocker: Blocker) -> None:
        super().__init__("a row is locked")
        self.blocker = blocker


@dataclass(frozen=True, slots=True, eq=False)
class Reservation:
    """Keys that transactions leave to one writer. It is that writer's *turn* unless it spares some transactions."""

    keys: set[LockKey]
    until: float
    #: Transactions that began up to this time may still lock them.
    spares_until_ms: int
    #: The writer's transaction, if it has one.
    owner: str


class ShardDrafts:
    """The drafts of one primary. Change them only under its write lock."""

    __slots__ = (
        "_clock",
        "_reinserted",
        "_reserved",
        "by_id",
        "holders",
        "is_active",
        "is_recovering",
        "next_seq_no",
        "recorded",
    )

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: The open drafts by transaction. Only the event loop changes it, and may iterate over it.
        self.by_id: dict[str, Draft] = {}
        self.holders: HolderIndex[Draft] = HolderIndex()
        #: The committed drafts that the commit table still has. A new primary would apply those again, and thereby
        #: bring back an inserted row that has since been deleted. Such a delete therefore waits.
        self.recorded: dict[str, Draft] = {}
        #: True until the copy, as a primary, has applied the commits that its predecessor may have missed.
        self.is_recovering = False
        #: False if no insert or update can have to wait, which is the only test that those pay for.
        self.is_active = False
        self.next_seq_no = FIRST_DRAFT_SEQ_NO
        self._reserved: list[Reservation] = []
        #: The last sequence number of the deleted row, for the ids that recent commits have inserted again.
        self._reinserted: dict[str, int] = {}

    def add(self, draft: Draft) -> None:
        self.by_id[draft.transaction_id], draft.holders = draft, self.holders
        self.is_active = True

    def hand_over(self, draft: Draft, transaction_id: str) -> None:
        """Give a draft to another transaction, without releasing its locks."""
        self.by_id[transaction_id] = draft
        del self.by_id[draft.transaction_id]
        draft.transaction_id = transaction_id

    def remove(self, draft: Draft) -> None:
        """Release a draft's locks."""
        draft.drop()
        del self.by_id[draft.transaction_id]
        self.holders.remove(draft)
        self._update_activity()

    def note_reinserted(self, ids: Sequence[str], bases: Mapping[str, BaseVersion]) -> None:
        """Remember that a commit has deleted these rows, and inserted others with their ids."""
        for row_id in ids[-REINSERTED_IDS_MAX:]:
            self._reinserted.pop(row_id, None)
            if base := bases[row_id]:
                self._reinserted[row_id] = base[0]
        while len(self._reinserted) > REINSERTED_IDS_MAX:
            del self._reinserted[next(iter(self._reinserted))]

    def is_deleted(self, row_id: str, seen_seq_no: int) -> bool:
        """Return True if a version that a statement has seen belongs to an earlier row than the one that has its id."""
        return seen_seq_no <= self._reinserted.get(row_id, -1)

    def set_recovering(self, is_recovering: bool) -> None:
        self.is_recovering = is_recovering
        self._update_activity()

    def _update_activity(self) -> None:
        self.is_active = self.is_recovering or bool(self.by_id or self._reserved)

    def get_open(self, stamp: TransactionStamp) -> Draft:
        """Return the draft for a request. Raises TransactionAborted."""
        if (draft := self.by_id.get(stamp.id)) is None:
            raise TransactionAborted("The transaction has been rolled back")
        draft.check_open(stamp.step)
        return draft

    def list_holders(self, ids: Collection[str], mode: LockMode, writer: Draft | None) -> Iterator[tuple[str, Draft]]:
        """Yield each of the rows with each other draft that keeps the writer from locking it."""
        held = {} if writer is None else writer.locks
        # The modes that conflict are those from this one on.
        for row_id, draft in self.holders.find(ids, LockMode.UPDATE + 1 - mode, writer):
            # A writer that holds the row in this mode or a stronger one already does not wait again.
            if held.get(row_id, 0) < mode:
                yield row_id, draft

    def list_held(self, ids: Collection[str], mode: LockMode, writer: Draft | None) -> set[str]:
        """Return the rows of :meth:`list_holders`. For one row, this does not visit all who share it."""
        found = (row_id for row_id, _ in self.list_holders(ids, mode, writer))
        return set(islice(found, 1) if len(ids) == 1 else found)

    def list_writers[Key: LockKey](self, keys: Collection[Key], writer: Draft | None) -> Iterator[tuple[Key, Draft]]:
        """Yield each of some ids and unique keys with the other draft that has written it, if there is one."""
        for key, draft in self.holders.find(keys, LockMode.NO_KEY_UPDATE, writer):
            if key in draft.bases or key in draft.claims:
                yield key, draft

    def list_reserved(self, keys: Collection[LockKey], writer: Draft | None, *, only_turns: bool) -> list[LockKey]:
        """Return those of the keys that a writer has to leave to another one."""
        if not self._reserved:
            return []
        now = self._clock.monotonic()
        running = [
            reserved
            for reserved in self._reserved
            if reserved.until > now and not (only_turns and reserved.spares_until_ms >= 0)
        ]
        if writer is None:
            return [key for reserved in running for key in reserved.keys.intersection(keys)]
        return [
            key
            for reserved in running
            if writer.began_ms > reserved.spares_until_ms and writer.transaction_id != reserved.owner
            for key in reserved.keys.intersection(keys)
            if key not in writer.locks and key not in writer.claims
        ]

    def reserve(
        self, keys: Collection[LockKey], duration_s: float, *, spares_until_ms: int = -1, owner: str = ""
    ) -> Reservation:
        """Keep transactions from taking keys for a while, or a writer that cannot lock them could wait for ever."""
        reserved = Reservation(set(keys), self._clock.monotonic() + duration_s, spares_until_ms, owner)
        self._reserved, self.is_active = [*self._reserved, reserved], True
        return reserved

    def end_reservation(self, reserved: Reservation) -> None:
        """Remove a reservation, which then has no keys. One that has lapsed has to be removed too."""
        reserved.keys.clear()
        self._reserved = [other for other in self._reserved if other is not reserved]
        self._update_activity()

    def check_rows(self, ids: Collection[str], mode: LockMode, writer: Draft | None) -> None:
        """Raise RowLocked unless the writer may change these existing rows."""
        # A write without a transaction does not say whose it is, so it passes all reservations.
        if any(self.list_holders(ids, mode, writer)) or (writer and self.list_reserved(ids, writer, only_turns=False)):
            raise RowLocked(Blocker(mode))

    def check_keys(self, keys: Collection[LockKey], writer: Draft | None) -> None:
        """Raise RowLocked if it depends on another writer whether these ids or unique keys exist."""
        for key, _ in self.list_writers(keys, writer):
            raise RowLocked(Blocker(key=key))
        if writer is not None and (reserved := self.list_reserved(keys, writer, only_turns=True)):
            raise RowLocked(Blocker(key=min(reserved, key=str)))

    def check_deletes(self, ids: Collection[str]) -> None:
        """Raise RowLocked if the commit table still has the insert of one of these rows."""
        for draft in self.recorded.values():
            if any(draft.bases[row_id] is None for row_id in draft.bases.keys() & ids):
                raise RowLocked(Blocker(None, draft.transaction_id, draft.revision))

    def may_lack_commit(self, ids: Collection[str]) -> bool:
        """Return True if one of these rows may have a committed version that the shard has not written yet."""
        return self.is_active and (self.is_recovering or bool(self.list_committing(ids)))

    def list_committing(self, ids: Collection[str]) -> list[Draft]:
        """Return the drafts that may have committed a newer version of one of these rows."""
        return list(dict.fromkeys(draft for _, draft in self.list_writers(ids, None) if draft.is_prepared))
