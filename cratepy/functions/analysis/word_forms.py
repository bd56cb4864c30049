"""Finds the stems that a misspelt or unfinished word may stand for.

An index with a stemmer holds only stems, and a stemmer does not recognize a damaged ending. ``documentaiton`` is then
far from ``document``. So we correct the word as it was typed, and ask the stemmer about each result. The stems depend
only on the query, and not on what a shard holds.

``correct_words`` serves a MATCH with ``fuzziness``. A *slip* is one letter that is added, missing, wrong or swapped
with its neighbour. ``options.edits(word)`` is the number of edits that the search allows for a word, and
``options.select_similar`` keeps the candidates within that distance. ``add_typed_prefix`` serves a phrase whose last
word is unfinished. An analyzer has ``native_filters`` if tantivy runs them, which is much faster than Python.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.functions.analysis.filters import filter_kind
from cratepy.functions.analysis.index_analyzers import ANALYZERS_CACHED_MAX, Analyzer, get_analyzer
from cratepy.functions.analysis.language_filters import LANGUAGE_FILTERS
from cratepy.functions.analysis.match_options import MatchOptions
from cratepy.functions.analysis.tokenizers import Token
from cratepy.model.catalog.full_text import AnalyzerDefinition

#: The letters that a correction adds or puts in the place of another, in the Latin and in the Cyrillic script.
_ALPHABETS: Final = ("abcdefghijklmnopqrstuvwxyz", "абвгдежзийклмнопрстуфхцчшщыьэюя")
#: If the stemmer runs in Python, letters are added or replaced only in so many characters at the end of a word. That is
#: where most errors are that mislead a stemmer.
_ENDING_CHARS: Final = 4
#: Snowball's English stemmer cuts less off a word that begins so. ``community`` has the stem ``communiti``, but
#: ``comunity`` has ``comun``. Such a beginning is therefore restored even if that takes two edits.
_SPECIAL_BEGINNINGS: Final = ("arsen", "commun", "emerg", "gener", "inter", "later", "organ", "past", "univers")
#: Words of other lengths are taken as they are.
_WORD_LENGTHS: Final = range(4, 40)
#: The words whose stems are remembered, because each shard of a search asks for them.
_WORDS_CACHED_MAX: Final = 256


class _Stemming(NamedTuple):
    """The filters of an analyzer that change single words: those before its stemmer, and the others."""

    spelling: Analyzer
    stemming: Analyzer

    def find_stems(self, words: list[str]) -> set[str]:
        if self.stemming.native_filters is None:
            return {token.text for token in self.stemming.filter_words(words)}
        return set(self.stemming.native.analyze(" ".join(words)))


def correct_words(definition: AnalyzerDefinition, text: str, options: MatchOptions) -> Mapping[str, set[str]]:
    """Return, by the stem of each fuzzy word, the further stems that it has after one slip has been corrected."""
    found: dict[str, set[str]] = {}
    if options.fuzziness and (steps := _split_at_stemmer(definition)) is not None:
        for word in {token.text for token in steps.spelling.tokens(text)[: limits.MATCH_TOKENS_MAX]}:
            if len(word) in _WORD_LENGTHS and options.edits(word):
                for stem in steps.find_stems([word]):
                    found.setdefault(stem, set()).update(_correct(steps, word, stem, options))
    return found


def add_typed_prefix(definition: AnalyzerDefinition, text: str, tokens: Sequence[Token]) -> list[Token]:
    """Return a reading of an unfinished phrase, with its last word also as it was typed.

    The stem of ``poly`` is ``poli``, which is no prefix of ``polygon``. We do not guess how the word goes on, because a
    stemmer also accepts words that do not exist: by way of ``panely``, ``panel`` would find ``pane``.
    """
    steps = _split_at_stemmer(definition) if tokens else None
    if steps is None:
        return list(tokens)
    typed = steps.spelling.tokens(text)
    if not typed:
        return list(tokens)
    word, position = typed[-1].text, tokens[-1].position
    prefixes = tuple(token.text for token in tokens if token.position == position)
    ends_with_synonym = steps.find_stems([word]).isdisjoint(prefixes)
    # The typed word is not added if a synonym has replaced it, or if one of its stems is a prefix of it anyway.
    return list(tokens) if ends_with_synonym or word.startswith(prefixes) else [*tokens, Token(word, position)]


@functools.lru_cache(ANALYZERS_CACHED_MAX)
def _split_at_stemmer(definition: AnalyzerDefinition) -> _Stemming | None:
    """Return the two halves of an analyzer, or None if it has no stemmer."""
    kinds = {step: filter_kind(step[0], dict(step[1])) for step in definition.token_filters}
    # A step is a filter's name and settings. Synonyms and the other filters that know no language are left out.
    filters = tuple(step for step in definition.token_filters if kinds[step] in (*LANGUAGE_FILTERS, "asciifolding"))
    for at, step in enumerate(filters):
        if kinds[step].endswith(("stem", "stemmer", "snowball")):
            halves = (replace(definition, token_filters=half) for half in (filters[:at], filters[at:]))
            steps = _Stemming(*map(get_analyzer, halves))
            # With the `keyword` tokenizer (``is_whole``), a text has no separate words to correct.
            return None if steps.stemming.is_whole else steps
    return None


@functools.lru_cache(_WORDS_CACHED_MAX)
def _correct(steps: _Stemming, word: str, stem: str, options: MatchOptions) -> set[str]:
    """Return the stems of the word's corrections, except those that edits of its own stem find anyway."""
    changed_chars = _ENDING_CHARS if steps.stemming.native_filters is None else len(word)
    stems = steps.find_stems(_list_corrections(word, options, changed_chars))
    return stems.difference(options.select_similar(stem, list(stems)))


def _list_corrections(word: str, options: MatchOptions, changed_chars: int) -> list[str]:
    """Return the words that one slip turns into this one. Letters are added or replaced in the last characters."""
    # Each cut splits the word in two, as ("ca", "t"). The first ``prefix_length`` letters count as correct.
    cuts = [(word[:at], word[at:]) for at in range(options.prefix_length, len(word) + 1)]
    words = [start + rest[1:] for start, rest in cuts]  # One letter is removed.
    if options.has_transpositions or options.edits(word) > 1:
        # Two neighbours are swapped.
        words += [start + rest[:2][::-1] + rest[2:] for start, rest in cuts]
    # One letter is inserted before the rest, or replaces its first letter.
    gaps = [(start, end) for start, rest in cuts[-changed_chars - 1 :] for end in {rest, rest[1:]}]
    words += [start + letter + end for letter in _choose_letters(word) for start, end in gaps]
    # A special beginning replaces the first letters, of which there may be up to two more than it has.
    restored = [beginning + word[at:] for beginning in _SPECIAL_BEGINNINGS for at in range(len(beginning) + 3)]
    return words + options.select_similar(word, restored)


def _choose_letters(word: str) -> str:
    return next((letters for letters in _ALPHABETS if not set(letters).isdisjoint(word)), "")
