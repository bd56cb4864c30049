"""Runs one command and leaves none of its processes behind: ``python keeper.py PARENT GRACE_SECONDS COMMAND …``.

The keeper adopts every orphan below it, so it also finds servers that have detached themselves. On SIGTERM, and when
its parent dies, it interrupts the command as Ctrl-C would, so that mounts and network namespaces are removed. Whatever
still runs after the grace period is killed. The exit status is the command's.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Final

import psutil

_PR_SET_CHILD_SUBREAPER: Final = 36  # See prctl(2).
_POLL_S: Final = 0.05


def keep(command: Sequence[str], *, parent: int, grace_s: float) -> int:
    """Run the command until it ends or has to stop, end all its descendants, and return its exit status."""
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot adopt orphaned processes")
    signals: list[int] = []
    # With a handler here, the command gets the default action even if the run was started with SIGINT ignored.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: signals.append(number))
    process = subprocess.Popen(command, process_group=0)
    status, deadline = None, float("inf")
    while status is None and time.monotonic() < deadline:
        if deadline == float("inf") and (signals or os.getppid() != parent):
            os.killpg(process.pid, signal.SIGINT)
            deadline = time.monotonic() + grace_s
        time.sleep(_POLL_S)
        status = _reap().get(process.pid)
    _kill_descendants()
    status = -signal.SIGKILL if status is None else status
    return status if status >= 0 else 128 - status


def _reap() -> dict[int, int]:
    """Collect the children that have ended, and return their exit statuses. Tests wait for orphans to disappear."""
    statuses = {}
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            statuses[ended[0]] = os.waitstatus_to_exitcode(ended[1])
    return statuses


def _kill_descendants() -> None:
    while descendants := psutil.Process().children(recursive=True):
        for process in descendants:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        time.sleep(_POLL_S)
        _reap()


if __name__ == "__main__":
    sys.exit(keep(sys.argv[3:], parent=int(sys.argv[1]), grace_s=float(sys.argv[2])))
