"""Keeps bulk data from filling the queues of routers, tunnels and proxies, which all connections of a link share.

TCP sends faster until such a queue overflows, and a check would then wait there for seconds, even on a connection of
its own. So the receiver acknowledges the bytes that it has read, and the sender has only as many in flight as were
acknowledged in the last moment. On a fast link, that amount doubles with each round trip.

On a link of 2 MB/s with a round trip of 50 ms, the last 0.05 + 0.15 seconds have seen 400 KB acknowledged. So much may
be in flight, of which 100 KB are on their way and the rest waits in queues for 0.15 seconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

from cratepy.cluster.transport.network import ByteStream
from cratepy.limits import KIB

#: Bytes that may always be in flight, and the bytes after which the receiver acknowledges them.
PACING_WINDOW_BYTES_MIN: Final = 128 * KIB
PACING_ACKNOWLEDGED_BYTES: Final = 32 * KIB
#: The delay that bulk data may cause in the queues of a link.
PACING_DELAY_S: Final = 0.15
#: The longest round trip that is attributed to distance instead of queues.
PACING_ROUND_TRIP_MAX_S: Final = 0.4


class PacedStream:
    """A `ByteStream` that limits its bytes in flight. Both ends must begin to use one at the same byte."""

    def __init__(self, stream: ByteStream, acknowledge: Callable[[int], None]) -> None:
        """Wrap a stream. ``acknowledge`` must take a byte count to :meth:`on_acknowledged` of the other end."""
        self._stream = stream
        self._acknowledge = acknowledge
        self.wait_readable = stream.wait_readable
        self.detect_silence = stream.detect_silence
        self._unacknowledged_reads = 0
        self._in_flight = 0
        #: The time and the byte count of each recent acknowledgement, and the sum of those counts.
        self._recent: deque[tuple[float, int]] = deque()
        self._recent_bytes = 0
        self._round_trip_s = PACING_ROUND_TRIP_MAX_S
        #: The time of the last write that began with too few bytes in flight for an acknowledgement. The shortest time
        #: from such a write to an acknowledgement is taken as the round trip.
        self._resumed_at = 0.0
        self._changed = trio.Event()

    def _find_allowance(self) -> int:
        """Return how many bytes may be sent now."""
        oldest = trio.current_time() - PACING_DELAY_S - self._round_trip_s
        while self._recent and self._recent[0][0] < oldest:
            self._recent_bytes -= self._recent.popleft()[1]
        return max(0, PACING_WINDOW_BYTES_MIN - self._in_flight, self._recent_bytes - self._in_flight)

    def send(self, data: memoryview, /) -> int:
        return self.sendmsg([data])

    def sendmsg(self, buffers: list[memoryview], /) -> int:
        allowance = self._find_allowance()
        if not allowance:
            raise BlockingIOError
        allowed = []
        for buffer in buffers:
            allowed.append(buffer[:allowance])
            allowance -= len(allowed[-1])
        if self._in_flight < PACING_ACKNOWLEDGED_BYTES:
            self._resumed_at = trio.current_time()
        sent = self._stream.sendmsg(allowed)
        self._in_flight += sent
        return sent

    def recv(self, size: int, /) -> bytes:
        data = self._stream.recv(size)
        self._unacknowledged_reads += len(data)
        if self._unacknowledged_reads >= PACING_ACKNOWLEDGED_BYTES:
            self._acknowledge(self._unacknowledged_reads)
            self._unacknowledged_reads = 0
        return data

    def on_acknowledged(self, count: int) -> None:
        """Record that the other end has read ``count`` more bytes."""
        now = trio.current_time()
        self._round_trip_s = min(self._round_trip_s, now - self._resumed_at)
        self._in_flight -= count
        self._recent.append((now, count))
        self._recent_bytes += count
        self._changed.set()

    async def wait_writable(self) -> None:
        if not self._find_allowance():
            self._changed = trio.Event()
            await self._changed.wait()
        else:
            await self._stream.wait_writable()

    def close(self) -> None:
        self._changed.set()
        self._stream.close()
