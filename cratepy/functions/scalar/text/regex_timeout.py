"""Runs user-supplied regular expressions with a time limit.

Operators and analyzers share this module, and each turns the TimeoutError into its own message.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final, TypeVar

_T = TypeVar("_T")
#: A match on a short string that takes longer is restarted with the GIL released. Releasing it costs more than most
#: matches.
_QUICK_S: Final = 0.001
_SHORT_TEXT: Final = 256


def match_within(seconds: float, match: Callable[[float, bool], _T], text: str) -> _T:
    """Call ``match(seconds, is_concurrent)`` and return its result. Raise TimeoutError after ``seconds``.

    A short ``text`` is first tried briefly without releasing the GIL.
    """
    if len(text) <= _SHORT_TEXT:
        with contextlib.suppress(TimeoutError):
            return match(min(_QUICK_S, seconds), False)
    return match(seconds, True)
