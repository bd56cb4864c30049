"""Counts of the statements that have ended on a node, and who else is told of them."""

from __future__ import annotations

import bisect
from typing import Final, NamedTuple

from cratepy.model.plan import StatementContext

#: Upper bounds of the buckets, in seconds; one more takes the rest.
DURATION_BOUNDS: Final = (0.0002, 0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0)


class Durations:
    """A histogram for one thread: every read by key adds to one, so it takes no lock."""

    __slots__ = ("counts", "failed", "rows", "total_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(DURATION_BOUNDS) + 1)
        self.total_s = 0.0
        self.failed = self.rows = 0

    def add(self, seconds: float, has_failed: bool = False, rows: int = 0) -> None:
        self.counts[bisect.bisect_left(DURATION_BOUNDS, seconds)] += 1
        self.total_s += seconds
        self.failed += has_failed
        if rows > 0:
            self.rows += rows


class Ended(NamedTuple):
    """A statement by its kind, or one of its phases by its name."""

    context: StatementContext
    name: str
    ended_ms: int
    took_s: float
    has_failed: bool
    rows: int
