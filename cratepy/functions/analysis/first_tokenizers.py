"""Keeps the tokenizers of version 1 that differ from today's. Indexes depend on them, so even their faults stay.

They list characters by hand, and take the letters of seven Indian scripts for marks. ASCII is split as it is today.

The patterns approximate Unicode's word boundaries. ``(?>…)``, ``++`` and ``*+`` never give back what they have matched,
which keeps the time linear. The ``logs`` tokenizer is ``standard`` without terminal colour codes (``blank_colors``),
and also splits at the punctuation within a word, as in ``10.0.0.1``.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping
from typing import Final

from cratepy.functions.analysis import tokenizers
from cratepy.functions.analysis.settings import Settings
from cratepy.functions.analysis.tokenizers import (
    LOG_TOKEN_CHARS_MAX,
    URL_OR_EMAIL,
    Tokenizer,
    blank_colors,
    split_long_tokens,
)
from cratepy.resources.work_budget import leave_event_loop

_IDEOGRAPHS: Final = (
    "\u2e80-\u2fdf\u3005-\u3007\u3021-\u3029\u3038-\u303b\u3041-\u309f"
    "\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"
)
_KATAKANA: Final = "\u30a1-\u30fa\u30fc-\u30ff\u31f0-\u31ff\uff66-\uff9f"
#: Thai, Lao, Burmese and Khmer, which put no blanks between words.
_SOUTH_EAST: Final = "\u0e01-\u0e4e\u0e80-\u0ecf\u0edc-\u0eff\u1000-\u103f\u1050-\u109f\u1780-\u17dd"
#: Characters that extend the preceding one: combining marks, variation selectors and joiners.
_EXTEND: Final = (
    "\u0300-\u036f\u0483-\u0489\u0591-\u05bd\u05bf\u05c1\u05c2\u05c4\u05c5\u0610-\u061a\u064b-\u065f\u0670\u06d6-\u06dc"
    "\u0900-\u0903\u093a-\u094f\u0981-\u0983\u09bc-\u09cd\u0a01-\u0a4d\u0a81-\u0acd\u0b01-\u0b4d\u0b82-\u0bcd\u0c00-\u0c4d"
    "\u0c81-\u0ccd\u0d00-\u0d4d\u0f71-\u0f84\u1ab0-\u1aff\u1dc0-\u1dff\u20d0-\u20ff\u3099\u309a\ufe20-\ufe2f\u00ad"
    "\u200c\u200d\u200e\u200f\ufe00-\ufe0f"
)
_SPECIAL: Final = f"{_IDEOGRAPHS}{_KATAKANA}{_SOUTH_EAST}{_EXTEND}"
#: Letters of the remaining scripts with their marks. ``[^\W\d_]`` is any letter.
_LETTERS_RUN: Final = f"(?>[^\\W\\d_{_SPECIAL}]++[{_EXTEND}]*+)++"
_DIGITS_RUN: Final = f"(?>\\d++[{_EXTEND}]*+)++"
#: The underscore and its relatives, and the punctuation that stays in a word between two letters or two digits.
_JOINER: Final = "[_\u203f\u2040\u2054\ufe33\ufe34\ufe4d-\ufe4f\uff3f]"
_MID_LETTER: Final = "['.:\u00b7\u0387\u05f4\u2018\u2019\u2024\u2027\ufe13\ufe52\ufe55\uff07\uff0e\uff1a]"
_MID_NUMBER: Final = (
    "['.,;\u037e\u0589\u060c\u060d\u066c\u07f8\u2018\u2019\u2024\u2044\ufe10\ufe14\ufe50\ufe54\uff07\uff0c\uff0e\uff1b]"
)
#: The punctuation that ``standard`` may keep in a token, and at which ``logs`` splits.
_INNER_MARKS: Final = "".join(sorted(set(_JOINER + _MID_LETTER + _MID_NUMBER) - set("[]")))
_BLANKED_MARKS: Final = dict.fromkeys(map(ord, _INNER_MARKS), " ")
#: Emoji, and the keycap, variation selector and skin tones that may follow one.
_PICTURE: Final = (
    "[\u00a9\u00ae\u203c\u2049\u2122\u2139\u2194-\u21aa\u231a-\u23ff\u24c2\u25aa-\u25fe\u2600-\u27bf\u2934\u2935\u2b05-\u2b55"
    "\u3030\u303d\u3297\u3299\U0001f004\U0001f0cf\U0001f170-\U0001f19a\U0001f201-\U0001f251\U0001f300-\U0001faff]"
)
_MODIFIER: Final = "[\u20e3\ufe0f\U0001f3fb-\U0001f3ff]"
#: The alternatives are, in order: a word of letters and digits such as ``it's``, ``3.14`` or ``a_1``, a run of a
#: South-East Asian script, a run of Katakana, one ideograph, a flag, and a sequence of emoji. No word starts after a
#: joiner, because trying that would take quadratic time in a long run of them.
_STANDARD: Final = (
    f"(?<!{_JOINER})(?>{_JOINER}*+(?:{_LETTERS_RUN}(?>{_MID_LETTER}{_LETTERS_RUN})*+|"
    f"{_DIGITS_RUN}(?>{_MID_NUMBER}{_DIGITS_RUN})*+))++{_JOINER}*+"
    f"|[{_SOUTH_EAST}][{_SOUTH_EAST}{_EXTEND}]*"
    f"|[{_KATAKANA}][{_KATAKANA}{_EXTEND}]*"
    f"|[{_IDEOGRAPHS}][{_EXTEND}]*"
    f"|[\U0001f1e6-\U0001f1ff]{{2}}"
    f"|{_PICTURE}{_MODIFIER}*(?:\u200d{_PICTURE}{_MODIFIER}*)*"
)
_STANDARD_OR_ADDRESS: Final = f"{URL_OR_EMAIL}|{_STANDARD}"
_LETTERS: Final = re.compile(r"[^\W\d_]+")


def split_logs(text: str) -> list[str]:
    """Split the text as version 1 of the ``logs`` tokenizer does."""
    if text.isascii():
        return tokenizers.split_logs(text)
    leave_event_loop()  # The pattern may have to be compiled.
    return split_long_tokens(_find_words(blank_colors(text).translate(_BLANKED_MARKS)), LOG_TOKEN_CHARS_MAX)


def count_log_tokens(text: str) -> list[int]:
    """Return the number of tokens that ``logs`` makes of each word of the ``standard`` tokenizer."""
    return [len(split_logs(word)) for word in _find_words(blank_colors(text))]


def _find_words(text: str) -> list[str]:
    return tokenizers.find_standard_words(text) if text.isascii() else _compile_cached(_STANDARD).findall(text)


def _split_letters(text: str) -> list[str]:
    return split_long_tokens(_LETTERS.findall(text))


def _split_with_addresses(text: str) -> list[str]:
    return split_long_tokens(_compile_cached(_STANDARD_OR_ADDRESS).findall(text))


@functools.cache
def _compile_cached(pattern: str) -> re.Pattern[str]:
    """Compile a pattern on first use and cache it. Each of the large character sets takes 20 ms to compile."""
    return re.compile(pattern)


TOKENIZERS: Final[Mapping[str, Callable[[Settings], Tokenizer]]] = {
    **dict.fromkeys(
        ("standard", "classic", "thai"), functools.partial(tokenizers.standard_tokenizer, find_words=_find_words)
    ),
    "logs": lambda settings: split_logs,
    "letter": lambda settings: _split_letters,
    "lowercase": lambda settings: lambda text: _split_letters(text.lower()),
    "uax_url_email": lambda settings: _split_with_addresses,
}
