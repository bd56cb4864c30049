"""Tracks the global checkpoint of a primary: the highest seq_no that is durable on every in-sync replica.

An operation above the checkpoint could be lost with this node, so it is not acknowledged, not visible to readers and
not written to a segment. A primary without in-sync replicas has no tracker; there, an operation only has to be durable
locally.
"""

from __future__ import annotations

import bisect
import threading
from collections.abc import Callable
from typing import Final

from cratepy import limits
from cratepy.errors import CopiesBehind, PrimaryResigned

#: The checkpoint of a primary that has no replica to wait for. It is higher than any seq_no.
NO_REPLICAS: Final = 2**63 - 1
#: The length of one extension of a thread's wait, and the most extensions that it gets.
CONFIRMED_EXTENSION_S: Final = 1.0
CONFIRMED_EXTENSIONS_MAX: Final = 900

CheckpointCallback = Callable[[BaseException | None], None]


class GlobalCheckpoint:
    """The global checkpoint of one primary, and the callers waiting for it to advance.

    ``seq_no`` may be read on any thread.
    """

    def __init__(self, *, on_wanted: Callable[[], None]) -> None:
        """Create the tracker on the event loop. ``on_wanted`` is called on any thread when a caller starts to wait."""
        #: All operations up to this one are durable on every tracked replica. NO_REPLICAS while no replica is tracked.
        self.seq_no = NO_REPLICAS
        self._on_wanted = on_wanted
        self._loop = threading.get_ident()
        #: The seq_nos awaited on the event loop, in ascending order and parallel to their callbacks.
        self._awaited: list[int] = []
        self._callbacks: list[CheckpointCallback] = []
        self._advanced = threading.Condition()
        #: The seq_nos that blocked threads are waiting for.
        self._awaited_in_threads: list[int] = []
        self._failure: BaseException | None = None
        #: The number of calls to :meth:`fail_waiters`, so that blocked threads can detect one.
        self._times_given_up = 0
        self._times_extended = 0

    @property
    def has_ended(self) -> bool:
        """Return True if tracking has ended, because the copy is no longer the primary or has no tracked replicas."""
        return self._failure is not None

    @property
    def first_awaited(self) -> int:
        """Return the lowest seq_no awaited on the event loop, or -1 if there is none."""
        return self._awaited[0] if self._awaited else -1

    @property
    def last_awaited(self) -> int:
        """Return the highest seq_no awaited on the event loop or by a thread, or -1 if there is none."""
        return max([*self._awaited[-1:], *self._awaited_in_threads], default=-1)

    def when_reached(self, seq_no: int, callback: CheckpointCallback) -> None:
        """Call ``callback`` on the event loop once the checkpoint reaches ``seq_no``, possibly immediately.

        It receives None, or the error that explains why this node will never learn the outcome.
        """
        if self._failure is not None or self.seq_no >= seq_no:
            callback(self._failure if self.seq_no < seq_no else None)
            return
        index = bisect.bisect_right(self._awaited, seq_no)
        self._awaited.insert(index, seq_no)
        self._callbacks.insert(index, callback)
        self._on_wanted()

    def notify_refresh(self) -> None:
        """Wake the replica links after a refresh, so that they send the new visible seq_no. Thread-safe."""
        self._on_wanted()

    def start_tracking(self, seq_no: int) -> None:
        """Lower the checkpoint to at most ``seq_no``, so that later operations wait for a newly tracked replica.

        Call on the event loop.
        """
        self.seq_no = min(self.seq_no, seq_no)

    def advance(self, seq_no: int) -> None:
        """Raise the checkpoint to ``seq_no`` and release the waiters that it satisfies. Call on the event loop."""
        if seq_no <= self.seq_no:
            return
        with self._advanced:
            self.seq_no = seq_no
            self._advanced.notify_all()
        count = bisect.bisect_right(self._awaited, seq_no)
        if count:
            callbacks = self._callbacks[:count]
            del self._awaited[:count], self._callbacks[:count]
            for callback in callbacks:
                callback(None)

    def end(self, failure: BaseException) -> None:
        """Stop tracking after a demotion, and fail all current and future waiters.

        The new primary decides the outcome of the operations above the checkpoint. Call on the event loop.
        """
        with self._advanced:
            self._failure = failure
            self._advanced.notify_all()
        self.fail_waiters(failure)

    def fail_waiters(self, failure: BaseException) -> None:
        """Fail all current waiters, because this node will not learn the outcome of their operations.

        Call on the event loop.
        """
        with self._advanced:
            self._times_given_up += 1
            self._advanced.notify_all()
        callbacks, self._callbacks = self._callbacks, []
        self._awaited.clear()
        for callback in callbacks:
            callback(failure)

    def extend_waits(self) -> None:
        """Let the blocked threads wait a little longer, because the replicas are slow but not silent."""
        self._times_extended += 1

    def wait(self, seq_no: int) -> None:
        """Block until the checkpoint reaches ``seq_no``.

        If it does not, raises CopiesBehind after ``CONFIRMED_WAIT_S`` and any extensions, when :meth:`fail_waiters` is
        called, or immediately on the event loop. Raises PrimaryResigned instead if the copy is no longer the primary.
        """
        if self.seq_no >= seq_no:
            return
        if threading.get_ident() != self._loop:
            self._awaited_in_threads.append(seq_no)
            try:
                self._on_wanted()
                self._block(seq_no)
            finally:
                self._awaited_in_threads.remove(seq_no)
        if self.seq_no < seq_no:
            if self.has_ended:
                raise PrimaryResigned(f"the primary was demoted before operation {seq_no} was replicated")
            raise CopiesBehind(f"replicas have operations up to {self.seq_no}, not {seq_no}")

    def _block(self, seq_no: int) -> None:
        with self._advanced:
            given_up, timeout_s = self._times_given_up, limits.CONFIRMED_WAIT_S
            for _ in range(CONFIRMED_EXTENSIONS_MAX):
                extended = self._times_extended
                has_ended = self._advanced.wait_for(
                    lambda: self.seq_no >= seq_no or self._failure is not None or self._times_given_up > given_up,
                    timeout=timeout_s,
                )
                if has_ended or self._times_extended == extended:
                    return
                timeout_s = CONFIRMED_EXTENSION_S
