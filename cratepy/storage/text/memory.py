"""Limits the total memory of the text index builds in this process.

tantivy keeps a whole segment in memory until it is written. The measured memory, as a multiple of the text size, is 1
for prose, 2 with few rows, 4 for short texts and 9 if every word is new; we assume 4. Small builds never wait, so that
refreshes keep going.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from cratepy.limits import MIB
from cratepy.resources import machine

#: The total estimated memory of concurrent full-text index builds in a process. Further builds wait. A build with a
#: larger estimate counts as half of this.
TEXT_BUILDS_BYTES_MAX: Final = 2 * 1024 * MIB
#: Builds over less text never wait. They belong to a refresh and need about as much memory as its buffered rows.
TEXT_BUILD_SMALL_BYTES: Final = 8 * MIB

_PER_BYTE: Final = 4
#: The interval at which a waiting build checks whether it should abort.
_CHECK_INTERVAL_S: Final = 1.0


class Budget:
    """A pool of bytes from which concurrent tasks reserve memory. Thread-safe."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._changed = threading.Condition()
        self.taken = 0

    @contextmanager
    def take(self, size: int, check: Callable[[], None]) -> Iterator[None]:
        """Reserve ``size`` bytes, at most half the limit, for the ``with`` block, waiting until they are free.

        ``check`` may raise to stop waiting.
        """
        size = min(size, self._limit // 2)
        with self._changed:
            while self.taken + size > self._limit:
                self._changed.wait(_CHECK_INTERVAL_S)
                check()
            self.taken += size
        try:
            yield
        finally:
            with self._changed:
                self.taken -= size
                self._changed.notify_all()


_builds: Final = Budget(min(TEXT_BUILDS_BYTES_MAX, machine.memory_bytes() // 4))


@contextmanager
def build_memory(text_bytes: int, check: Callable[[], None]) -> Iterator[None]:
    """Reserve memory for indexing ``text_bytes`` of text during the ``with`` block.

    Small builds reserve nothing and never wait.
    """
    if text_bytes <= TEXT_BUILD_SMALL_BYTES:
        yield
        return
    with _builds.take(text_bytes * _PER_BYTE, check):
        yield
