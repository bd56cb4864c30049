"""Generates texts of invented words, of which a few are common and most are rare, as in a language."""

from __future__ import annotations

import functools
import random
from collections.abc import Iterator
from typing import Final

import numpy as np

ENGLISH: Final = "USING FULLTEXT WITH (analyzer = 'english')"
_WORDS: Final = 30_000
#: The frequency of a word is inversely proportional to its rank plus this. The first is in half of the texts.
_RANK_OFFSET: Final = 8


@functools.cache
def list_words() -> list[str]:
    """Return the vocabulary, the most common word first. No word has an ending that a stemmer would remove."""
    chance = random.Random(0)
    words: dict[str, None] = {}
    while len(words) < _WORDS:
        pairs = (chance.choice("bdfghjklmnprstvw") + chance.choice("aeiou") for _ in range(chance.randint(3, 4)))
        words["".join(pairs) + chance.choice("bkpx")] = None
    return list(words)


def write_texts(count: int) -> Iterator[str]:
    """Yield texts of 20 to 80 words. A larger count begins with the same texts."""
    chance, words = np.random.default_rng(0), np.array(list_words(), dtype=object)
    for _ in range(count):
        ranks = _RANK_OFFSET * ((_WORDS / _RANK_OFFSET) ** chance.random(chance.integers(20, 81)) - 1)
        yield " ".join(words[ranks.astype(int)])


def choose_words(turn: int, *, variant: int = 0) -> str:
    """Return a common, a middling and a rare word, of which about a third of the texts have one."""
    words = list_words()
    return f"{words[turn * 7 % 16]} {words[40 + turn]} {words[1_000 + turn + variant]}"


def misspell(word: str) -> str:
    """Drop, double, replace or swap a letter that is not the first."""
    chance = random.Random(word)
    index = chance.randrange(1, len(word) - 2)
    first, second = word[index : index + 2]
    return word[:index] + chance.choice([second, first * 2 + second, "z" + second, second + first]) + word[index + 2 :]
