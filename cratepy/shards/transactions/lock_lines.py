"""Keeps the waiters of one primary in order, and decides who gets a row or a key that has become free.

Each waiter stands in the *line* of the first key that it cannot have. A line has a *lane* for each kind of waiter, such
that all of a lane have to wait if its first one has. A release therefore looks only at the fronts of the lines that
have waited for it, and costs the same with ten waiters as with thousands::

    row 7, held FOR SHARE by A and B     lane FOR UPDATE            C, D, E
                                         lane FOR UPDATE, sharing   A           A waits only for B, so it passes C

There are four kinds of waiter:

    a transaction that wants rows     locks them one by one, in their order, and keeps those that it has
    a writer without a transaction    can hold no lock; once all its rows are free, it gets a *turn* with them
    a writer of an uncommitted key    gets a turn once the key's transaction has committed it or given it up
    a waiter for one draft            goes on when that gives up locks, as for a commit that is under way

During a turn, the keys are reserved and their lines stand still. If all writers tried again instead, each commit on a
busy row would cost work for every client, and a distant one might never win.

A *draft* is a transaction's uncommitted rows and locks on one primary. The ``policy`` of a request says what to do
about a held row. ``wait`` queues for it. The others reply at once, and list such rows as *refused*: ``skip`` and
``nowait`` lock the remaining rows, ``probe`` locks none, and ``existing`` is like ``skip``, but also refuses the ids
that have no row.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, NamedTuple

import trio

from cratepy.errors import CrateError, StaleRouting
from cratepy.model.plan.transactions import LockMode
from cratepy.shards.transactions.messages import LockReply, LockRows
from cratepy.storage.drafts.draft import Draft
from cratepy.storage.drafts.holders import LockKey
from cratepy.storage.drafts.locks import Reservation
from cratepy.storage.shard import Shard

#: How long a turn lasts unless its writer ends it, and more for each row.
TURN_S: Final = 0.25
TURN_EXTRA_ROW_S: Final = 0.000_05
#: While a writer without a transaction is the first to wait for several rows, later transactions may not lock them, or
#: they might never all be free. That lasts for so long, and then pauses, which ends any deadlock that it causes.
HELD_BACK_S: Final = 4.0
HELD_BACK_PAUSE_S: Final = 1.0

_PLACE: Final = attrgetter("place")


class Lane(NamedTuple):
    """What the waiters of a line have in common if the same holders keep all of them waiting."""

    mode: LockMode | None
    has_transaction: bool
    #: True if their own locks on the row conflict with the mode, and so keep all other waiters from getting it.
    is_sharing: bool


@dataclass(slots=True, eq=False)
class Waiter:
    """A request that may have to wait."""

    request: LockRows
    draft: Draft | None
    #: Its rank in a lane: the time of its request, and a number that is unique on this node and names its turn.
    place: tuple[int, int]
    #: The rows that it does not have yet.
    ids: list[str]
    #: The rows that were deleted during the wait. It has no lock on a new row with such an id.
    deleted: list[str] = field(default_factory=list)
    #: Where it stands, if it waits.
    position: tuple[LockKey, Lane] | None = None
    outcome: LockReply | Exception | None = None
    woken: trio.Event = field(default_factory=trio.Event)

    def skip_deleted(self, gone: Collection[str]) -> None:
        self.deleted += [row_id for row_id in self.ids if row_id in gone]
        self.ids = [row_id for row_id in self.ids if row_id not in gone]


class LockLines:
    """The waiters and turns of one primary. Use it only on the event loop.

    ``check`` raises an error if a waiter's transaction has been rolled back. ``hurry_forgetting`` is called if only the
    record of a commit keeps somebody waiting.
    """

    def __init__(self, copy: Shard, *, check: Callable[[Waiter], None], hurry_forgetting: Callable[[], None]) -> None:
        self.copy = copy
        self._drafts = copy.drafts
        self._check = check
        self._hurry_forgetting = hurry_forgetting
        self._lines: dict[LockKey, dict[Lane, list[Waiter]]] = {}
        #: The lines to serve when a draft gives up locks. Each lane watches one of its holders at a time.
        self._watched: dict[Draft, dict[LockKey, None]] = {}
        #: The waiters of each draft, and those that want several rows, with these rows.
        self._by_draft: dict[Draft, list[Waiter]] = {}
        self._with_several: dict[Waiter, set[str]] = {}
        #: The reservations of the turns by their numbers, and those of the waiters that hold transactions back.
        self._turns: dict[int, Reservation] = {}
        self._held_back: dict[Waiter, Reservation] = {}

    @property
    def is_empty(self) -> bool:
        return not (self._lines or self._turns or self._held_back)

    def list_lanes(self) -> Iterator[list[Waiter]]:
        for line in self._lines.values():
            yield from line.values()

    def enter(self, waiter: Waiter) -> None:
        """Give a new waiter what is free. It then has an outcome, or stands in a line."""
        self._advance(waiter)
        if waiter.outcome is None:
            if waiter.draft is not None:
                self._by_draft.setdefault(waiter.draft, []).append(waiter)
            if len(waiter.ids) > 1:
                self._with_several[waiter] = set(waiter.ids)

    def leave(self, waiter: Waiter) -> None:
        """Forget a waiter that has stood in a line, whether or not it has got an outcome."""
        keys = [] if waiter.position is None else [self._step_out(waiter)]
        self._with_several.pop(waiter, None)
        if waiter.draft is not None:
            self._by_draft[waiter.draft].remove(waiter)
            if not self._by_draft[waiter.draft]:
                del self._by_draft[waiter.draft]
        if (reserved := self._held_back.pop(waiter, None)) is not None:
            self._end_reservation(reserved)
        self._serve(keys)

    def fail_all(self, reason: str) -> None:
        """Send all waiters back to look for the primary."""
        lanes, self._lines, self._watched = list(self.list_lanes()), {}, {}
        for waiter in itertools.chain.from_iterable(lanes):
            waiter.position, waiter.outcome = None, StaleRouting(reason)
            waiter.woken.set()

    def on_release(self, draft: Draft, deleted: Collection[str]) -> None:
        """Pass on what a draft has given up. A row that no longer exists needs no lock."""
        moved = list(self._by_draft.get(draft, ()))  # Their own transaction may have been rolled back.
        if deleted and self._lines:
            gone = set(deleted)
            lanes = (lane for key in self._lines.keys() & gone for lane in self._lines[key].values())
            several = (waiter for waiter, ids in self._with_several.items() if not ids.isdisjoint(gone))
            for waiter in {*itertools.chain.from_iterable(lanes), *several}:
                if waiter.position is not None and waiter.ids:
                    waiter.skip_deleted(gone)
                    if waiter.position[0] in gone:
                        moved.append(waiter)
        keys = self._watched.pop(draft, {})
        moved = sorted({waiter for waiter in moved if waiter.position is not None}, key=_PLACE)
        for waiter in moved:
            keys[self._step_out(waiter)] = None
        # Those who have waited for the released rows all along come before those who now get to them.
        self._serve(keys)
        for waiter in moved:
            self._advance(waiter)

    def end_turn(self, number: int) -> None:
        if (reserved := self._turns.pop(number, None)) is not None:
            self._end_reservation(reserved)

    def expire(self, now: float) -> None:
        """End the turns that are over, and pause or resume holding transactions back. ``now`` is the node's clock."""
        for number in [number for number, reserved in self._turns.items() if reserved.until <= now]:
            self.end_turn(number)
        for waiter, reserved in list(self._held_back.items()):
            if reserved.until + HELD_BACK_PAUSE_S <= now and not reserved.keys:
                del self._held_back[waiter]
                self._hold_back(waiter)
            elif reserved.until <= now:
                self._end_reservation(reserved)

    def _end_reservation(self, reserved: Reservation) -> None:
        keys = self._lines.keys() & reserved.keys
        with self.copy.drafts_lock:
            self._drafts.end_reservation(reserved)
        self._serve(sorted(keys, key=str))

    def _serve(self, keys: Iterable[LockKey]) -> None:
        """Let the waiters of some lines go on in the order of their arrival, until the first of each lane cannot."""
        for key in keys:
            stopped: set[Lane] = set()
            while fronts := self._list_fronts(key, stopped):
                lane, waiter = min(fronts.items(), key=lambda front: front[1].place)
                with self.copy.drafts_lock:
                    if is_blocked := bool(self._find_blocked(waiter, [key])):
                        self._watch(waiter, key)
                if is_blocked:
                    stopped.add(lane)
                    self._hold_back(waiter)
                else:
                    self._step_out(waiter)
                    self._advance(waiter)

    def _list_fronts(self, key: LockKey, stopped: Collection[Lane]) -> dict[Lane, Waiter]:
        """Return the first waiter of each other lane that is not held back for a writer without a transaction."""
        fronts = {}
        spared = [reserved.spares_until_ms for reserved in self._held_back.values() if key in reserved.keys]
        spared_ms = min(spared, default=math.inf)
        for lane, waiters in self._lines.get(key, {}).items():
            for waiter in () if lane in stopped else waiters:
                draft = waiter.draft
                if draft is None or lane.mode is None or draft.began_ms <= spared_ms or key in draft.locks:
                    fronts[lane] = waiter
                    break
        return fronts

    def _advance(self, waiter: Waiter) -> None:
        """Give a waiter that stands in no line what it can have now, and then its outcome or its next line."""
        try:
            self._check(waiter)
            with self.copy.drafts_lock:
                if (key := self._take_free(waiter)) is not None:
                    self._watch(waiter, key)
        except (CrateError, StaleRouting) as error:
            key, waiter.outcome = None, error
        if key is None:
            waiter.woken.set()
            return
        mode, draft = waiter.request.blocker.mode, waiter.draft
        is_sharing = mode is not None and draft is not None and mode.conflicts_with(draft.locks.get(str(key), 0))
        waiter.position = key, (lane := Lane(mode, draft is not None, is_sharing))
        waiters = self._lines.setdefault(key, {}).setdefault(lane, [])
        bisect.insort(waiters, waiter, key=_PLACE)
        if waiters[0] is waiter:
            self._hold_back(waiter)

    def _step_out(self, waiter: Waiter) -> LockKey:
        """Take a waiter out of its line, and return the line's key."""
        assert waiter.position is not None
        (key, lane), waiter.position = waiter.position, None
        line = self._lines[key]
        del line[lane][bisect.bisect_left(line[lane], waiter.place, key=_PLACE)]
        if not line[lane]:
            del line[lane]
        if not line:
            del self._lines[key]
        return key

    def _take_free(self, waiter: Waiter) -> LockKey | None:
        """Return the first key that a waiter has to wait for, or set its outcome.

        A transaction locks the rows before that key. Two statements that list rows in one order thus never deadlock.
        """
        request, draft, ids = waiter.request, waiter.draft, waiter.ids
        blocker = request.blocker
        if blocker.mode is None and blocker.key is None:
            if self._find_awaited_draft(waiter) is not None:
                return blocker.holder, blocker.revision
            waiter.outcome = LockReply(is_done=True)
            return None
        if blocker.mode is None or draft is None or request.transaction is None:
            keys: list[LockKey] = list(ids) if blocker.key is None else [blocker.key]
            if blocked := self._find_blocked(waiter, keys):
                return next(key for key in keys if key in blocked)
            waiter.outcome = LockReply(is_done=True, refused=waiter.deleted, turn=self._begin_turn(waiter, keys))
            return None
        refused: Collection[str] = ()
        if request.policy == "wait":
            blocked = self._find_blocked(waiter, ids)
            first_blocked = next((index for index, row_id in enumerate(ids) if row_id in blocked), len(ids))
            free, waiter.ids = ids[:first_blocked], ids[first_blocked:]
        else:
            refused = self._drafts.list_held(ids, blocker.mode, draft)
            free, waiter.ids = [] if request.policy == "probe" else [key for key in ids if key not in refused], []
        # Modes are ordered by strength, and 0 means no lock. Skip the rows that are locked strongly enough already.
        if new := [row_id for row_id in free if draft.locks.get(row_id, 0) < blocker.mode]:
            draft.add(request.transaction.step, new, blocker.mode)
        if waiter.ids:
            return waiter.ids[0]
        waiter.outcome = LockReply(is_done=True, refused=sorted(refused) + waiter.deleted)
        return None

    def _find_blocked(self, waiter: Waiter, keys: Collection[LockKey]) -> set[LockKey]:
        """Return those of some keys that a waiter cannot have now."""
        blocker, draft = waiter.request.blocker, waiter.draft
        if blocker.mode is not None:
            ids = [key for key in keys if isinstance(key, str)]
            held = self._drafts.list_held(ids, blocker.mode, draft)
            return {*held, *self._drafts.list_reserved(ids, draft, only_turns=draft is None)}
        if blocker.key is not None:
            written = [key for key, _ in self._drafts.list_writers(keys, draft)]
            return {*written, *self._drafts.list_reserved(keys, draft, only_turns=True)}
        return set() if self._find_awaited_draft(waiter) is None else set(keys)

    def list_holders(self, waiter: Waiter, key: LockKey) -> Iterator[Draft]:
        """Yield the drafts for which the lane of a waiter stands at a key. The waiter's own may be one of them."""
        blocker = waiter.request.blocker
        if blocker.mode is not None:
            yield from (draft for _, draft in self._drafts.list_holders([str(key)], blocker.mode, None))
        elif blocker.key is not None:
            yield from (draft for _, draft in self._drafts.list_writers([key], None))
        elif (draft := self._find_awaited_draft(waiter)) is not None:
            yield draft

    def _find_awaited_draft(self, waiter: Waiter) -> Draft | None:
        """Return the draft that a request names, unless it has ended or given up locks since the writer met it."""
        blocker = waiter.request.blocker
        # ``recorded`` has the committed drafts that the commit table still stores. A delete of a row that they have
        # inserted waits, since a new primary would insert it again. The revision changes when locks are given up.
        holder = self._drafts.by_id.get(blocker.holder) or self._drafts.recorded.get(blocker.holder)
        return holder if holder is not None and holder.revision == blocker.revision else None

    def _watch(self, waiter: Waiter, key: LockKey) -> None:
        """Have a line served when one holder gives up locks. Without a holder, the end of a reservation serves it.

        Call this under the lock that has found the holder, or a thread could undo its lock in between.
        """
        holder = next((draft for draft in self.list_holders(waiter, key) if draft is not waiter.draft), None)
        if holder is not None:
            self._watched.setdefault(holder, {})[key] = None
            if holder.is_dropped:
                self._hurry_forgetting()

    def _begin_turn(self, waiter: Waiter, keys: Collection[LockKey]) -> int | None:
        if not keys:
            return None
        owner = "" if waiter.draft is None else waiter.draft.transaction_id
        self._turns[waiter.place[1]] = self._drafts.reserve(keys, TURN_S + TURN_EXTRA_ROW_S * len(keys), owner=owner)
        return waiter.place[1]

    def _hold_back(self, waiter: Waiter) -> None:
        """Keep later transactions from the rows of a waiter that needs all of them free at once."""
        if waiter.draft is None and len(waiter.ids) > 1 and waiter not in self._held_back:
            # Earlier transactions must be able to finish, since the writer may be waiting for them.
            spared_ms = max(waiter.request.place_ms, self._drafts.holders.newest_began_ms)
            with self.copy.drafts_lock:
                self._held_back[waiter] = self._drafts.reserve(waiter.ids, HELD_BACK_S, spares_until_ms=spared_ms)
