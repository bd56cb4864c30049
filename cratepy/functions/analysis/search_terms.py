"""Turns a *term* of ``search``, which is a word or a phrase, into a regular expression and hints for index lookups.

The expression defines what matches: the term occurs in any case and in any spelling that ``LOGS_SPELLING`` unites, and
does not begin or end inside a word of the ``logs`` analyzer. So ``time`` finds ``Time-out`` but not ``timeout``, and
``time*`` finds both. A terminal's changes of color (ANSI escape sequences) are no part of a word, and may stand beside
any punctuation. An index only finds the same rows sooner (docs/architecture/search.md#from-a-search-box-to-conditions).
Start at ``analyze_term``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from cratepy.errors import UnsupportedFeature
from cratepy.functions.analysis import first_tokenizers
from cratepy.functions.analysis.tokenizers import (
    COLORS,
    ESCAPE,
    INNER_MARKS,
    blank_colors,
    split_logs,
)
from cratepy.functions.analysis.words.boundaries import (
    DIGITS,
    EXTENDERS,
    KATAKANA,
    LETTERS,
    PICTURES,
    SIGNS,
    SOUTH_EAST,
    starts_with,
)
from cratepy.functions.analysis.words.spelling import LOGS_SPELLING, STANDARD_SPELLING
from cratepy.functions.signatures import Declaration, signatures
from cratepy.resources.work_budget import leave_event_loop
from cratepy.support.records import dataclass
from cratepy.support.regexes import escape_regex
from cratepy.types.normal_forms import normalize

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
#: The same with the decomposed forms of the dotted I.
ASCII_SPELLINGS: Final = {**ASCII_CASES, "I\u0307": "i", "i\u0307": "i"}
#: A term may begin or end anywhere in a run of these, since no blanks show where a word does.
_UNSPACED: Final = KATAKANA + SOUTH_EAST + PICTURES
_MARK: Final = f"[{EXTENDERS}]"
_NO_WORD: Final = f"[^{LETTERS}{DIGITS}{EXTENDERS}]"
#: What stands between the words of a phrase. An emoji is a word.
_GAP: Final = r"[^\p{Alpha}\pM\d\p{No}\p{ExtPict}\p{RI}" + SIGNS + "]"
#: The classes of characters in a term's expression.
CHARACTER_CLASSES: Final = (_MARK, _NO_WORD, _GAP, r"\S")
_GAPS: Final = re.compile(r"(\s+)")
_GAPS_AND_WILDCARDS: Final = re.compile(r"(\s+|\*+)")
_PUNCTUATION: Final = re.compile(r"([^\w\x80-\U0010ffff]|_)")
#: Takes apart what :meth:`SearchTerm.make_patterns` builds: a word, with a wildcard or an optional group at either
#: side. A shard needs the word for ranking, and gets only the pattern, which is all that a plan carries.
WORD_PATTERN_PARTS: Final = re.compile(
    r"(?:(?P<before>\.\*)|\(.*?\)\?)?(?P<word>[^.(\[\\]+)(?:(?P<after>\.\*)|\(.*\)\?)?"
)


class _Word(NamedTuple):
    """A word of a term. A side is open if the word in the text may continue there, as after ``time`` in ``time*``."""

    text: str
    is_open_before: bool
    is_open_after: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchTerm:
    """A word or a phrase of a search, taken apart for the lookups that can find it."""

    #: The regular expression that a text must contain, once it is respelled and its changes of color are each one
    #: escape character. Its first group is the term itself.
    regex: str
    #: The same for finding all occurrences in a text that has its colors. RE2 cannot run it.
    repeatable_regex: str
    words: tuple[_Word, ...]
    #: True if the words are those of version 1 of the analyzers, and neither the term nor a text is respelled.
    is_first_version: bool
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

    def respell(self, text: str) -> str:
        """Return a text in the spelling that the expressions expect."""
        return text if self.is_first_version else LOGS_SPELLING(text)

    def make_patterns(self, *, are_words_joined: bool) -> tuple[list[str], bool]:
        """Return expressions that each match an indexed word of a text with the term, and whether they suffice.

        ``are_words_joined`` is for the ``standard`` analyzer, whose words may consist of several of ours, and may
        begin with the end of a change of color.
        """
        before, after = (f"(.*[{INNER_MARKS}]|[0-9;]*m)?", f"([{INNER_MARKS}].*)?") if are_words_joined else ("", "")
        # A pattern with a fixed start is compared with few indexed words, and a long one matches few.
        best = sorted(self.words, key=lambda word: (word.is_open_before, -len(word.text)))[:_PATTERNS_MAX]
        if are_words_joined and not self.is_first_version:
            best = [word._replace(text=STANDARD_SPELLING(word.text)) for word in best]
        patterns = [
            (".*" if word.is_open_before else before)
            + "".join(character.lower() for character in word.text[:_PATTERN_CHARS_MAX])
            + (".*" if word.is_open_after or len(word.text) > _PATTERN_CHARS_MAX else after)
            for word in best
        ]
        is_one_word = self.has_only_words and len(self.words) == 1 and len(best[0].text) <= _PATTERN_CHARS_MAX
        return patterns, is_one_word and not are_words_joined


def analyze_term(text: str, *, has_wildcards: bool, is_first_version: bool = False) -> SearchTerm:
    """Take a term apart. Blanks stand for anything but words, and a wildcard for any characters but blanks.

    With ``is_first_version``, the term is not respelled, which suits an index or a node of that version.
    """
    if not text.isascii():
        leave_event_loop()  # Patterns may have to be compiled.
        # Nothing would be left of a term of invisible characters, so it is compared as it is.
        is_first_version |= not LOGS_SPELLING(text).replace("*", "").strip()
    split = first_tokenizers.split_logs if is_first_version else split_logs
    written, text = text, text if is_first_version else LOGS_SPELLING(text)
    # The literal pieces are at the even indexes.
    parts = (_GAPS_AND_WILDCARDS if has_wildcards else _GAPS).split(blank_colors(text).strip())
    words: list[_Word] = []
    for at in range(0, len(parts), 2):
        piece, found = parts[at], split(parts[at])
        follows_wildcard = at > 0 and parts[at - 1].startswith("*")
        precedes_wildcard = at + 1 < len(parts) and parts[at + 1].startswith("*")
        for number, word in enumerate(found):
            is_first = number == 0 and piece.startswith(word)
            is_last = number == len(found) - 1 and piece.endswith(word)
            is_unspaced = not _is_spaced(word[0]) and starts_with(_UNSPACED, word)
            follows_mark = number == 0 and not piece.isascii() and starts_with(EXTENDERS, piece)
            is_open_before = (is_first and (follows_wildcard or is_unspaced)) or follows_mark
            words.append(_Word(word, is_open_before, is_last and (precedes_wildcard or is_unspaced)))
    pieces = [piece for piece in parts[::2] if piece]
    # A wildcard at either end is left out of the expression. It only removes the need for a word boundary there.
    inner = parts[2 * (not parts[0]) : len(parts) - 2 * (not parts[-1])]
    start = rf"(?:\A|{_NO_WORD}){_MARK}*" if _is_spaced(parts[0][:1]) else ""
    end = rf"(?:\Z|{_NO_WORD})" if _ends_with_spaced_word(parts[-1]) else ""
    has_inner_wildcard = not all(gap.isspace() for gap in inner[1::2])
    runs = _list_ascii_runs(text, has_wildcards=has_wildcards)
    anchor = max("*".join(runs).split("*"), key=len)[:_ANCHOR_CHARS_MAX]
    if not written.isascii():
        # A word filter has "caf" or "cafe" for "café", depending on how its accent was written.
        decomposed = set(_list_ascii_runs(normalize("NFD", written), has_wildcards=has_wildcards))
        runs = [run for run in runs if run in decomposed]
    # Two ideographs are adjacent words even without the gap that the expression needs.
    needs_gaps = len(words) > 1 and not all(_is_spaced(word.text[0]) for word in words)
    return SearchTerm(
        ascii_words=tuple(sorted(dict.fromkeys(run for run in runs if "*" not in run), key=len, reverse=True)),
        anchor=anchor.encode(),
        is_anchor=text.isascii() and text.lower() == anchor,
        regex=f"(?i){start}({_spell(inner, ESCAPE)}){end}",
        repeatable_regex=f"(?i){start and f'(?:{COLORS}|{start})'}({_spell(inner, COLORS)})(?={end})",
        words=tuple(words),
        has_only_words=pieces == [word.text for word in words] and not has_inner_wildcard and not needs_gaps,
        is_first_version=is_first_version,
        is_phrase=not has_inner_wildcard and not any(word.is_open_before or word.is_open_after for word in words),
    )


def _spell(parts: Sequence[str], colors: str) -> str:
    """Return the expression for literal pieces and the gaps between them. ``colors`` matches changes of color."""

    def spell_piece(piece: str) -> str:
        marks = _PUNCTUATION.split(piece)
        return (f"{ESCAPE}*" if colors == ESCAPE else f"(?:{colors})*").join(
            escape_regex(mark) for mark in marks if mark
        )

    gap = f"{_GAP}+" if colors == ESCAPE else rf"(?>{colors}|[\W_])+"
    return "".join(
        spell_piece(part) if at % 2 == 0 else r"\S*" if part.startswith("*") else gap for at, part in enumerate(parts)
    )


def _list_ascii_runs(text: str, *, has_wildcards: bool) -> list[str]:
    return [run.lower() for run in re.findall("[A-Za-z0-9*]+" if has_wildcards else "[A-Za-z0-9]+", blank_colors(text))]


def _is_spaced(character: str) -> bool:
    """Return True for a letter or a digit of a script that has blanks between its words."""
    return character.isalnum() if character.isascii() else starts_with(LETTERS + DIGITS, character)


def _ends_with_spaced_word(piece: str) -> bool:
    """Return True if the last character that is no mark must not have another part of a word after it."""
    bases = (character for character in reversed(piece) if character.isascii() or not starts_with(EXTENDERS, character))
    return _is_spaced(next(bases, ""))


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
