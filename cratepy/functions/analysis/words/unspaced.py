"""Splits the scripts that have no spaces between their words, by a dictionary or into pairs of characters.

Only the analysis of Thai uses the dictionaries of the library ICU, because its alphabet is so small that a search for
pairs would find most rows. If ICU split all scripts, it would cost a Python object for each word, and would split
Chinese and Japanese unlike CrateDB.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from typing import Final

from cratepy.functions.analysis.words.boundaries import KATAKANA, SOUTH_EAST, compile_once
from cratepy.support.records import dataclass

#: The scripts of which ``cjk_bigram`` makes pairs, by their names in its setting ``ignored_scripts``.
PAIRED_SCRIPTS: Final = {"han": r"\p{Han}", "hiragana": r"\p{Hiragana}", "katakana": KATAKANA, "hangul": r"\p{Hangul}"}
#: The longest run of letters that the dictionary splits in one call, during which no other thread runs.
DICTIONARY_RUN_CHARS_MAX: Final = 4096


def separate_by_dictionary(text: str) -> str:
    """Put spaces between the words of Thai, Lao, Khmer and Burmese, as ICU's dictionaries find them."""
    if text.isascii():
        return text
    from icu4py.breakers import WordBreaker  # It maps 40 MB of libraries.

    runs = compile_once(f"[{SOUTH_EAST}]{{2,{DICTIONARY_RUN_CHARS_MAX}}}")
    return runs.sub(lambda run: " ".join(WordBreaker(run[0], "th")) + " ", text, concurrent=False)


@dataclass(frozen=True, slots=True)
class PairTokenizer:
    """Makes overlapping pairs of Chinese, Japanese and Korean characters: ``東京都`` becomes ``東京`` and ``京都``.

    This does the work of the filter ``cjk_bigram``, because only a tokenizer sees which characters are adjacent.
    """

    #: The tokenizer for the rest of the text.
    split_others: Callable[[str], list[str]]
    #: Some values of ``PAIRED_SCRIPTS``, joined.
    scripts: str
    #: True if each character is a word too, besides the pairs. A character without neighbors is one in any case.
    has_singles: bool

    def __call__(self, text: str) -> list[str]:
        words: list[str] = []
        for number, run in enumerate(self._split_runs(text)):
            if number % 2 == 0:
                words += self.split_others(run)
            elif self.has_singles or len(run) == 1:
                words += [run[start:end] for start, end in self._locate_in_run(0, len(run))]
            else:
                # Join each character with the next one.
                words += map(operator.add, run, run[1:])
        return words

    def locate(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of each word."""
        offset = 0
        for number, run in enumerate(self._split_runs(text)):
            if number % 2:
                yield from self._locate_in_run(offset, offset + len(run))
            else:
                end = offset
                for word in self.split_others(run):
                    start = text.index(word, end)
                    yield start, (end := start + len(word))
            offset += len(run)

    def _split_runs(self, text: str) -> list[str]:
        """Cut a text into pieces, of which those at odd indexes are in the paired scripts."""
        if text.isascii() or not self.scripts:
            return [text]
        return compile_once(f"([{self.scripts}]+)").split(text, concurrent=False)

    def _locate_in_run(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        for at in range(start, end):
            if self.has_singles or end - start == 1:
                yield at, at + 1
            if at + 1 < end:
                yield at, at + 2
