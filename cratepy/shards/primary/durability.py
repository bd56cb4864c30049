"""Waits on the event loop until writes are durable, so that what a client sees survives a power cut or the loss of a
node.

A translog position is durable once it is on the local disk and on all in-sync copies. Writers wait here for their own
rows, and reads by key wait for other clients' rows that are not yet replicated. If the table setting
``translog.durability`` is ASYNC, callers wait only for the replicas to receive the operations, not for disks.

While many clients write, the syncs that one turn of the event loop asks for are requested together at its end. The
committer would otherwise sync after nearly every row, and take the interpreter's lock from the loop each time.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Sequence
from functools import partial

import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError, OutcomeUnknown, ShardFailed, TooManyRequests
from cratepy.future import Future, OnDone, after_all
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore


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
        #: The waiters whose syncs have not been requested yet, with their shard copies and translog positions.
        self._gathered: list[tuple[Shard, int, OnDone]] = []
        #: The number of waiters that the last wake-up notified, which shows how many clients are writing.
        self._last_notified = 0
        self._token: trio.lowlevel.TrioToken | None = None
        store.on_commit(self._wake_event_loop)

    async def wait(self, written: Sequence[tuple[Shard, int]]) -> None:
        """Wait until every (shard copy, translog position) pair is durable.

        Raises ShardFailed if one never will be, OutcomeUnknown if one of the primaries is demoted before or during the
        call, and TooManyRequests. Cancelling the wait does not undo the writes.
        """
        waiting = [
            (copy, position) for copy, position in written if is_demoted(copy) or not copy.may_acknowledge(position)
        ]
        if not waiting:
            return
        unreplicated: list[tuple[Shard, int]] = []
        others: list[tuple[Shard, int]] = []
        for copy, position in waiting:
            is_alone = copy.global_checkpoint is None and not is_demoted(copy)
            (unreplicated if is_alone else others).append((copy, position))
        durable: Future[None] = Future()
        done = after_all(len(others) + bool(unreplicated), partial(durable.complete, None))
        if unreplicated:
            self._call_when_all_durable(unreplicated, done)
        for copy, position in others:
            self._call_when_durable(copy, position, done)
        await durable.wait()

    def when_durable(self, copy: Shard, position: int, waiter: OnDone) -> None:
        """Call ``waiter`` once a translog position is durable and replicated. This is the callback form of `wait`.

        With ASYNC durability, the local sync is not waited for. The waiter is called on the event loop, possibly before
        this returns, with None or the failure. Raises TooManyRequests.
        """
        if copy.is_synchronous or copy.global_checkpoint is not None or is_demoted(copy):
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
        if copy.global_checkpoint is not None:
            # Notify the replicas immediately, so that they write the operation while it is being synced here.
            waiter = after_all(2, waiter)
            copy.global_checkpoint.when_reached(copy.last_seq_no, waiter)
            if not copy.is_synchronous:
                waiter(None)
                return
        if self._token is None:
            self._token = trio.lowlevel.current_trio_token()
        if self._last_notified < limits.COMMIT_SIBLINGS_MIN:
            self._request_sync(copy, position, waiter)
            return
        self._gathered.append((copy, position, waiter))
        if len(self._gathered) == 1:
            self._token.run_sync_soon(self._request_gathered_syncs)

    def _request_sync(self, copy: Shard, position: int, waiter: OnDone) -> None:
        """Ask the committer to sync a translog position, and to queue ``waiter`` afterwards. Raises TooManyRequests."""
        completed = self._completed.append
        self._store.when_durable(copy, position, lambda failure: completed((waiter, failure)))

    def _request_gathered_syncs(self) -> None:
        """Pass the gathered waiters to the committer, and fail those for which it has no capacity."""
        gathered, self._gathered = self._gathered, []
        for copy, position, waiter in gathered:
            try:
                self._request_sync(copy, position, waiter)
            except TooManyRequests as error:
                waiter(error)

    def _call_when_all_durable(self, written: Sequence[tuple[Shard, int]], waiter: OnDone) -> None:
        """Call ``waiter`` once all positions are on the local disk. The shards must have no replicas to wait for.

        The event loop is woken only once, for the last position.
        """
        if self._token is None:
            self._token = trio.lowlevel.current_trio_token()
        # Several committer threads call `note`. The counter gives each call a distinct number.
        numbers, failures = itertools.count(1), list[BaseException]()

        def note(failure: BaseException | None) -> None:
            if failure is not None:
                failures.append(failure)
            if next(numbers) == len(written):
                self._completed.append((waiter, failures[0] if failures else None))

        for copy, position in written:
            self._store.when_durable(copy, position, note)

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
        self._last_notified = len(completed) or self._last_notified
        while completed:
            waiter, failure = completed.popleft()
            waiter(None if failure is None else _as_client_error(failure))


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
