"""Provides a clock that tests control."""

from __future__ import annotations

import random
import uuid


class FakeClock:
    """A :class:`cratepy.runtime.clock.Clock` for tests.

    Time moves only on :meth:`advance`, and the same seed gives the same random values.
    """

    def __init__(self, *, seed: int = 0, wall_ms: int = 1_700_000_000_000) -> None:
        self._random = random.Random(seed)
        self._monotonic = 0.0
        self._wall_ms = wall_ms

    def monotonic(self) -> float:
        return self._monotonic

    def wall_ms(self) -> int:
        return self._wall_ms

    def random(self) -> float:
        return self._random.random()

    def new_id(self) -> str:
        """Return a version 4 UUID drawn from this clock's pseudo-random generator."""
        return str(uuid.UUID(int=self._random.getrandbits(128), version=4))

    def advance(self, seconds: float) -> None:
        """Move the monotonic clock and the wall clock forward."""
        assert seconds >= 0
        self._monotonic += seconds
        self._wall_ms += round(seconds * 1000)
