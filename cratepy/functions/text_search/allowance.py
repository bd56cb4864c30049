"""Bounds the work of one match, rank, headline or word similarity by the length of its arguments.

Their results are defined over pairs or stretches of words, so some arguments take the square of their length, in
PostgreSQL too. Each function announces its steps here. That is also where it leaves the event loop, and where it ends
if its statement was cancelled.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import TextSearchLimit
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned

#: The estimated nanoseconds that any call may take, and those that each character of its arguments adds.
TEXT_SEARCH_NS_MIN: Final = 2_000_000_000
TEXT_SEARCH_NS_PER_CHAR: Final = 10_000


class Allowance:
    """The work that is left to one call. It is estimated and never timed, so a call fails everywhere or nowhere."""

    __slots__ = ("_left_ns", "_name")

    def __init__(self, name: str, first: str, second: str) -> None:
        self._name = name
        self._left_ns = TEXT_SEARCH_NS_MIN + TEXT_SEARCH_NS_PER_CHAR * (len(first) + len(second))

    def spend(self, nanoseconds: int) -> None:
        """Announce a step. Raises TextSearchLimit, NeedsWorkerThread or Abandoned."""
        self._left_ns -= nanoseconds
        if self._left_ns < 0:
            raise TextSearchLimit(f"{self._name} has too many pairs of words to compare; shorten the text or the query")
        spend_work(nanoseconds)
        end_if_abandoned()
