"""Provides time and randomness. No other module reads a clock or generates a random number.

Code that needs either is given a :class:`Clock`, so a test or the simulator only has to replace that one object. The
``now()`` of a statement is read once when the statement starts and is sent along with the plan.
"""

from __future__ import annotations

import os
import random
import time
from typing import Final, Protocol

#: The number of ids generated from one ``os.urandom`` call.
_IDS_PER_BATCH: Final = 64


class Clock(Protocol):
    """The interface through which all other code gets the time, random numbers and unique ids."""

    def monotonic(self) -> float:
        """Return seconds on a clock that never goes backwards. Only differences between readings are meaningful."""

    def wall_ms(self) -> int:
        """Return the milliseconds since 1970-01-01T00:00:00Z."""

    def random(self) -> float:
        """Return a random number in [0, 1)."""

    def new_id(self) -> str:
        """Return a new identifier that is unique across nodes: 32 hexadecimal digits in UUID format."""


class SystemClock:
    """A :class:`Clock` backed by the operating system's clocks and random source."""

    def __init__(self) -> None:
        self._random = random.SystemRandom()
        self._digits: list[str] = []

    def monotonic(self) -> float:
        return time.monotonic()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def random(self) -> float:
        return self._random.random()

    def new_id(self) -> str:
        """Return a random version 4 UUID as a string."""
        # uuid.uuid4() takes 7 µs and a call of urandom 2 µs, and every statement needs an id. Appending and popping are
        # atomic, so no two threads get the same digits.
        try:
            digits = self._digits.pop()
        except IndexError:
            many = os.urandom(16 * _IDS_PER_BATCH).hex()
            self._digits.extend(many[start : start + 32] for start in range(32, len(many), 32))
            digits = many[:32]
        return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-a{digits[17:20]}-{digits[20:]}"


def read_processor_seconds() -> float:
    """Return the processor time that all threads of this process have used. It is only shown, and decides nothing."""
    return time.process_time()
