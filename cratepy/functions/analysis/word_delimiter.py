"""Implements the ``word_delimiter`` filter, which splits words such as ``Wi-Fi``, ``PowerShot`` and ``SD500``.

The options and the rules are those of Lucene's ``WordDelimiterGraphFilter``. The parts, the joined parts and the
original are readings of the word, so a phrase may use any of them.
"""

from __future__ import annotations

import functools
import itertools
import unicodedata
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.analysis.filter_kinds import RewritingFilter
from cratepy.functions.analysis.readings import Reading, Rewrite, Terms, charge_rewrite, merge_readings
from cratepy.functions.analysis.settings import Settings, boolean_setting, list_setting, rules_setting
from cratepy.functions.analysis.words.spelling import add_spellings

#: The types of characters are sets of bits. A word is never split between two characters that share one.
_DELIMITER, _LOWER, _UPPER, _DIGIT = 0, 1, 2, 4
_ALPHA: Final = _LOWER | _UPPER
_TYPES: Final = {
    "LOWER": _LOWER,
    "UPPER": _UPPER,
    "ALPHA": _ALPHA,
    "DIGIT": _DIGIT,
    "ALPHANUM": _ALPHA | _DIGIT,
    "SUBWORD_DELIM": _DELIMITER,
}
_TYPES_BY_CATEGORY: Final = {"Ll": _LOWER, "Lu": _UPPER, "L": _ALPHA, "M": _ALPHA, "N": _DIGIT}
_CHARACTERS_CACHED_MAX: Final = 4096
_POSSESSIVES: Final = ("'s", "'S", "\u2019s", "\u2019S")


def word_delimiter_filter(settings: Settings) -> RewritingFilter:
    """Build the filter. Raise BadRequest for invalid settings."""
    return RewritingFilter(_WordDelimiter(settings).find_rewrites)


class _WordDelimiter:
    def __init__(self, settings: Settings) -> None:
        flag = functools.partial(boolean_setting, settings)
        self._generates = {_ALPHA: flag("generate_word_parts", True), _DIGIT: flag("generate_number_parts", True)}
        self._catenates = {_ALPHA: flag("catenate_words", False), _DIGIT: flag("catenate_numbers", False)}
        self._catenates_all = flag("catenate_all", False)
        self._keeps_original = flag("preserve_original", False)
        self._splits_on_case = flag("split_on_case_change", True)
        self._splits_on_numerics = flag("split_on_numerics", True)
        self._drops_possessive = flag("stem_english_possessive", True)
        self._protected = add_spellings(set(list_setting(settings, "protected_words", "")))
        self._types: dict[str, int] = {}
        for character, name in rules_setting(settings, "type_table").items():
            if len(character) != 1 or name not in _TYPES:
                raise BadRequest(
                    f"Invalid Mapping Rule : [{character} => {name}]. It needs one character, and one of {list(_TYPES)}"
                )
            self._types[character] = _TYPES[name]
        self._retypes_letters = any(map(str.isalpha, self._types))

    def find_rewrites(self, reading: Reading) -> list[Rewrite]:
        rewrites = []
        for at, terms in enumerate(reading):
            if not all(map(self._stays_whole, terms)):
                readings = merge_readings(found for term in terms for found in self._list_readings(term) if found)
                rewrites.append(charge_rewrite(Rewrite(at, at + 1, readings or [()])))
        return rewrites

    def _stays_whole(self, word: str) -> bool:
        """Return True for a protected or an ordinary word, without looking at each character."""
        return (word.isalpha() and word.islower() and not self._retypes_letters) or word in self._protected

    def _list_readings(self, word: str) -> Iterator[Reading]:
        """Yield the readings of a word, starting with its parts. Some may be empty or repeated."""
        parts = [(word, _ALPHA)] if word in self._protected else list(self._split(word))
        if len(parts) > 1:
            for joined in ((), (_ALPHA,), (_DIGIT,), (_ALPHA, _DIGIT)):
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
            elif self._catenates[kind]:
                yield ("".join(text for text, _ in run),)

    def _split(self, word: str) -> Iterator[tuple[str, int]]:
        """Yield each part of a word, with ``_ALPHA`` or ``_DIGIT`` for what it starts with."""
        types = [*(self._types.get(character, _classify(character)) for character in word), _DELIMITER]
        start = 0
        while start < len(word):
            end = start + 1
            if types[start]:
                while types[end] and not self._is_break(types[end - 1], types[end]):
                    end += 1
                yield word[start:end], _ALPHA if types[start] & _ALPHA else _DIGIT
                is_possessive = word.startswith(_POSSESSIVES, end) and types[end - 1] & _ALPHA and not types[end + 2]
                if is_possessive and self._drops_possessive:
                    end += 2
            start = end

    def _is_break(self, before: int, after: int) -> bool:
        if before & after:
            return False
        if before & _ALPHA and after & _ALPHA:
            return self._splits_on_case and before == _LOWER
        return self._splits_on_numerics


@functools.lru_cache(_CHARACTERS_CACHED_MAX)
def _classify(character: str) -> int:
    """Return the type of a character. As in Lucene, those beyond the basic plane, such as emoji, split nothing."""
    if character > "\uffff":
        return _ALPHA | _DIGIT
    category = unicodedata.category(character)
    return _TYPES_BY_CATEGORY.get(category) or _TYPES_BY_CATEGORY.get(category[0], _DELIMITER)
