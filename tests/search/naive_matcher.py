"""Says by brute force whether a row matches a MATCH. It shares no code with the product, not even the analyzers."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

#: The distance between the elements of an array.
_GAP = 100

Words = tuple[str, ...]


@dataclass(frozen=True)
class Language:
    """An analyzer that splits at blanks. Each group of synonyms has texts that mean the same."""

    stop_words: Words = ()
    synonyms: tuple[Words, ...] = ()

    def split(self, text: str) -> Iterator[Words]:
        """Yield the ways to say each word, or each run of words that has synonyms."""
        rest = f"{text} ".lstrip()
        while rest:
            known = [(way, group) for group in self.synonyms for way in group if rest.startswith(f"{way} ")]
            word = rest.split()[0]
            said, ways = max(known, key=lambda found: len(found[0]), default=(word, (word,)))
            yield ways
            rest = rest[len(said) + 1 :]

    def read(self, texts: Sequence[str]) -> Iterator[dict[int, str]]:
        """Yield each way to say some texts, as words by position."""
        for chosen in itertools.product(*(itertools.product(*self.split(text)) for text in texts)):
            words: dict[int, str] = {}
            first = 0
            for ways in chosen:
                said = dict(enumerate(" ".join(ways).split(), first))
                words |= {position: word for position, word in said.items() if word not in self.stop_words}
                first += len(said) + _GAP  # As in Lucene, a stop word keeps its position at the end of a text too.
            yield words


def has_phrase(row: dict[int, str], phrase: dict[int, str], *, slop: int = 0, is_prefix: bool = False) -> bool:
    """Try every way to give the words of the phrase different positions in the row."""
    last = max(phrase) if phrase and is_prefix else None
    choices = [
        [position for position, found in row.items() if (found.startswith(word) if offset == last else found == word)]
        for offset, word in phrase.items()
    ]
    for positions in itertools.product(*choices):
        shifts = [position - offset for position, offset in zip(positions, phrase, strict=True)]
        if shifts and len(set(positions)) == len(positions) and max(shifts) - min(shifts) <= slop:
            return True
    return False


@functools.lru_cache(100_000)
def is_within(word: str, other: str, edits: int, has_swaps: bool) -> bool:
    """Try every edit at the first difference."""
    if word == other or not edits:
        return word == other
    if word[:1] == other[:1]:
        return is_within(word[1:], other[1:], edits, has_swaps)
    rests = [(word[1:], other), (word, other[1:]), (word[1:], other[1:])]
    if has_swaps and word[:2] == other[:2][::-1]:
        rests.append((word[2:], other[2:]))
    return any(is_within(*rest, edits - 1, has_swaps) for rest in rests)


def matches(language: Language, readings: list[dict[int, str]], text: str, kind: str, options: dict) -> bool:
    """Return True if a row with these readings satisfies ``MATCH(…, text) USING kind WITH (options)``."""
    if kind.startswith("phrase"):
        pairs = itertools.product(readings, language.read([text]))
        return any(has_phrase(*pair, slop=options["slop"], is_prefix=kind == "phrase_prefix") for pair in pairs)
    found = [
        any(_has_word(row, way, options) for way in ways for row in readings)
        for ways in language.split(text)
        if ways[0] not in language.stop_words
    ]
    wanted = len(found) if options["operator"] == "and" else min(options["minimum_should_match"], len(found))
    return sum(found) >= max(wanted, 1)


def _has_word(row: dict[int, str], word: str, options: dict) -> bool:
    if " " in word:
        return has_phrase(row, dict(enumerate(word.split())))
    edits, fixed = options["fuzziness"], options["prefix_length"]
    if edits == "AUTO":
        edits = (len(word) >= 3) + (len(word) >= 6)
    swaps = options["fuzzy_transpositions"]
    return any(found[:fixed] == word[:fixed] and is_within(word, found, edits, swaps) for found in row.values())
