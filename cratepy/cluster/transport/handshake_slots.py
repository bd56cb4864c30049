"""Limits how many handshakes a node starts at a time, so that each finishes in time when many nodes start together."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

#: Handshakes that a node starts concurrently. If many share the processors, all of them time out and restart.
TRANSPORT_HANDSHAKES_AT_ONCE: Final = 4
#: A handshake that takes longer than this lets the next one start.
TRANSPORT_HANDSHAKE_SLOT_S: Final = 1.0


class HandshakeSlots:
    """A first-come, first-served limit on concurrent handshakes.

    A handshake stops counting after ``TRANSPORT_HANDSHAKE_SLOT_S``. A frozen process accepts connections and
    never answers, and a few of those would otherwise keep this node from connecting to any other.
    """

    def __init__(self) -> None:
        self._queue = trio.Lock()
        #: The time at which each running handshake stops counting, oldest first.
        self._deadlines: dict[object, float] = {}
        self._released = trio.Event()

    @asynccontextmanager
    async def acquire(self) -> AsyncIterator[None]:
        """Wait for a free slot, and occupy it during the ``with`` block."""
        slot = object()
        async with self._queue:
            if len(self._deadlines) >= TRANSPORT_HANDSHAKES_AT_ONCE:
                oldest, deadline = next(iter(self._deadlines.items()))
                self._released = trio.Event()
                with trio.move_on_at(deadline):
                    await self._released.wait()
                if not self._released.is_set():
                    del self._deadlines[oldest]
            self._deadlines[slot] = trio.current_time() + TRANSPORT_HANDSHAKE_SLOT_S
        try:
            yield
        finally:
            if self._deadlines.pop(slot, None) is not None:
                self._released.set()
