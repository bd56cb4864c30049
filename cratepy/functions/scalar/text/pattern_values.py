"""Lists the strings that a regular expression matches, if it is only a choice of them.

Grafana writes a variable with several values as ``^(web\\-1|web\\-2)$``, which means the same as an IN list.
"""

from __future__ import annotations

import itertools
import math
import re
from typing import Final

from cratepy import limits

#: A regular expression that is a choice of at most this many strings selects rows like an IN list.
PATTERN_VALUES_MAX: Final = 2_048
#: Characters that stand for themselves, with or without a backslash.
_WORD: Final = r"(?>[^\\.^$*+?()\[\]{}|]++|\\[ -/:-@\[-`{-~])*+"
_CHOICE: Final = rf"{_WORD}(?>\|{_WORD})*+"
_PART: Final = re.compile(rf"\((?:\?:)?({_CHOICE})\)|({_WORD})")
_SEQUENCE: Final = rf"(?>{_WORD}\((?:\?:)?{_CHOICE}\))*+{_WORD}"
#: The pattern's body, and a ``.*`` after it, if the whole string has to match or if the pattern is searched for.
_WHOLE: Final = re.compile(rf"(?:\(\?s\))?\^?({_SEQUENCE})(\.\*)?(?:\$|\\Z)?|({_CHOICE})")
_SEARCHED: Final = re.compile(rf"\(\?s\)\^({_SEQUENCE})(?:\\Z|(\.\*(?:\\Z)?|))")
_ALTERNATIVE: Final = re.compile(rf"({_WORD})\|")
_ESCAPE: Final = re.compile(r"\\(.)")


def list_matches(pattern: str, *, is_searched: bool) -> tuple[list[str], bool] | None:
    """Return the strings that the pattern matches, and True if it matches all that start with them.

    Return None for any other pattern. It has to match the whole string unless it ``is_searched``. Then it must be as
    ``regex_translation`` translates it, and anchored at the start.
    """
    if len(pattern) > limits.PLAN_TEMPLATE_CHARS_MAX:
        return None
    if (found := (_SEARCHED if is_searched else _WHOLE).fullmatch(pattern)) is None:
        return None
    if found[1] is None:
        return _split(pattern), False
    choices = [
        _split(group) if group else [_unescape(word)] for group, word in _PART.findall(found[1]) if group or word
    ]
    if math.prod(map(len, choices)) > PATTERN_VALUES_MAX:
        return None
    return list(map("".join, itertools.product(*choices))), found[2] is not None


def _split(choice: str) -> list[str]:
    return choice.split("|") if "\\" not in choice else list(map(_unescape, _ALTERNATIVE.findall(choice + "|")))


def _unescape(word: str) -> str:
    return _ESCAPE.sub(lambda escape: escape[1], word)
