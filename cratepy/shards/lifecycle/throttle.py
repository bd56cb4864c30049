"""Limits the combined rate, in bytes per second, at which several tasks send data."""

from __future__ import annotations

import trio


class Throttle:
    """A rate limiter shared by several tasks. It allows bursts of up to ``burst_s`` seconds' worth of bytes."""

    def __init__(self, *, burst_s: float) -> None:
        self._burst_s = burst_s
        #: The time at which all bytes so far would have been sent at the allowed rate.
        self._free_at = 0.0

    async def pace(self, size: int, *, rate: int) -> None:
        """Wait until ``size`` more bytes may be sent at ``rate`` bytes per second.

        A rate of zero or less means no limit.
        """
        if rate <= 0:
            return
        now = trio.current_time()
        self._free_at = max(self._free_at, now) + size / rate
        if self._free_at - now > self._burst_s:
            await trio.sleep_until(self._free_at - self._burst_s)
