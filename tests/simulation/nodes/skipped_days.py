"""Makes the days that a test skips by raising ``world.first_wall_ms`` count as time that has really passed.

The monotonic clocks cannot skip them too, because every lease and timeout would end. The nodes therefore compare their
clocks without those days, which are added to the results. A jump of a clock is made with ``world.clock_offsets_ms``.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from cratepy.cluster.clocks.cluster_time import ClusterTime
from cratepy.runtime.clock import Clock


class TimeWithSkippedDays(ClusterTime):
    """The time of a simulated node."""

    def __init__(self, get_skipped_ms: Callable[[], int], clock: Clock, *arguments: Any) -> None:
        self._get_skipped_ms = get_skipped_ms
        steady = SimpleNamespace(
            wall_ms=lambda: clock.wall_ms() - get_skipped_ms(),
            monotonic=clock.monotonic,
            random=clock.random,
            new_id=clock.new_id,
        )
        super().__init__(steady, *arguments)

    def wall_ms(self) -> int:
        return super().wall_ms() + self._get_skipped_ms()

    def expiry_ms(self) -> int:
        return super().expiry_ms() + self._get_skipped_ms()
