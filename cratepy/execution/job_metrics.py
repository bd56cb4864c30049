"""Defines the duration histograms of finished statements, and the event that listeners receive when one ends."""

from __future__ import annotations

import bisect
from typing import Final, NamedTuple

from cratepy.model.plan.plans import StatementContext

#: The upper bounds of the histogram buckets, in seconds. One additional bucket holds longer durations.
DURATION_BOUNDS: Final = (0.0002, 0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0)


class DurationHistogram:
    """A histogram of statement durations.

    It has no lock and is for one thread only, because every read by key updates it.
    """

    __slots__ = ("counts", "failed", "rows", "total_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(DURATION_BOUNDS) + 1)
        self.total_s = 0.0
        self.failed = self.rows = 0

    def add(self, seconds: float, has_failed: bool = False, rows: int = 0) -> None:
        """Record one finished statement's duration, whether it failed, and its row count."""
        self.counts[bisect.bisect_left(DURATION_BOUNDS, seconds)] += 1
        self.total_s += seconds
        self.failed += has_failed
        if rows > 0:
            self.rows += rows


class CompletionEvent(NamedTuple):
    """An event for a finished statement or phase. ``name`` is the statement's classification or the phase's name."""

    context: StatementContext
    name: str
    ended_ms: int
    took_s: float
    has_failed: bool
    rows: int
