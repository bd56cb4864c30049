"""Closes file descriptors and starts write-back on a background thread.

The thread handles requests in order. Nothing may depend on when, or whether, a request is handled: callers unlink names
themselves, and only ``sync`` makes data durable.

Closing the last descriptor of an unlinked file takes time in proportion to its size (0.1 s per 100 MB of cached pages).
Without this thread, a flush or merge would spend that time while holding the shard's maintenance lock.
"""

from __future__ import annotations

import ctypes
import os
import queue
import threading
from typing import Any, Final

#: Queued background file writes and releases in the process. Beyond this a file is released immediately.
FILE_ERRANDS_MAX: Final = 256
#: The ``sync_file_range`` flag that starts write-back of dirty pages without waiting for it.
_SYNC_FILE_RANGE_WRITE: Final = 2
#: The offset and the length that stand for all of a file.
_WHOLE_FILE: Final = ctypes.c_int64(0)
_sync_file_range: Final[Any] = getattr(ctypes.CDLL(None), "sync_file_range", None)


def begin_writeback(descriptor: int) -> None:
    """Start writing a file's dirty pages to the disk, if the system can. An error surfaces in the next sync."""
    if _sync_file_range is not None:
        _sync_file_range(descriptor, _WHOLE_FILE, _WHOLE_FILE, _SYNC_FILE_RANGE_WRITE)


class BackgroundFiles:
    """A queue of descriptors to close in the background. Thread-safe; the thread starts with the first request."""

    def __init__(self) -> None:
        self._waiting: queue.Queue[tuple[int, bool]] = queue.Queue(FILE_ERRANDS_MAX)
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def close(self, descriptor: int) -> None:
        """Close the descriptor in the background, or immediately if the queue is full."""
        self._enqueue(descriptor, start_writeback=False)

    def write_and_close(self, descriptor: int) -> None:
        """Start write-back of the file's dirty pages in the background, then close the descriptor.

        If the queue is full, it is closed at once without write-back. Nothing is made durable, and errors surface in
        the next ``sync``.
        """
        self._enqueue(descriptor, start_writeback=True)

    def _enqueue(self, descriptor: int, *, start_writeback: bool) -> None:
        """Queue a descriptor for the background thread. If the queue is full, close it now without write-back."""
        try:
            self._waiting.put_nowait((descriptor, start_writeback))
        except queue.Full:
            os.close(descriptor)
            return
        with self._lock:
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="background files", daemon=True)
                self._thread.start()

    def _run(self) -> None:
        """Close queued descriptors forever, first starting write-back where it was requested."""
        while True:
            descriptor, start_writeback = self._waiting.get()
            if start_writeback:
                begin_writeback(descriptor)
            os.close(descriptor)
            self._waiting.task_done()

    def wait(self) -> None:
        """Wait until all queued requests have been handled."""
        self._waiting.join()


#: The process-wide instance. One is enough, because there is only one page cache.
file_work: Final = BackgroundFiles()
