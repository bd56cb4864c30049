"""Makes worker processes exit when their parent does, however it ends."""

from __future__ import annotations

import os
import select
import threading


def end_with(process_id: int) -> None:
    """Exit this process as soon as the given process has ended. Call this in the worker."""
    try:
        descriptor = os.pidfd_open(process_id)
    except ProcessLookupError:
        os._exit(1)

    def watch() -> None:
        select.select([descriptor], [], [])
        os._exit(1)

    threading.Thread(target=watch, name="lifeline", daemon=True).start()
