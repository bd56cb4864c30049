"""Runs user-supplied regular expressions with a time limit.

Operators and analyzers share this module, and each turns the TimeoutError into its own message.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final

from cratepy.resources.machine import processor_seconds

#: A match on a short string that takes longer is restarted with the GIL released. Releasing it costs more than most
#: matches.
_QUICK_S: Final = 0.001
_SHORT_TEXT: Final = 256
#: How often a match is restarted if other threads have used up its time, and by how much that time then grows at most.
_RESTARTS_MAX: Final = 2
_GROWTH_MAX: Final = 16


def match_within[T](seconds: float, match: Callable[[float, bool], T], text: str) -> T:
    """Call ``match(seconds, is_concurrent)`` and return its result. Raise TimeoutError after ``seconds``.

    A short ``text`` is first tried briefly without releasing the GIL.
    """
    if len(text) <= _SHORT_TEXT:
        with contextlib.suppress(TimeoutError):
            return match(min(_QUICK_S, seconds), False)
    timeout_s = seconds
    for _ in range(_RESTARTS_MAX):
        started_s, _ = processor_seconds()
        try:
            return match(timeout_s, True)
        except TimeoutError:
            # The library counts the processor time of all threads, so a harmless match can run out on a busy node.
            used_s = processor_seconds()[0] - started_s
            if used_s >= seconds / 2:
                raise
            timeout_s *= seconds / max(used_s, seconds / _GROWTH_MAX)
    return match(timeout_s, True)
