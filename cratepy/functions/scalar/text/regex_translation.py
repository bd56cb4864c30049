"""Translates PostgreSQL's regular expressions and replacement strings into the Java syntax of ``patterns``.

The translations are functions, so they also work for patterns in parameters and columns. That of a constant is folded,
and the kernels see an ordinary constant pattern. Source: PostgreSQL's manual, 9.7.3.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy import limits
from cratepy.functions.scalar.text.regex_alternatives import have_common_start
from cratepy.functions.signatures import Declaration, signatures

#: The flags that become a part of the translated pattern.
FLAGS: Final = "cimnpqstwx"
_LEADING_FLAGS: Final = re.compile(r"\(\?([a-z]+)\)")
_PATTERN_PIECE: Final = re.compile(r"\\.|\[\[:[<>]:\]\]|\[\^?+\]?+(?>\[:[a-z]+:\]|\\.|[^\]])*+\]?|\$", re.DOTALL)
_TRANSLATED: Final = {
    r"\y": r"\b",
    r"\Y": r"\B",
    r"\b": r"\x08",
    r"\B": r"\\",
    "[[:<:]]": r"\m",
    "[[:>:]]": r"\M",
}
_REPLACEMENT_PIECE: Final = re.compile(r"\\([1-9&])(\d?)|\\\\|[\\$]")
PREFER_LONGEST: Final = "_prefer_longest"
#: The ``regex`` package's flag for POSIX matching. The group keeps it from being read as PostgreSQL's flag ``p``.
_LONGEST_FLAG: Final = "(?:(?p))"
#: A quantifier that prefers short matches, or a repetition within a repetition, which has too many matches to try.
_KEEPS_FIRST_MATCH: Final = re.compile(r"[*+?}]\?|[*+}][^(*+}]*\)[*+{]")


def prefer_longest(pattern: str, flags: str = "") -> str:
    """Return a PostgreSQL pattern that takes its longest alternative, so that ``cat|category`` finds all of the word.

    That tries every match and rules out the kernels, so a pattern stays as it is if only one alternative can match.
    """
    if "|" not in pattern or len(pattern) + len(_LONGEST_FLAG) > limits.REGEX_PATTERN_CHARS_MAX:
        return pattern
    start = leading.end() if (leading := _LEADING_FLAGS.match(pattern)) else 0
    bare = _PATTERN_PIECE.sub(".", pattern[start:])
    if "q" in flags + pattern[:start] or "|" not in bare or _KEEPS_FIRST_MATCH.search(bare):
        return pattern
    if "x" not in flags + pattern[:start] and not have_common_start(pattern[start:]):
        return pattern
    return pattern[:start] + _LONGEST_FLAG + pattern[start:]


def translate_pattern(pattern: str, flags: str = "") -> str:
    """Return a pattern in Java's syntax that includes its flags. Of the flags, only ``g`` is left to the caller.

    Unless a flag says otherwise, a dot matches a newline, and ``$`` matches only at the very end.
    """
    if "q" not in flags and (leading := _LEADING_FLAGS.match(pattern)):
        pattern, flags = pattern[leading.end() :], flags + leading[1]
    lines = next((letter for letter in reversed(flags) if letter in "mnpsw"), "s")
    letters = {"m": "m", "n": "m", "p": "", "s": "s", "w": "sm"}[lines]
    letters += "i" * (flags.rfind("i") > flags.rfind("c")) + "x" * (flags.rfind("x") > flags.rfind("t"))
    end = "$" if "m" in letters else r"\Z"
    if "q" in flags:
        pattern = re.escape(pattern)
    else:
        pattern = _PATTERN_PIECE.sub(
            lambda piece: end if piece[0] == "$" else _TRANSLATED.get(piece[0], piece[0]), pattern
        )
    return f"(?{letters}){pattern}" if letters else pattern


def _translate_replacement(written: str) -> str:
    r"""Return a replacement string in Java's syntax: ``\1`` becomes ``$1``, ``\&`` becomes ``$0``."""

    def translate(piece: re.Match[str]) -> str:
        if piece[1] is None:
            return "\\" + piece[0][-1]
        return "$" + piece[1].replace("&", "0") + (piece[2] and "\\" + piece[2])

    return _REPLACEMENT_PIECE.sub(translate, written)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_postgres_pattern",
        signatures=signatures("text -> text", "text,text -> text"),
        row=translate_pattern,
        can_raise=False,
    ),
    Declaration(
        name=PREFER_LONGEST,
        signatures=signatures("text -> text", "text,text -> text", protocol_level=25),
        row=prefer_longest,
        can_raise=False,
    ),
    Declaration(
        name="_postgres_replacement", signatures=signatures("text -> text"), row=_translate_replacement, can_raise=False
    ),
)
