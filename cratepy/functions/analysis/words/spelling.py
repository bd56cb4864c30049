"""Gives texts that look alike the same characters, before a tokenizer splits them.

``é`` may be one character or two, an apostrophe straight or curly, and a word may hide a soft hyphen. A user cannot see
which, so a search must not depend on it. ASCII never changes.

Unicode's normal form KC would not do, because it turns ``Acme™`` into ``AcmeTM``.

Stored data has *word filters*, which list the runs of ASCII letters and digits in a block of rows, so that a search can
skip the block. For logs, respelling therefore makes no new ASCII word, which the existing filters would rule out.
"""

from __future__ import annotations

import functools
import re
import unicodedata
from collections.abc import Callable, Iterable
from typing import Final, Literal

import regex

from cratepy.support.records import dataclass
from cratepy.types.normal_forms import normalize

#: Invisible characters that do not end a word: soft hyphens, joiners, marks of direction and variation selectors.
#: They are Unicode's default ignorables. Tags are left out, because they tell the flags of regions apart.
_INVISIBLE: Final = (
    "\u00ad\u034f\u061c\u17b4\u17b5\u180b-\u180f\u200c-\u200f\u202a-\u202e\u2060-\u206f\ufe00-\ufe0f\ufeff"
    "\U000e0100-\U000e01ef"
)
_APOSTROPHES: Final = "\u2018\u2019\u02bc\uff07"
_WIDE_ASCII: Final = range(0xFF01, 0xFF5F)
_NARROW_KATAKANA: Final = range(0xFF66, 0xFFA0)
#: All letters that share their capital with another letter are in this range.
_CASED: Final = range(0x80, 0x2000)
#: Older texts write these Malayalam and Bengali letters as a consonant, a virama and a joiner.
_JOINED_LETTERS: Final = {
    "\u09a4\u09cd\u200d": "\u09ce",
    **{f"{consonant}\u0d4d\u200d": letter for consonant, letter in zip("ണനരലളക", "ൺൻർൽൾൿ", strict=True)},
}


@dataclass(frozen=True, slots=True)
class Spelling:
    """The differences that an analyzer ignores. Calling it rewrites a text, always into Unicode's normal form C."""

    #: ``dotted`` turns ``İ`` into ``I``, whose lower case has no extra dot. ``all`` also unites the small letters that
    #: share a capital, such as the two Greek sigmas.
    cases: Literal["none", "dotted", "all"] = "none"
    #: True to ignore the kind of apostrophe, the width of characters, and invisible characters.
    ignores_typography: bool = False
    #: True if no new run of ASCII letters and digits may arise, because the word filters of blocks list those runs.
    keeps_ascii_words: bool = False
    #: Replacements that come first, for a language in which an invisible character has a meaning.
    replacements: tuple[tuple[str, str], ...] = ()

    def __call__(self, text: str) -> str:
        return text if text.isascii() else _compile(self)(text)


STANDARD_SPELLING: Final = Spelling("all", ignores_typography=True)
#: The spelling of the ``logs`` analyzer, and of ``search`` without an index.
LOGS_SPELLING: Final = Spelling("all", ignores_typography=True, keeps_ascii_words=True)


def add_spellings(words: Iterable[str]) -> set[str]:
    """Return the words of a setting, and the forms in which a filter may meet them."""
    return {form for word in words for form in (word, compose(word), Spelling(ignores_typography=True)(word))}


def compose(text: str) -> str:
    """Return the text in Unicode's normal form C."""
    return text if unicodedata.is_normalized("NFC", text) else normalize("NFC", text)


@functools.cache
def _compile(spelling: Spelling) -> Callable[[str], str]:
    """Return the function that respells a text. It first finds the unusual characters, because most texts have none."""
    table = _list_replacements(spelling)
    if not table:
        return compose
    # Most entries replace one character. A longer sequence is noticed by its last character.
    sequences = [(old, new) for old, new in table.items() if len(old) > 1]
    last_characters = "".join(old[-1] for old in table)
    ignored_characters = _INVISIBLE if spelling.ignores_typography else ""
    find_unusual = re.compile(f"[{last_characters}{ignored_characters}]").findall
    # This matches a run of invisible characters. A joiner (U+200D) before a pictograph is spared, because it makes one
    # emoji of two.
    invisible = rf"(?>(?!\u200d\p{{ExtPict}})[{_INVISIBLE}])++"
    # Removing what stands between two ASCII words would make a new one. "(*SKIP)(*FAIL)" passes over such a run without
    # a match, so that the alternative after the "|" does not see it.
    between_words = f"(?<=[A-Za-z0-9]){invisible}(?=[A-Za-z0-9])(*SKIP)(*FAIL)|"
    kept = between_words if spelling.keeps_ascii_words else ""
    replace_invisible = regex.compile(f"{kept}{invisible}").sub

    def respell(text: str) -> str:
        text = compose(text)
        if not (unusual := set(find_unusual(text))):
            return text
        for old, new in sequences:
            if old[-1] in unusual:
                text = text.replace(old, new)
        for character in table.keys() & unusual:
            text = text.replace(character, table[character])
        # An unusual character without a replacement may be an invisible one.
        if spelling.ignores_typography and not table.keys() >= unusual:
            text = replace_invisible("", text, concurrent=False)
        return compose(text)

    return respell


def _list_replacements(spelling: Spelling) -> dict[str, str]:
    """Return the replacement of each character, or short sequence of them, that a spelling changes."""
    table = dict(spelling.replacements)
    if spelling.cases != "none":
        table |= {"\u0130": "I", "i\u0307": "i"}
    if spelling.cases == "all":
        for letter in filter(str.islower, map(chr, _CASED)):
            # The round trip through the capital gives the usual small letter: ς becomes Σ, and then σ.
            if len(usual := letter.upper().lower()) == 1 and usual != letter:
                table[letter] = usual
    if spelling.ignores_typography:
        table |= _JOINED_LETTERS | dict.fromkeys(_APOSTROPHES, "'") | _list_usual_widths(_NARROW_KATAKANA)
        if not spelling.keeps_ascii_words:
            table |= _list_usual_widths(_WIDE_ASCII)
    return table


def _list_usual_widths(points: Iterable[int]) -> dict[str, str]:
    return {chr(point): unicodedata.normalize("NFKC", chr(point)) for point in points}
