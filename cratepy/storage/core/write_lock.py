"""Defines a shard's write lock, on which the event loop never waits for a disk.

The event loop writes small rows and applies cluster states under this lock, and a flush holds it for three syncs while
it starts a new translog file. On a slow disk the node would then answer no check for many seconds, and be removed.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from cratepy.resources.work_budget import NeedsWorkerThread, is_on_event_loop


class LockWaitsForDisk(NeedsWorkerThread):
    """Raised on the event loop, before anything was done, if the holder of the write lock is waiting for the disk."""


class WriteLock:
    """A lock whose holder announces when it waits for the disk. Entering it raises LockWaitsForDisk."""

    __slots__ = ("_disk_wait", "in_memory")

    def __init__(self) -> None:
        #: Enter this instead for a change that writes nothing to the translog, such as a new role. It excludes any
        #: other holder, except while that waits for the disk.
        self.in_memory = threading.Lock()
        #: Is set when the holder's wait for the disk ends, and is None if there is no such wait.
        self._disk_wait: threading.Event | None = None

    def __enter__(self) -> None:
        self.in_memory.acquire()
        while (disk_wait := self._disk_wait) is not None:
            self.in_memory.release()
            if is_on_event_loop():
                raise LockWaitsForDisk
            disk_wait.wait()
            self.in_memory.acquire()

    def __exit__(self, *_: object) -> None:
        self.in_memory.release()

    def try_acquire(self) -> bool:
        """Take the lock and return True if it is free."""
        is_acquired = self.in_memory.acquire(blocking=False)
        if is_acquired and self._disk_wait is not None:
            self.in_memory.release()
            return False
        return is_acquired

    def release(self) -> None:
        self.in_memory.release()

    @contextmanager
    def waiting_for_disk(self) -> Iterator[None]:
        """As the holder, keep writers out during the block, but admit the users of ``in_memory``."""
        disk_wait = self._disk_wait = threading.Event()
        self.in_memory.release()
        try:
            yield
        finally:
            self.in_memory.acquire()
            self._disk_wait = None
            disk_wait.set()
