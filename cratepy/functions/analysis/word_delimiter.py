"""Implements the ``word_delimiter`` filter, which splits words such as ``Wi-Fi``, ``PowerShot`` and ``SD500``.

The options and the rules are those of Lucene's ``WordDelimiterGraphFilter``. The parts, the joined parts and the
original are readings of the word, so a phrase may use any of them.

For example, ``Wi-Fi6`` has the parts ``Wi``, ``Fi`` and ``6``. With ``catenate_words`` it is also read as ``WiFi 6``,
and with ``catenate_all`` as ``WiFi6``.

A *reading* (:mod:`.readings`) has a tuple of terms for each position, so ``WiFi 6`` is ``[("WiFi",), ("6",)]``. A
``Rewrite`` gives the readings that replace one word.
"""

from __future__ import annotations

import functools
import itertools
import re
import unicodedata
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.analysis.filter_kinds import RewritingFilter
from cratepy.functions.analysis.readings import Reading, Rewrite, Terms, charge_rewrite, merge_readings
from cratepy.functions.analysis.settings import Settings, boolean_setting, list_setting, rules_setting
from cratepy.functions.analysis.words.spelling import add_spellings

#: A word is split by a pattern over its outline, which has a symbol for each character: ``Wi-Fi6`` is ``Aa-Aa0``.
#: ``x`` is a letter without case, and ``*`` fits beside both letters and digits.
_SYMBOLS: Final = {"LOWER": "a", "UPPER": "A", "ALPHA": "x", "DIGIT": "0", "ALPHANUM": "*", "SUBWORD_DELIM": "-"}
_SYMBOLS_BY_CATEGORY: Final = {"Ll": "a", "Lu": "A", "L": "x", "M": "x", "N": "0"}
#: The neighbours in an outline that each option separates.
_CUTS: Final = {"split_on_case_change": "aA", "split_on_numerics": "[aAx]0|0[aAx]"}
#: An ``'s`` after any character, with either kind of apostrophe.
_POSSESSIVE: Final = re.compile("(?<=.)['\u2019][sS]")
#: The outline of a true possessive: a letter, the apostrophe as a delimiter, the s, and then a delimiter or the end.
_POSSESSIVE_OUTLINE: Final = re.compile(r"[aAx*]-.(?![^-])")
#: The kinds of parts.
_WORD, _NUMBER = range(2)
#: The characters whose symbols are remembered. This bounds the memory for texts with large alphabets.
_CHARACTERS_CACHED_MAX: Final = 4096


def word_delimiter_filter(settings: Settings) -> RewritingFilter:
    """Build the filter. Raise BadRequest for invalid settings."""
    return RewritingFilter(_WordDelimiter(settings).find_rewrites)


class _WordDelimiter:
    def __init__(self, settings: Settings) -> None:
        flag = functools.partial(boolean_setting, settings)
        self._generates = {_WORD: flag("generate_word_parts", True), _NUMBER: flag("generate_number_parts", True)}
        self._catenates = {_WORD: flag("catenate_words", False), _NUMBER: flag("catenate_numbers", False)}
        self._catenates_all = flag("catenate_all", False)
        self._keeps_original = flag("preserve_original", False)
        # A part ends with the character before a delimiter, with the first of a separated pair, or with the word.
        cuts = "|".join([".-", *(pair for option, pair in _CUTS.items() if flag(option, True))])
        # The pattern starts at a symbol that is no delimiter, and extends up to the first such last character.
        self._find_parts = re.compile(f"(?=[^-]).*?(?={cuts}|.$).").finditer
        self._drops_possessive = flag("stem_english_possessive", True)
        self._protected = add_spellings(set(list_setting(settings, "protected_words", "")))
        self._symbols: dict[str, str] = {}
        for character, name in rules_setting(settings, "type_table").items():
            if len(character) != 1 or name not in _SYMBOLS:
                raise BadRequest(
                    f"Invalid Mapping Rule : [{character} => {name}]. It needs one character, and one of {[*_SYMBOLS]}"
                )
            self._symbols[character] = _SYMBOLS[name]
        #: True if ``type_table`` gives some letter another type, so that even a plain lower-case word may be split.
        self._retypes_letters = any(map(str.isalpha, self._symbols))

    def find_rewrites(self, reading: Reading) -> list[Rewrite]:
        rewrites = []
        for at, terms in enumerate(reading):
            if not all(map(self._stays_whole, terms)):
                readings = merge_readings(found for term in terms for found in self._list_readings(term) if found)
                # A word of only delimiters has no reading, and becomes one empty position. The new terms are counted
                # against the limit for analyzing a text.
                rewrites.append(charge_rewrite(Rewrite(at, at + 1, readings or [()])))
        return rewrites

    def _stays_whole(self, word: str) -> bool:
        """Return True for a protected or an ordinary word, without looking at each character."""
        return (word.isalpha() and word.islower() and not self._retypes_letters) or word in self._protected

    def _list_readings(self, word: str) -> Iterator[Reading]:
        """Yield the readings of a word, starting with its parts. Some may be empty or repeated."""
        parts = [(word, _WORD)] if word in self._protected else list(self._split(word))
        if len(parts) > 1:
            # Try each set of kinds whose neighbouring parts the options allow to be joined, beginning with none.
            for joined in ((), (_WORD,), (_NUMBER,), (_WORD, _NUMBER)):
                if all(self._catenates[kind] for kind in joined):
                    yield list(self._join_runs(parts, joined))
        if len(parts) == 1 or (parts and self._catenates_all):
            yield [("".join(text for text, _ in parts),)]
        if self._keeps_original:
            yield [(word,)]

    def _join_runs(self, parts: Sequence[tuple[str, int]], joined: Sequence[int]) -> Iterator[Terms]:
        """Yield the positions of the reading in which neighbouring parts of the types in ``joined`` are one."""
        for kind, run in itertools.groupby(parts, key=lambda part: part[1]):
            if self._generates[kind] and kind not in joined:
                yield from ((text,) for text, _ in run)
            # A kind that is not generated appears only in joined form, or not at all.
            elif self._catenates[kind]:
                yield ("".join(text for text, _ in run),)

    def _split(self, word: str) -> Iterator[tuple[str, int]]:
        """Yield each part of a word with its kind. One that starts with a digit is a number."""
        outline = "".join([self._symbols.get(character) or _to_symbol(character) for character in word])
        if self._drops_possessive:
            symbols = list(outline)
            for found in _POSSESSIVE.finditer(word):
                if _POSSESSIVE_OUTLINE.match(outline, found.start() - 1):
                    symbols[found.start() : found.end()] = "--"
            outline = "".join(symbols)
        for part in self._find_parts(outline):
            yield word[part.start() : part.end()], _NUMBER if part[0][0] == "0" else _WORD


@functools.lru_cache(_CHARACTERS_CACHED_MAX)
def _to_symbol(character: str) -> str:
    """Return a character's symbol. As in Lucene, those beyond the basic plane, such as emoji, split nothing."""
    if character > "\uffff":
        return "*"
    category = unicodedata.category(character)
    return _SYMBOLS_BY_CATEGORY.get(category) or _SYMBOLS_BY_CATEGORY.get(category[0], "-")
