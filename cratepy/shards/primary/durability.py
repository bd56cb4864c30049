"""Waits on the event loop until writes are durable, so that what a client sees survives a power cut or the loss of a
node.

A translog position is durable once it is on the local disk and on all in-sync copies. Writers wait here for their own
rows, and reads by key wait for other clients' rows that are not yet replicated. If the table setting
``translog.durability`` is ASYNC, callers wait only for the replicas to receive the operations, not for disks.

The syncs that one turn of the event loop asks for are requested together at its end, once for each shard. The committer
would otherwise sync after nearly every row, and take the interpreter's lock from the loop each time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import trio

from cratepy.errors import Condition, CrateError, OutcomeUnknown, ShardFailed
from cratepy.runtime.future import Countdown, Future, OnDone
from cratepy.storage.operations import NO_POSITION
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: After this many turns without a write, the event loop stops looking for syncs to request at the end of each.
COMMIT_IDLE_TURNS_MAX: Final = 200


class Durability:
    """Notifies waiters when translog positions are durable locally and on all in-sync copies.

    Used on the event loop, except for the callbacks that the committer's threads invoke.
    """

    def __init__(self, store: ShardStore) -> None:
        self._store = store
        #: Waiters whose positions are durable but that have not been notified yet. The committer's thread appends to
        #: it.
        self._completed: deque[tuple[OnDone, BaseException | None]] = deque()
        #: True while a wake-up of the event loop is pending. Waking the loop is expensive.
        self._is_woken = False
        #: The shard copies whose syncs have not been requested yet, each with its waiters and their positions.
        self._gathered: dict[Shard, list[tuple[int, OnDone]]] = {}
        self._turn_end = _TurnEnd(self._request_gathered_syncs)
        self._token: trio.lowlevel.TrioToken | None = None
        store.on_commit(self._wake_event_loop)

    async def wait(self, written: Sequence[tuple[Shard, int]]) -> None:
        """Wait until every (shard copy, translog position) pair is durable.

        Raises ShardFailed if one never will be, OutcomeUnknown if one of the primaries is demoted before or during the
        call, and TooManyRequests. Cancelling the wait does not undo the writes.
        """
        waiting = [
            (copy, position)
            for copy, position in written
            if position != NO_POSITION and (is_demoted(copy) or not copy.may_acknowledge(position))
        ]
        if not waiting:
            return
        durable: Future[None] = Future()
        self.when_all_durable(waiting, partial(durable.complete, None))
        await durable.wait()

    def when_all_durable(self, written: Sequence[tuple[Shard, int]], waiter: OnDone) -> None:
        """Call ``waiter`` once all positions are durable and replicated, like `when_durable`."""
        unreplicated: list[tuple[Shard, int]] = []
        others: list[tuple[Shard, int]] = []
        for copy, position in written:
            if copy.global_checkpoint is not None or is_demoted(copy):
                others.append((copy, position))
            elif copy.is_synchronous:
                unreplicated.append((copy, position))
        if not others and not unreplicated:
            waiter(None)
            return
        done = partial(Countdown(len(others) + bool(unreplicated)).finish_one, waiter) if others else waiter
        if unreplicated:
            self._call_when_all_durable(unreplicated, done)
        for copy, position in others:
            self._call_when_durable(copy, position, done)

    def when_durable(self, copy: Shard, position: int, waiter: OnDone) -> None:
        """Call ``waiter`` once a translog position is durable and replicated. This is the callback form of `wait`.

        With ASYNC durability, the local sync is not waited for. The waiter is called on the event loop, possibly before
        this returns, with None or the failure.
        """
        if position != NO_POSITION and (copy.is_synchronous or copy.global_checkpoint is not None or is_demoted(copy)):
            self._call_when_durable(copy, position, waiter)
        else:
            waiter(None)

    def _call_when_durable(self, copy: Shard, position: int, waiter: OnDone) -> None:
        """Call ``waiter`` once the position is synced locally (unless durability is ASYNC) and replicated.

        The waiter receives OutcomeUnknown if the primary has been demoted.
        """
        if is_demoted(copy):
            # A demoted primary's global checkpoint no longer advances, and its translog may be truncated.
            waiter(primary_changed_error(copy))
            return
        if (checkpoint := copy.global_checkpoint) is None:
            self._gather(copy, position, partial(self._hand_to_loop, waiter))
        elif not copy.is_synchronous or copy.synced_position >= position:
            checkpoint.when_reached(copy.last_seq_no, waiter)
        else:
            # The replicas write the operation while it is being synced here. The local sync usually ends first, and
            # then need not wake the event loop.
            both = Countdown(2)
            checkpoint.when_reached(copy.last_seq_no, partial(both.finish_one, waiter))
            self._gather(copy, position, partial(both.finish_one, partial(self._hand_to_loop, waiter)))

    def _hand_to_loop(self, waiter: OnDone, failure: BaseException | None) -> None:
        """Have the event loop call a waiter. Runs on the committer's thread."""
        self._completed.append((waiter, failure))

    def _gather(self, copy: Shard, position: int, on_synced: OnDone) -> None:
        """Have a sync requested at the end of this turn, after which a thread of the committer calls ``on_synced``."""
        if not self._gathered:
            self._token = self._token or trio.lowlevel.current_trio_token()
            self._turn_end.watch()
        self._gathered.setdefault(copy.without_view(), []).append((position, on_synced))

    def _request_gathered_syncs(self) -> bool:
        """Pass the gathered waiters to the committer, or fail them if it is full. Return False if there are none."""
        if not self._gathered:
            return False
        gathered, self._gathered = self._gathered, {}
        for copy, waiters in gathered.items():
            on_synced = waiters[0][1] if len(waiters) == 1 else partial(_notify_all, waiters)
            try:
                self._store.when_durable(copy, max([position for position, _ in waiters]), on_synced)
            except Exception as error:  # Trio would drop the hook, and no write would ever be answered again.
                on_synced(error)
                self._wake_event_loop()
        return True

    def _call_when_all_durable(self, written: Sequence[tuple[Shard, int]], waiter: OnDone) -> None:
        """Call ``waiter`` once all positions are on the local disk. The shards must have no replicas to wait for.

        The event loop is woken only once, for the last position.
        """
        note = partial(Countdown(len(written)).finish_one, partial(self._hand_to_loop, waiter))
        for copy, position in written:
            self._gather(copy, position, note)

    def _wake_event_loop(self) -> None:
        """Wake the event loop to notify the completed waiters, unless a wake-up is pending.

        Runs on the committer's thread.
        """
        if self._completed and not self._is_woken and self._token is not None:
            self._is_woken = True
            try:
                self._token.run_sync_soon(self._notify_waiters)
            except trio.RunFinishedError:
                # The event loop has ended, so there are no waiters left to notify.
                self._completed.clear()

    def _notify_waiters(self) -> None:
        """Notify every waiter whose position has become durable or failed. Runs on the event loop."""
        # Reset the flag first, so that a position that completes during the loop below triggers another wake-up.
        self._is_woken = False
        completed = self._completed
        while completed:
            waiter, failure = completed.popleft()
            waiter(None if failure is None else _as_client_error(failure))


class _TurnEnd(trio.abc.Instrument):
    """Calls a function whenever the event loop is about to look for I/O, until that has long returned False.

    Unlike a callback of the loop, this takes no system call and no further turn. The function must wake no task,
    because the loop has already decided how long to sleep.
    """

    def __init__(self, work: Callable[[], bool]) -> None:
        self._work = work
        self._turns_left = 0

    def watch(self) -> None:
        """Make sure that the function is called at the end of this turn."""
        if not self._turns_left:
            trio.lowlevel.add_instrument(self)
        self._turns_left = COMMIT_IDLE_TURNS_MAX

    def before_io_wait(self, timeout: float) -> None:
        """Call the function (a hook of trio)."""
        if not self._work():
            self._turns_left -= 1
            if not self._turns_left:
                trio.lowlevel.remove_instrument(self)


def _notify_all(waiters: Sequence[tuple[int, OnDone]], failure: BaseException | None) -> None:
    for _, on_synced in waiters:
        on_synced(failure)


def is_demoted(copy: Shard) -> bool:
    """Return True if the shard copy was the primary and has been demoted in favour of another copy."""
    return not copy.is_primary and not copy.is_replica


def primary_changed_error(copy: Shard) -> OutcomeUnknown:
    """Return the error for a write that was in flight when its primary was demoted.

    The outcome is unknown, because it depends on what the new primary received.
    """
    name = copy.definition.name
    return OutcomeUnknown(
        f"The primary of [{name}][{copy.shard}] changed with the write in flight; it may or may not have been done"
    )


def _as_client_error(failure: BaseException) -> BaseException:
    """Return the failure as ShardFailed, unless it is already a CrateError or a Condition."""
    if isinstance(failure, CrateError | Condition):
        return failure
    return ShardFailed(f"The translog could not be made durable: {failure}")
