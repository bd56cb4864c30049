"""Lets a supervisor tell a process that hangs from one that is slow, starting or stopping.

The event loop of a process counts heartbeats in memory that it shares with the supervisor. A message would not do,
because it would block the process once a paused supervisor has stopped reading.
"""

from __future__ import annotations

import contextlib
import mmap
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.support.records import dataclass

#: A process hangs after this long without a heartbeat, not counting the time in which it waited for the machine.
PROCESS_HUNG_S: Final = 15.0
#: A process hangs after this long without a heartbeat for any reason, also before and after its event loop runs.
PROCESS_SILENT_MAX_S: Final = 300.0

_NO_EVENT_LOOP: Final = 0


class Heartbeat:
    """A counter of one byte that a forked process shares with its parent. It is 0 while no event loop runs."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, 1)

    @property
    def count(self) -> int:
        return self._memory[0]

    def beat(self) -> None:
        self._memory[0] = self._memory[0] % 255 + 1

    def end(self) -> None:
        """Announce that the event loop has ended, so that no further heartbeat is expected."""
        self._memory[0] = _NO_EVENT_LOOP


@dataclass(frozen=True, slots=True, kw_only=True)
class Scheduling:
    """What the kernel reports about the threads of a process."""

    #: True if a signal or a debugger has stopped the process.
    is_stopped: bool
    #: True if the main thread waits for a disk, as it does on a machine that swaps.
    is_waiting_for_disk: bool
    #: By thread id: how long the thread has been ready to run without getting a processor.
    queued_s: dict[str, float]


def read_scheduling(pid: int) -> Scheduling:
    """Read the scheduling of a process from /proc. What the kernel does not report counts as no waiting."""
    process, state, queued_s = Path(f"/proc/{pid}"), b"", {}
    with contextlib.suppress(OSError):
        state = (process / "stat").read_bytes().rpartition(b") ")[2][:1]
        for thread in (process / "task").iterdir():
            with contextlib.suppress(OSError):  # The thread has ended.
                queued_s[thread.name] = int((thread / "schedstat").read_bytes().split()[1]) / 1e9
    return Scheduling(is_stopped=state in (b"T", b"t"), is_waiting_for_disk=state == b"D", queued_s=queued_s)


class HangDetector:
    """Decides from regular observations whether one process hangs.

    It counts observations and reads no clock, so time in which the supervisor itself was paused does not count.
    """

    def __init__(self) -> None:
        self._count = _NO_EVENT_LOOP
        self._queued_s: dict[str, float] = {}
        #: The observed time since the last heartbeat, and the part of it in which the process could have run.
        self.silent_s = self._unexplained_s = 0.0

    @property
    def is_hung(self) -> bool:
        return self._unexplained_s >= PROCESS_HUNG_S or self.silent_s >= PROCESS_SILENT_MAX_S

    def observe_heartbeat(self, count: int) -> bool:
        """Take the heartbeat's count, and return True if it has changed. Otherwise call :meth:`observe_silence`."""
        if count == self._count:
            return False
        self._count, self._queued_s = count, {}
        self.silent_s = self._unexplained_s = 0.0
        return True

    def observe_silence(self, scheduling: Scheduling) -> None:
        """Count one interval without a heartbeat."""
        self.silent_s += limits.HEARTBEAT_INTERVAL_S
        before, self._queued_s = self._queued_s, scheduling.queued_s
        if scheduling.is_stopped:
            self._unexplained_s += limits.HEARTBEAT_INTERVAL_S
        elif self._count != _NO_EVENT_LOOP and not scheduling.is_waiting_for_disk:
            # Any thread counts, because the event loop may wait for one that holds the interpreter's lock.
            waits = (now_s - before.get(thread, now_s) for thread, now_s in scheduling.queued_s.items())
            self._unexplained_s = max(0.0, self._unexplained_s + limits.HEARTBEAT_INTERVAL_S - max(waits, default=0.0))
