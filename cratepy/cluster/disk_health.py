"""Checks whether this node's disk is healthy enough for a master, by timing a small durable write at intervals.

A master waits for its disk in every publication, so a node whose disk hangs or fails must not be master. The
coordinator steps down and stays out of elections until the disk recovers. This follows Elasticsearch's
``FsHealthService`` (``monitor.fs.health``), with a shorter interval because a probe of a few bytes is cheap.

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
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem

#: The interval between probes, and the time that one probe may take.
PROBE_INTERVAL_S: Final = 5.0
PROBE_TIMEOUT_S: Final = 5.0
_NAME: Final = "health.tmp"
#: Errors that do not mean a failing disk: it is full, or the process or system is out of file descriptors.
_EXHAUSTION_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE})


def probe(directory: Path, files: FileSystem | None = None) -> None:
    """Write, fsync and delete a small file in the directory.

    Raise OSError on failure, and block for as long as the disk does.
    """
    files = RealFileSystem() if files is None else files
    path = directory / _NAME
    file = files.create(path)
    try:
        file.write(b"healthy\n")
        file.sync()
    finally:
        file.close()
    files.unlink(path)


class HealthMonitor:
    """Probes the disk periodically, and calls ``on_change`` with the problem (None if healthy) whenever it changes.

    The disk is assumed to be healthy at first, so a successful first probe is not reported.
    """

    def __init__(
        self,
        directory: Path,
        on_change: Callable[[str | None], None],
        *,
        probe: Callable[[Path], None] = probe,
        interval_s: float = PROBE_INTERVAL_S,
        timeout_s: float = PROBE_TIMEOUT_S,
    ) -> None:
        self._directory = directory
        self._on_change = on_change
        self._probe = probe
        self._interval_s = interval_s
        self._timeout_s = timeout_s
        self.problem: str | None = None

    async def run(self, tasks: TaskSupervisor) -> None:
        """Probe the disk at intervals until cancelled."""
        await tasks.repeat(Task.DISK_PROBE, self._probe_once)

    async def _probe_once(self) -> Pause:
        """Run one test write and record whether it failed or was too slow. Resource exhaustion is not a failure."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_timeout)
            problem = None
            try:
                await trio.to_thread.run_sync(self._probe, self._directory, abandon_on_cancel=True)
            except OSError as error:
                if error.errno not in _EXHAUSTION_ERRNOS:
                    problem = f"a write to {self._directory} failed: {error.strerror or error}"
            self._set_problem(problem)
            nursery.cancel_scope.cancel()
        return Pause(self._interval_s)

    async def _report_timeout(self) -> None:
        """Mark the disk as unhealthy after the probe's timeout, unless cancelled first."""
        await trio.sleep(self._timeout_s)
        self._set_problem(f"a write to {self._directory} takes longer than {self._timeout_s:g} s")

    def _set_problem(self, problem: str | None) -> None:
        """Record the disk's problem and notify the listener if it changed. None means healthy."""
        if problem != self.problem:
            self.problem = problem
            self._on_change(problem)
