"""Implements group commit: one thread per node syncs translogs for all waiting writers.

While a shard's fsync runs, new waiters accumulate for the next one. Under load, one fsync therefore serves many
writers, and a lone writer waits only for its own.

One thread syncs the shards in turn, because handing work to more threads costs more than an fsync on a fast disk (with
6 shards and 64 writers, four threads did 4,600 commits a second and one did 8,000). So that one slow file does not
block the rest, a helper thread takes the next shard if no sync finishes within ``COMMIT_PATIENCE_S``.

The write-back of all queued shards is started before the first is synced, so that the disk works on them together. For
nine shards that saves a third of the processor's time and half of the wait.

The listeners are called once after each shard's callbacks, so an event loop wakes only once for all its writers.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from cratepy.errors import ShardFailed, TooManyRequests

#: If a translog fsync takes this long while others wait, another thread starts syncing; and the most such threads.
COMMIT_PATIENCE_S: Final = 0.005
COMMIT_HELPERS_MAX: Final = 3
#: Callers waiting for group commits of a node.
DURABILITY_WAITERS_MAX: Final = 65_536

DurabilityCallback = Callable[[BaseException | None], None]

_log = logging.getLogger(__name__)


class Syncable(Protocol):
    """What the committer needs of a shard copy."""

    @property
    def synced_position(self) -> int:
        """Return the translog position up to which all writes are durable."""

    def begin_sync(self) -> None:
        """Start writing the translog to the disk, without waiting for it."""

    def sync(self) -> None:
        """Make the translog's writes so far durable."""


class Committer:
    """Syncs translogs on behalf of waiting writers.

    Threads start on demand and stop in :meth:`close`, after all waiters are notified.
    """

    def __init__(self) -> None:
        #: Called on a committer thread after each group of callbacks.
        self.listeners: list[Callable[[], None]] = []
        #: Called on a committer thread that ends with an error. Its writers then never get an answer.
        self.on_error: Callable[[BaseException], None] = lambda _error: None
        self._lock = threading.Lock()
        #: The shards that are queued or being synced, each with the waiters for its next sync.
        self._waiting: dict[Syncable, list[tuple[int, DurabilityCallback]]] = {}
        self._waiters = 0
        self._queue: deque[Syncable] = deque()
        #: How many shards at the head of the queue have started their write-back.
        self._begun = 0
        self._is_drained = threading.Condition(self._lock)
        self._threads: list[threading.Thread] = []
        #: True if the main committer thread is asleep or about to be. A caller that sees this wakes it with a token.
        self._is_idle = False
        self._tokens: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._calls_for_help: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._helpers = self._busy_helpers = 0
        self._is_watched = False
        self._watch = threading.Event()
        self._syncs_ended = 0
        self._closing = threading.Event()

    def wait(self, shard: Syncable, position: int, done: DurabilityCallback) -> None:
        """Register ``done`` to be called on a committer thread once the translog is durable up to ``position``, or has
        failed.

        Does not block. Raises TooManyRequests if there are too many waiters.
        """
        with self._lock:
            if self._waiters >= DURABILITY_WAITERS_MAX:
                raise TooManyRequests(f"more than {DURABILITY_WAITERS_MAX} writes wait for the disk")
            self._waiters += 1
            waiting = self._waiting.get(shard)
            if waiting is not None:
                waiting.append((position, done))
                return
            self._waiting[shard] = [(position, done)]
            self._queue.append(shard)
            if not self._threads:
                assert not self._closing.is_set(), "nothing is written after the store was closed"
                self._start_thread("leader", self._run_leader)
                self._start_thread("watch", self._run_watchdog)
            is_idle, self._is_idle = self._is_idle, False
        if is_idle:
            self._tokens.put(None)
        elif not self._is_watched:
            self._is_watched = True
            self._watch.set()

    def _start_thread(self, name: str, run: Callable[[], None]) -> None:
        def run_and_report() -> None:
            try:
                run()
            except BaseException as error:
                self.on_error(error)
                raise

        self._threads.append(threading.Thread(target=run_and_report, name=f"storage-committer-{name}", daemon=True))
        self._threads[-1].start()

    def close(self) -> None:
        """Wait until all pending syncs are done, then stop and join the threads."""
        with self._lock:
            while self._waiting:
                self._is_drained.wait()
            self._closing.set()
        self._tokens.put(None)
        self._watch.set()
        for _ in range(self._helpers):
            self._calls_for_help.put(None)
        for thread in self._threads:
            thread.join()

    def _run_leader(self) -> None:
        """Run the main committer thread: sync queued shards, and sleep when there are none."""
        while not self._closing.is_set():
            while self._sync_next_shard():
                continue
            with self._lock:
                self._is_idle = not self._queue
            if self._is_idle:
                self._tokens.get()

    def _run_watchdog(self) -> None:
        """Run the watchdog thread: wake a helper thread whenever shards are queued and no sync finishes in time."""
        while not self._closing.is_set():
            self._watch.wait()
            self._watch.clear()
            while self._queue and not self._closing.is_set():
                before = self._syncs_ended
                self._closing.wait(COMMIT_PATIENCE_S)
                if self._queue and self._syncs_ended == before and self._busy_helpers < COMMIT_HELPERS_MAX:
                    if self._busy_helpers == self._helpers:
                        self._helpers += 1
                        self._start_thread(f"helper-{self._helpers}", self._run_helper)
                    self._busy_helpers += 1
                    self._calls_for_help.put(None)
            self._is_watched = False

    def _run_helper(self) -> None:
        """Run a helper thread: each time the watchdog wakes it, sync shards until the queue is empty."""
        while True:
            self._calls_for_help.get()
            if self._closing.is_set():
                return
            while self._sync_next_shard():
                continue
            with self._lock:
                self._busy_helpers -= 1

    def _sync_next_shard(self) -> bool:
        """Sync the first shard in the queue and notify its waiters. Return False if the queue is empty."""
        with self._lock:
            if not self._queue:
                return False
            shard = self._queue.popleft()
            waiters, self._waiting[shard] = self._waiting[shard], []
            later = () if self._begun else list(self._queue)
            self._begun = max(self._begun - 1, len(later))
        for other in (shard, *later) if later else ():
            self._call(other.begin_sync)
        self._commit(shard, waiters)
        with self._lock:
            self._syncs_ended += 1
            self._waiters -= len(waiters)
            if self._waiting[shard]:
                self._queue.append(shard)
            else:
                del self._waiting[shard]
                if not self._waiting:
                    self._is_drained.notify_all()
        return True

    def _commit(self, shard: Syncable, waiters: list[tuple[int, DurabilityCallback]]) -> None:
        """Sync the shard if necessary, then call each waiter with None or the error, and then the listeners."""
        error: BaseException = ShardFailed(f"The translog of {shard} was synced, but not as far as it was written")
        if shard.synced_position < max(position for position, _ in waiters):
            try:
                shard.sync()
            except ShardFailed as failure:
                error = failure
            # this thread serves all writers of the node, so a bug in one shard must not stop it
            except Exception as bug:
                _log.exception("the translog of %s could not be synced", shard)
                error = bug
        synced = shard.synced_position
        for position, done in waiters:
            self._call(done, None if position <= synced else error)
        for listener in self.listeners:
            self._call(listener)

    @staticmethod
    def _call(function: Callable[..., None], *arguments: object) -> None:
        """Call a callback, and log any exception that it raises."""
        try:
            function(*arguments)
        except Exception:
            # A bug in one callback must not leave the node's other writers without a reply.
            _log.exception("a durability callback failed")
