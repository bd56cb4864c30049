"""Measures this node's disk by timing a small durable write at intervals.

This follows Elasticsearch's ``FsHealthService`` (``monitor.fs.health``), with a shorter interval because a probe of a
few bytes is cheap. Whoever suspects the disk asks for an earlier probe.

A full disk does not count as unhealthy. It still responds, writers get a disk-full error, and a single node would only
lose its master.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.storage.io.filesystem import FileSystem

#: The usual interval between probes, and the shortest.
PROBE_INTERVAL_S: Final = 5.0
PROBE_INTERVAL_MIN_S: Final = 0.5
#: How long the duration of a probe counts as recent after it has ended.
PROBE_RECENT_S: Final = 10.0
_NAME: Final = "health.tmp"
#: Errors that do not mean a failing disk: it is full, or the process or system is out of file descriptors.
_EXHAUSTION_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE})


def probe(directory: Path, files: FileSystem) -> None:
    """Write, fsync and delete a small file in the directory.

    Raise OSError on failure, and block for as long as the disk does.
    """
    path = directory / _NAME
    file = files.create(path)
    try:
        file.write(b"healthy\n")
        file.sync()
    finally:
        file.close()
    files.unlink(path)


class DiskProbe:
    """Probes the disk, and keeps the results. ``now`` is the clock by which durations are measured."""

    def __init__(self, directory: Path, files: FileSystem, now: Callable[[], float]) -> None:
        self._directory = directory
        self._files = files
        self._now = now
        self._is_wanted = trio.Event()
        #: A probe that waited for one of the shared threads would blame the disk for that.
        self._thread = trio.CapacityLimiter(1)
        self._started_at: float | None = None
        #: The end and the duration of the recent probes, oldest first.
        self._results = [(0.0, 0.0)]
        #: The operating system's message if the last probe has failed.
        self.error: str | None = None

    @property
    def latest_s(self) -> float:
        """The duration of the last probe, or of the running one if that is longer."""
        started_at = self._started_at
        return max(self._results[-1][1], 0.0 if started_at is None else self._now() - started_at)

    @property
    def longest_recent_s(self) -> float:
        return max(self.latest_s, *(duration_s for _, duration_s in self._results))

    def probe_soon(self) -> None:
        self._is_wanted.set()

    async def run(self, tasks: TaskSupervisor) -> None:
        """Probe the disk at intervals until cancelled."""
        await tasks.repeat(Task.DISK_PROBE, self._probe_once)

    async def _probe_once(self) -> Pause:
        """Run one test write, and record its duration and its error. Resource exhaustion is not a failure."""
        self._is_wanted = trio.Event()
        started_at = self._started_at = self._now()
        try:
            await trio.to_thread.run_sync(
                probe, self._directory, self._files, abandon_on_cancel=True, limiter=self._thread
            )
            self.error = None
        except OSError as error:
            self.error = None if error.errno in _EXHAUSTION_ERRNOS else error.strerror or str(error)
        finally:
            self._started_at = None
        now = self._now()
        recent = [(ended_at, duration_s) for ended_at, duration_s in self._results if now - ended_at < PROBE_RECENT_S]
        self._results = [*recent, (now, now - started_at)]
        return Pause(PROBE_INTERVAL_S, self._wait_until_wanted)

    async def _wait_until_wanted(self) -> None:
        await self._is_wanted.wait()
        await trio.sleep(PROBE_INTERVAL_MIN_S)
