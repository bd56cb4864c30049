"""Ends the nodes of a program that has died, however it died.

The guardian is this file, run as a small process. It leads a process group, which the nodes join when they start, so
no node is ever unknown to it. The group also keeps the terminal's Ctrl-C and a notebook's interrupt from the nodes.

The kernel's parent-death signal would fire when the starting *thread* ends, and a pipe alone stays open in the
program's forked children. The guardian therefore watches its parent's id, and a pipe for the case of ``exec``.
"""

from __future__ import annotations

import os
import select
import shutil
import signal
import sys
import time

# These limits are not in ``cratepy.limits``, because the guardian runs without the package on its path.
_POLL_S = 0.1
_REMOVAL_ATTEMPTS = 50


def guard(parent_id: int, temporary_directory: str) -> None:
    """Wait until the parent is gone. Then kill this process group, and remove the directory if one is named."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    while os.getppid() == parent_id and not select.select([sys.stdin], [], [], _POLL_S)[0]:
        pass
    group = os.getpid()
    if os.fork():
        os.wait()
        return
    os.setsid()  # A leader cannot leave its group, so this child does the work.
    os.killpg(group, signal.SIGKILL)
    for _ in range(_REMOVAL_ATTEMPTS):
        if not os.path.exists(temporary_directory):
            break
        time.sleep(_POLL_S)  # A killed node finishes its current system call, which may create a file.
        shutil.rmtree(temporary_directory, ignore_errors=True)


if __name__ == "__main__":
    guard(int(sys.argv[1]), sys.argv[2])
