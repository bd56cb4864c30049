"""Lets timeouts count silence instead of total time, so that a thin link makes work slower without failing it.

A batch of 100 MB needs 40 seconds on a link of 20 Mbit/s. Only its receiver sees the bytes arrive, but its sender waits
too, and so do the nodes that wait for either of them. The receiver therefore reports a *slow transfer* several times a
second, and each report starts their timeouts again. A link that keeps up causes no reports. A node with a slow disk
restarts the same timeouts.

``TransferMeter`` detects slow transfers, and ``Progress`` keeps the timeouts that they restart.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from types import TracebackType
from typing import Final

import trio

#: A transfer is slow once it has kept its connection busy for this long. It is then reported at this interval.
PROGRESS_INTERVAL_S: Final = 0.25
#: A transfer that has not advanced for this long has ended or stalled.
PROGRESS_GAP_S: Final = 1.0
#: The most that slow transfers add to a timeout. A handler that hangs during a long recovery must time out in the end.
PROGRESS_EXTENSION_MAX_S: Final = 900.0
#: Slow transfers with a shorter pause between them count as one backlog.
_BACKLOG_GAP_S: Final = 5.0


class Progress:
    """The time at which a slow transfer last advanced, and the timeouts that depend on it."""

    def __init__(self) -> None:
        # The last restart of the timeouts, the last advance of a slow transfer, and the start of the present backlog.
        self._restarted_at = self._advanced_at = self._busy_since = -math.inf
        #: The start and the length of each running timeout.
        self._timeouts: dict[trio.CancelScope, tuple[float, float]] = {}

    def record(self) -> None:
        """Note that a slow transfer has advanced, and start the timeouts again."""
        now = trio.current_time()
        if now - self._advanced_at > _BACKLOG_GAP_S:
            self._busy_since = now - PROGRESS_INTERVAL_S
        self._advanced_at = now
        self.restart_timeouts()

    def restart_timeouts(self) -> None:
        """Start the timeouts again, without implying that messages are held up on their way."""
        now = self._restarted_at = trio.current_time()
        for scope, (begun, timeout_s) in self._timeouts.items():
            scope.deadline = min(now, begun + PROGRESS_EXTENSION_MAX_S) + timeout_s

    def measure_silence(self, waited_s: float) -> float:
        """Return how many seconds of a wait that began ``waited_s`` ago count towards its timeout.

        Those are the seconds since the last restart, but at most ``PROGRESS_EXTENSION_MAX_S`` are forgiven. A wait of
        30 seconds with a restart 2 seconds ago counts as 2, and one of 1,000 seconds as 100.
        """
        return max(min(waited_s, trio.current_time() - self._restarted_at), waited_s - PROGRESS_EXTENSION_MAX_S)

    def measure_backlog(self) -> float:
        """Return for how many seconds slow transfers may have held up a message that arrives now."""
        now = trio.current_time()
        return (
            0.0 if now - self._advanced_at > _BACKLOG_GAP_S else min(now - self._busy_since, PROGRESS_EXTENSION_MAX_S)
        )

    def move_on_after(self, timeout_s: float, scope: trio.CancelScope | None = None) -> _Timeout:
        """Return a context manager like ``trio.move_on_after`` that counts silence. It enters ``scope`` if given."""
        return _Timeout(self._timeouts, timeout_s, scope or trio.CancelScope())


class _Timeout:
    """A cancel scope that is listed in ``timeouts`` while it is entered. A generator would slow every request down."""

    __slots__ = ("_scope", "_timeout_s", "_timeouts")

    def __init__(
        self, timeouts: dict[trio.CancelScope, tuple[float, float]], timeout_s: float, scope: trio.CancelScope
    ) -> None:
        self._timeouts, self._timeout_s, self._scope = timeouts, timeout_s, scope

    def __enter__(self) -> trio.CancelScope:
        now = trio.current_time()
        self._scope.deadline = now + self._timeout_s
        self._timeouts[self._scope] = (now, self._timeout_s)
        return self._scope.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        del self._timeouts[self._scope]
        return bool(self._scope.__exit__(kind, error, traceback))


class TransferMeter:
    """Detects slow transfers on one connection: its reader spends most of the time waiting for the rest of a frame."""

    def __init__(self) -> None:
        self.on_progress: Callable[[], None] = lambda: None
        #: False while whole frames arrive at once. Such reads need not be recorded.
        self.is_active = False
        self._read_at = -math.inf
        self._was_within_frame = False
        self._busy_s = 0.0

    def record_read(self, *, is_within_frame: bool) -> None:
        """Note that bytes have arrived, and whether they ended within a frame."""
        now = trio.current_time()
        gap_s = now - self._read_at
        # Waiting within a frame adds to the busy time, and waiting between frames takes from it.
        self._busy_s = self._busy_s + gap_s if self._was_within_frame else max(0.0, self._busy_s - gap_s)
        self._read_at, self._was_within_frame = now, is_within_frame
        self.is_active = is_within_frame or self._busy_s > 0
        if self._busy_s >= PROGRESS_INTERVAL_S:
            self._busy_s = 0.0
            self.on_progress()
