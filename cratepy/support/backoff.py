"""Makes a plan try a shortcut less and less often while its attempts keep failing, so that little is done twice.

After failures in a row, the next 0, 1, 3, 7 and then always 15 executions skip the shortcut. A success starts over.
"""

from __future__ import annotations

from typing import Final

#: How often the number of executions that skip a failing shortcut may double.
SHORTCUT_BACKOFF_DOUBLINGS_MAX: Final = 4


class Backoff:
    """The recent failures of one shortcut. It is kept on a part of the plan (:mod:`cratepy.model.plan.derived`)."""

    def __init__(self, _owner: object = None) -> None:
        self._failures = 0
        self._skips_left = 0

    def should_skip(self) -> bool:
        """Count an execution, and return True if it should not try the shortcut."""
        if self._skips_left <= 0:  # Two threads may both have taken the last one.
            return False
        self._skips_left -= 1
        return True

    def record_failure(self) -> None:
        self._skips_left = 2**self._failures - 1
        self._failures = min(self._failures + 1, SHORTCUT_BACKOFF_DOUBLINGS_MAX)

    def record_success(self) -> None:
        self._failures = 0
