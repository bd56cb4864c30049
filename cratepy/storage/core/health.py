"""Tracks whether a shard copy is open, closed or failed, and decides what an error does to it.

A permanent disk error (a failed fsync, an I/O error) fails the copy: nothing more is acknowledged or written, and the
cluster creates another copy. A full disk is not a failure: the operation is refused or deferred, acknowledged data
stays, and work resumes when there is space. See docs/architecture/storage.md#failures.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.errors import CopiesBehind, DiskFull, SegmentBuildFailed, ShardFailed
from cratepy.runtime.clock import Clock
from cratepy.storage.io.filesystem import is_disk_full

#: The errors that defer maintenance. No data is lost, and the work is retried later.
DEFERRABLE_ERRORS: Final = (DiskFull, SegmentBuildFailed, CopiesBehind)


def _do_nothing() -> None:
    """Ignore a change of a copy that no store watches."""


class ShardHealth:
    """The life cycle and the errors of one shard copy. A copy that has failed or is closed stays so."""

    __slots__ = (
        "_deferred_until",
        "_directory",
        "_lacks_space",
        "clock",
        "failure",
        "is_closed",
        "is_closing",
        "is_open",
        "last_error",
        "name",
        "on_change",
        "wants_space",
    )

    def __init__(self, name: str, directory: Path, clock: Clock) -> None:
        #: What messages call the copy.
        self.name = name
        self._directory = directory
        self.clock = clock
        #: True once the translogs are replayed and the log accepts writes.
        self.is_open = False
        #: Set before closing takes the locks, so that merges stop at their next block.
        self.is_closing = False
        self.is_closed = False
        self.failure: str | None = None
        #: The most recent maintenance error, including a full disk. Reported to operators.
        self.last_error: str | None = None
        #: True if a write found no space for the translog. A flush may free some by trimming it.
        self.wants_space = False
        self._deferred_until = float("-inf")
        self._lacks_space = False
        #: Called on any thread after the copy has failed, become idle or woken, or is due to wake.
        self.on_change: Callable[[], None] = _do_nothing

    @property
    def is_usable(self) -> bool:
        """Return True if the copy has neither failed nor been closed."""
        return self.failure is None and not self.is_closed

    @property
    def is_stopping(self) -> bool:
        """Return True if background work must stop, because the copy has failed or is being closed."""
        return self.is_closing or self.failure is not None

    def raise_if_stopping(self) -> None:
        """Raise ShardFailed if the copy has failed or is being closed."""
        if self.is_stopping:
            raise ShardFailed(self.failure or f"{self.name} is being closed")

    def fail(self, error: BaseException | str) -> None:
        """Mark the copy as permanently failed. Only the first reason is kept."""
        if self.failure is None:
            self.failure = self.last_error = f"{self.name} failed: {error}"
            self.on_change()

    def fail_with(self, error: BaseException | str) -> ShardFailed:
        """Mark the copy as permanently failed, and return the error for the caller to raise."""
        self.fail(error)
        return ShardFailed(str(self.failure))

    def on_maintenance_disk_full(self, error: OSError) -> DiskFull:
        """Defer maintenance because it found the disk full, and return the DiskFull error to raise."""
        self.defer_maintenance(f"{self.name}: {error.strerror or error} ({self._directory})", lacks_space=True)
        return self._disk_full_error()

    def on_write_disk_full(self, error: OSError) -> DiskFull:
        """Record that a write found the disk full, and return the DiskFull error to raise.

        Maintenance continues, as it may free space.
        """
        self.wants_space = True
        self.last_error = f"{self.name}: {error.strerror or error} ({self._directory})"
        return self._disk_full_error()

    def on_insufficient_space(self, reason: str) -> DiskFull:
        """Record that requested work was not started for lack of disk space, and return the DiskFull error to raise."""
        self.last_error = reason
        return self._disk_full_error()

    def _disk_full_error(self) -> DiskFull:
        return DiskFull(
            f"blocked by: [FORBIDDEN/12/disk full, writes are refused until there is space again]; {self.last_error}"
        )

    def defer_maintenance(self, reason: str, *, lacks_space: bool = False) -> None:
        """Record the reason and postpone background maintenance for ``MAINTENANCE_RETRY_S``."""
        self.last_error = reason
        self._lacks_space = lacks_space
        self._deferred_until = self.clock.monotonic() + limits.MAINTENANCE_RETRY_S

    @property
    def is_maintenance_deferred(self) -> bool:
        return self.clock.monotonic() < self._deferred_until

    @property
    def is_waiting_for_space(self) -> bool:
        """Return True if maintenance is deferred because of a full disk, which does not stop refreshes in memory."""
        return self._lacks_space and self.is_maintenance_deferred

    @contextmanager
    def fail_on_error(self) -> Iterator[None]:
        """Mark the copy as failed if the enclosed file operations raise, because they may have left partial state.

        A full disk and lagging replicas only defer maintenance, and DiskFull and SegmentBuildFailed pass through
        without effect. An error is raised in every case: an OSError becomes DiskFull or ShardFailed, and any other is
        raised as it is.
        """
        try:
            yield
        except DiskFull, SegmentBuildFailed:
            raise
        except CopiesBehind as error:
            self.defer_maintenance(f"{self.name}: {error.message}")
            raise
        except OSError as error:
            if is_disk_full(error):
                raise self.on_maintenance_disk_full(error) from error
            raise self.fail_with(error) from error
        except BaseException as error:
            self.fail(error)
            raise
