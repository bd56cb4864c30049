"""Makes worker processes exit when their parent does, however it ends."""

from __future__ import annotations

import ctypes
import errno
import os
import select
import threading

#: The same on every architecture. conda-forge's Python has no ``os.pidfd_open``.
_PIDFD_OPEN = 434


def end_with(process_id: int) -> None:
    """Exit this process as soon as the given process has ended. Call this in the worker."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(_PIDFD_OPEN, process_id, 0)
    if descriptor < 0:
        if (number := ctypes.get_errno()) == errno.ESRCH:
            os._exit(1)
        raise OSError(number, os.strerror(number))

    def watch() -> None:
        select.select([descriptor], [], [])
        os._exit(1)

    threading.Thread(target=watch, name="lifeline", daemon=True).start()
