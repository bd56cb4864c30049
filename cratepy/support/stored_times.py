"""Defines the one rule for a stored time of a past event that lies in the future.

Such a time comes from a clock that was wrong, so it says nothing about when the event happened. Its age is unknown:
work that waits for it is due now, and a period that counts from it begins anew. Nothing is deleted because of it.
For example, a view that was last refreshed "in eight hours" is refreshed at once, and has no known lag until then.
"""

from __future__ import annotations

from typing import Final

#: Clocks that differ by no more than this count as agreeing, and a smaller step of one clock is not a jump.
CLOCK_TOLERANCE_MS: Final = 60_000


def is_in_future(stored_ms: int | None, now_ms: int) -> bool:
    """Return True if a stored time is further ahead than the usual difference between two clocks can explain."""
    return stored_ms is not None and stored_ms > now_ms + CLOCK_TOLERANCE_MS


def find_age_ms(stored_ms: int | None, now_ms: int) -> int | None:
    """Return how long ago an event was, or None if there was none or its time lies in the future."""
    return None if stored_ms is None or is_in_future(stored_ms, now_ms) else max(0, now_ms - stored_ms)


def is_recent(stored_ms: int | None, now_ms: int, *, within_ms: float) -> bool:
    """Return True if an event is known to be less than ``within_ms`` ago."""
    age_ms = find_age_ms(stored_ms, now_ms)
    return age_ms is not None and age_ms < within_ms
