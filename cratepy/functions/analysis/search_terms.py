"""Turns a *term* of ``search``, which is a word or a phrase, into a regular expression and hints for index lookups.

The expression defines what matches: the term occurs as written, in any case, and does not begin or end inside a word of
the ``logs`` analyzer. So ``time`` finds ``Time-out`` but not ``timeout``, and ``time*`` finds both. A terminal's
changes of color (ANSI escape sequences) are no part of a word, and may stand beside any punctuation. An index only
finds the same rows sooner (docs/architecture/search.md#from-a-search-box-to-conditions). Start at ``analyze_term``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from cratepy.errors import UnsupportedFeature
from cratepy.functions.analysis.tokenizers import (
    COLORS,
    ESCAPE,
    IDEOGRAPHS,
    INNER_MARKS,
    UNSPACED_LETTERS,
    blank_colors,
    is_word_character,
    split_logs,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.support.records import dataclass

SEARCH: Final = "search"
SEARCH_RECORD: Final = "search_record"
#: The function that tests a row for a term (:mod:`cratepy.functions.analysis.term_tests`).
HAS_TERM: Final = "_has_term"
#: The number of words of a term that are looked up by pattern. Each may have to be compared with all indexed words.
_PATTERNS_MAX: Final = 2
#: tantivy refuses a regular expression with more than 1,000 states.
_PATTERN_CHARS_MAX: Final = 48
#: The longest anchor. Each of its letters costs a pass over the places at which it may begin.
_ANCHOR_CHARS_MAX: Final = 64
#: The letters beyond ASCII that are another case of an ASCII letter.
ASCII_CASES: Final = {"\u0130": "i", "\u0131": "i", "\u017f": "s", "\u212a": "k"}
_NO_WORD: Final = rf"[\W_{IDEOGRAPHS}{UNSPACED_LETTERS}]"
_GAPS: Final = re.compile(r"(\s+)")
_GAPS_AND_WILDCARDS: Final = re.compile(r"(\s+|\*+)")
_PUNCTUATION: Final = re.compile(r"([^\w\x80-\U0010ffff]|_)")
_SPECIAL: Final = re.compile(r"[\\.^$*+?()\[\]{}|]")


class _Word(NamedTuple):
    """A word of a term. A side is open if the word in the text may continue there, as after ``time`` in ``time*``."""

    text: str
    is_open_before: bool
    is_open_after: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchTerm:
    """A word or a phrase of a search, taken apart for the lookups that can find it."""

    #: The regular expression that a text must contain, once its changes of color are each one escape character. Its
    #: first group is the term itself.
    regex: str
    #: The same for finding all occurrences in the text as it is. RE2 cannot run it.
    repeatable_regex: str
    words: tuple[_Word, ...]
    #: True if the term has no punctuation, and no wildcards within it, so that its words say everything about it.
    has_only_words: bool
    #: True if a text with the term has these whole words next to each other. A wildcard may stand for further words.
    is_phrase: bool
    #: The whole runs of ASCII letters and digits that a text with the term has, in lower case, the longest first.
    ascii_words: tuple[str, ...]
    #: The term's longest run of ASCII letters and digits, in lower case, for a quick search in bytes. It may be empty.
    anchor: bytes
    #: True if the term is nothing but its anchor.
    is_anchor: bool

    @property
    def may_be_in_number(self) -> bool:
        """Return False if the anchor has a letter that cannot occur in a number."""
        return not self.anchor.strip(b"0123456789e")

    def make_patterns(self, *, are_words_joined: bool) -> tuple[list[str], bool]:
        """Return expressions that each match an indexed word of a text with the term, and whether they suffice.

        ``are_words_joined`` is for the ``standard`` analyzer, whose words may consist of several of ours, and may
        begin with the end of a change of color.
        """
        before, after = (f"(.*[{INNER_MARKS}]|[0-9;]*m)?", f"([{INNER_MARKS}].*)?") if are_words_joined else ("", "")
        # A pattern with a fixed start is compared with few indexed words, and a long one matches few.
        best = sorted(self.words, key=lambda word: (word.is_open_before, -len(word.text)))[:_PATTERNS_MAX]
        patterns = [
            (".*" if word.is_open_before else before)
            + "".join(character.lower() for character in word.text[:_PATTERN_CHARS_MAX])
            + (".*" if word.is_open_after or len(word.text) > _PATTERN_CHARS_MAX else after)
            for word in best
        ]
        is_one_word = self.has_only_words and len(self.words) == 1 and len(best[0].text) <= _PATTERN_CHARS_MAX
        return patterns, is_one_word and not are_words_joined


def analyze_term(text: str, *, has_wildcards: bool) -> SearchTerm:
    """Take a term apart. Blanks stand for anything but words, and a wildcard for any characters but blanks."""
    # The literal pieces are at the even indexes.
    parts = (_GAPS_AND_WILDCARDS if has_wildcards else _GAPS).split(blank_colors(text).strip())
    words: list[_Word] = []
    for at in range(0, len(parts), 2):
        piece, found = parts[at], split_logs(parts[at])
        follows_wildcard = at > 0 and parts[at - 1].startswith("*")
        precedes_wildcard = at + 1 < len(parts) and parts[at + 1].startswith("*")
        for number, word in enumerate(found):
            is_first = number == 0 and piece.startswith(word)
            is_last = number == len(found) - 1 and piece.endswith(word)
            # Katakana and Thai have no blanks between words, so a term may begin or end anywhere in them.
            is_unspaced = _starts_with(UNSPACED_LETTERS, word)
            is_open_before = is_first and (follows_wildcard or is_unspaced)
            words.append(_Word(word, is_open_before, is_last and (precedes_wildcard or is_unspaced)))
    pieces = [piece for piece in parts[::2] if piece]
    # A wildcard at either end is left out of the expression. It only removes the need for a word boundary there.
    inner = parts[2 * (not parts[0]) : len(parts) - 2 * (not parts[-1])]
    start = rf"(?:\A|{_NO_WORD})" if _needs_boundary(parts[0][:1]) else ""
    end = rf"(?:\Z|{_NO_WORD})" if _needs_boundary(parts[-1][-1:]) else ""
    has_inner_wildcard = not all(gap.isspace() for gap in inner[1::2])
    folded = blank_colors(text).translate(str.maketrans(ASCII_CASES))
    runs = [run.lower() for run in re.findall("[A-Za-z0-9*]+" if has_wildcards else "[A-Za-z0-9]+", folded)]
    anchor = max("*".join(runs).split("*"), key=len)[:_ANCHOR_CHARS_MAX]
    return SearchTerm(
        ascii_words=tuple(sorted(dict.fromkeys(run for run in runs if "*" not in run), key=len, reverse=True)),
        anchor=anchor.encode(),
        is_anchor=text.isascii() and text.lower() == anchor,
        regex=f"(?i){start}({_spell(inner, ESCAPE)}){end}",
        repeatable_regex=f"(?i){start and f'(?:{COLORS}|{start})'}({_spell(inner, COLORS)})(?={end})",
        words=tuple(words),
        has_only_words=pieces == [word.text for word in words] and not has_inner_wildcard,
        is_phrase=not has_inner_wildcard and not any(word.is_open_before or word.is_open_after for word in words),
    )


def _spell(parts: Sequence[str], colors: str) -> str:
    """Return the expression for literal pieces and the gaps between them. ``colors`` matches changes of color."""

    def spell_piece(piece: str) -> str:
        marks = _PUNCTUATION.split(piece)
        return (f"{ESCAPE}*" if colors == ESCAPE else f"(?:{colors})*").join(
            _SPECIAL.sub(r"\\\g<0>", mark) for mark in marks if mark
        )

    gap = r"[\W_]+" if colors == ESCAPE else rf"(?>{colors}|[\W_])+"
    return "".join(
        spell_piece(part) if at % 2 == 0 else r"\S*" if part.startswith("*") else gap for at, part in enumerate(parts)
    )


def _needs_boundary(character: str) -> bool:
    """Return True if a term with this first or last character must not have another part of a word beside it."""
    return is_word_character(character) and not _starts_with(IDEOGRAPHS + UNSPACED_LETTERS, character)


def _starts_with(script: str, text: str) -> bool:
    """Return True if the first character is in these ranges. They take milliseconds to compile, so ASCII skips that."""
    return not text.isascii() and re.match(f"[{script}]", text) is not None


def _refuse_unbound(column: str, text: str) -> bool:
    """Stand in for a search whose text is a parameter. The session compiles the statement again with the value."""
    raise UnsupportedFeature("The text of search cannot be a parameter in this statement")


DECLARATIONS: Final = (
    Declaration(name=SEARCH, signatures=signatures("text,text -> boolean"), row=_refuse_unbound, is_costly=True),
    Declaration(
        name=SEARCH_RECORD,
        signatures=signatures("text,text -> boolean", protocol_level=18),
        row=_refuse_unbound,
        is_costly=True,
    ),
)
