r"""Finds words by Unicode Annex 29, "Word boundaries", with the character properties of the ``regex`` package.

As in Lucene, each ideograph and Hiragana character is a word, a run of Thai, Lao, Khmer or Burmese stays together, and
an emoji is a word. Unlike there, a narrow no-break space, which French puts before ``!``, ends a word, an
underscore does not join Katakana, and a stray mark is no part of the ideograph before it.

The classes below are the contents of ``[…]``. Every way to find words is built from them.

``\p{WB=…}`` is a value of Unicode's property Word_Break: LE is a letter, HL a Hebrew letter, NU a digit, FO a format
character, and RI half of a flag. ``(?>…)``, ``*+``, ``++`` and ``?+`` never give back what they have matched, which
keeps the time linear.
"""

from __future__ import annotations

import functools
from typing import Final

import regex

HEBREW: Final = r"\p{WB=HL}"
LETTERS: Final = rf"\p{{WB=LE}}{HEBREW}"
DIGITS: Final = r"\p{WB=NU}"
#: Characters that belong to the preceding one, such as combining marks.
EXTENDERS: Final = r"\p{WB=Extend}\p{WB=FO}\p{WB=ZWJ}"
KATAKANA: Final = r"\p{WB=KA}"
#: Thai, Lao, Khmer, Burmese and the other scripts whose words only a dictionary can tell apart.
SOUTH_EAST: Final = r"\p{LB=SA}"
#: Each of these is a word. They include the signs for numbers, such as ``½`` and ``²``, which Lucene drops.
IDEOGRAPHS: Final = r"\p{Han}\p{Hiragana}\p{Ideographic}\p{No}"
#: Signs such as ``✓`` and ``★``, which people use like emoji although Unicode does not list them as such.
SIGNS: Final = "\u2194-\u21aa\u232b-\u23ff\u25aa-\u25fe\u2600-\u2767\u2794-\u27bf\u2b05-\u2b55"
#: The characters with which an emoji begins.
PICTURES: Final = r"\p{ExtPict}\p{WB=RI}" + SIGNS
#: The underscore and its relatives.
CONNECTORS: Final = r"\p{Pc}"
#: The punctuation that stays in a word between two letters, between two digits, or in both places.
MID_LETTER: Final = r"\p{WB=ML}"
MID_NUMBER: Final = r"\p{WB=MN}"
MID_BOTH: Final = r"\p{WB=MB}'"

_MARKS: Final = f"[{EXTENDERS}]*+"
_LETTER_RUN: Final = f"[{LETTERS}][{LETTERS}{EXTENDERS}]*+"
_DIGIT_RUN: Final = f"[{DIGITS}][{DIGITS}{EXTENDERS}]*+"
#: A double quote stays in a word only between two Hebrew letters. This looks behind the quote that was just matched.
_AFTER_HEBREW: Final = f"(?<={HEBREW}[{EXTENDERS}]*.)"
_INNER_MARK: Final = f'(?>[{MID_LETTER}{MID_BOTH}]{_MARKS}|"{_AFTER_HEBREW}(?={HEBREW}))'
_CONNECTOR_RUN: Final = f"[{CONNECTORS}][{CONNECTORS}{EXTENDERS}]*+"
#: The alternatives are a run of a South-East Asian script or one ideograph, a run of Katakana, a flag, and emoji that
#: zero-width joiners connect.
_UNSPACED_WORD: Final = (
    f"(?![{EXTENDERS}])(?>[{SOUTH_EAST}][{SOUTH_EAST}{EXTENDERS}]*+|[{IDEOGRAPHS}])"
    f"|[{KATAKANA}][{KATAKANA}{EXTENDERS}]*+"
    r"|\p{WB=RI}{1,2}"
    rf"|[\p{{ExtPict}}{SIGNS}]{_MARKS}(?>(?<=\u200d)\p{{ExtPict}}{_MARKS})*+"
)
#: A word of ``standard``: runs of letters (``it's``) and of digits (``3.14``) with connectors around them (``a_1``), or
#: else an unspaced word. ``(*SKIP)(*FAIL)`` passes over a whole run of connectors without a word, since trying each of
#: them would take quadratic time.
STANDARD_WORD: Final = (
    f"(?>(?>{_CONNECTOR_RUN})?+(?>{_LETTER_RUN}(?>{_INNER_MARK}{_LETTER_RUN})*+"
    f"|{_DIGIT_RUN}(?>[{MID_NUMBER}{MID_BOTH}]{_MARKS}{_DIGIT_RUN})*+))++(?>{_CONNECTOR_RUN})?+"
    f"|{_UNSPACED_WORD}|{_CONNECTOR_RUN}(*SKIP)(*FAIL)"
)
#: A word of ``logs``, which has no punctuation.
LOGS_WORD: Final = f"[{LETTERS}{DIGITS}][{LETTERS}{DIGITS}{EXTENDERS}]*+|{_UNSPACED_WORD}"
#: A word of ``letter``. The vowels of Indian scripts are marks, so marks must not end it.
LETTER_WORD: Final = r"\p{L}[\p{L}\p{M}]*+"


@functools.cache
def compile_once(pattern: str) -> regex.Pattern[str]:
    """Compile one of a fixed number of patterns on its first use, so that a node with only ASCII texts never does."""
    return regex.compile(pattern)


def find_all(pattern: str, text: str) -> list[str]:
    """Return the matches of a fixed pattern.

    Unless ``concurrent`` is False, ``regex`` gives up the interpreter's lock for each match, and waits to get it back.
    """
    return compile_once(pattern).findall(text, concurrent=False)


def starts_with(characters: str, text: str) -> bool:
    """Return True if the text begins with a character of these classes."""
    return compile_once(f"[{characters}]").match(text, concurrent=False) is not None
