"""Defines the counters of finished statements, and the event that listeners receive when one ends."""

from __future__ import annotations

import bisect
from collections import Counter
from typing import Any, Final, NamedTuple, cast

from cratepy import limits
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import TAKEN, PathNotes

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


#: The access paths of a finished statement: each name with TAKEN or a reason for declining.
PathOutcomes = tuple[tuple[str, str], ...]


class PathCounts:
    """Counts the statements that took or declined each access path. Only :meth:`totals` may be called on any thread.

    Every read by key updates it, so it counts whole combinations of notes and takes them apart only when it must.
    """

    def __init__(self) -> None:
        self._counted: tuple[Counter[tuple[str, str]], dict[PathOutcomes, list[Any]]] = Counter(), {}

    def add(self, notes: PathNotes) -> PathOutcomes:
        """Count a statement, and return its outcomes as a tuple that equal statements share."""
        outcomes = tuple(notes)
        if (entry := self._counted[1].get(outcomes)) is None:
            if len(self._counted[1]) >= limits.PATH_COMBINATIONS_MAX:
                self._counted = self.totals(), {}
            entry = self._counted[1][outcomes] = [outcomes, 0]
        entry[1] += 1
        return cast(PathOutcomes, entry[0])

    def totals(self) -> Counter[tuple[str, str]]:
        """Return the numbers of statements by path and "taken" or "declined". Taken once counts as taken."""
        earlier, combinations = self._counted
        totals = earlier.copy()
        for outcomes, count in combinations.copy().values():
            for path in {path for path, _ in outcomes}:
                totals[str(path), "taken" if (path, TAKEN) in outcomes else "declined"] += count
        return totals


class CompletionEvent(NamedTuple):
    """An event for a finished statement or phase. ``name`` is the statement's classification or the phase's name."""

    context: StatementContext
    name: str
    ended_ms: int
    took_s: float
    has_failed: bool
    rows: int
    #: The masked error of a statement.
    error: str | None = None
