"""Compares the search for a phrase's positions with trying all of them."""

from __future__ import annotations

import itertools
import random

import numpy as np
import pytest

from cratepy.functions.analysis.phrase_positions import PhraseWord, find_phrase


def test_words_that_share_some_terms_get_different_positions() -> None:
    chance = random.Random(1)
    for _ in range(600):
        text, slop = chance.choices("abcd", k=chance.randint(1, 7)), chance.randint(0, 4)
        offsets = sorted(chance.sample(range(5), chance.randint(2, 4)))
        words = [PhraseWord(offset, tuple(chance.sample("abc", chance.randint(1, 2)))) for offset in offsets]
        places = [[at for at, term in enumerate(text) if term in word.terms] for word in words]
        ways = (way for way in itertools.product(*places) if len(set(way)) == len(way))
        expected = any(np.ptp(np.subtract(way, offsets)) <= slop for way in ways)
        starts, _ = find_phrase({word: np.array(at, int) for word, at in zip(words, places, strict=True)}, slop)
        assert bool(len(starts)) == expected, (text, words, slop)


def test_a_prefix_of_earlier_words_needs_no_step_for_each_match(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("cratepy.functions.analysis.phrase_positions._assign_positions")
    chance, terms = random.Random(1), ["to", "the", "tea", "be"]
    for _ in range(600):
        text, slop = chance.choices(terms, k=chance.randint(2, 8)), chance.randint(0, 4)
        offsets = sorted(chance.sample(range(5), chance.randint(2, 4)))
        words = [PhraseWord(offset, (chance.choice(terms),)) for offset in offsets[:-1]]
        words.append(PhraseWord(offsets[-1], ("t",), is_prefix=True))
        places = [[at for at, term in enumerate(text) if term.startswith(word.terms)] for word in words]
        spreads = [np.ptp(np.subtract(way, offsets)) for way in itertools.product(*places) if len(set(way)) == len(way)]
        _, distances = find_phrase({word: np.array(at, int) for word, at in zip(words, places, strict=True)}, slop)
        assert min([*distances, slop + 1]) == min([*spreads, slop + 1]), (text, words, slop)
