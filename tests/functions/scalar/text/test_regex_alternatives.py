"""Tests that only the patterns with overlapping alternatives pay for the longest match."""

import itertools
import re
from random import Random

import pytest

from cratepy.functions.scalar.text.regex_alternatives import PAIRS_MAX, have_common_start
from cratepy.functions.scalar.text.regex_translation import prefer_longest


@pytest.mark.parametrize(
    "pattern",
    [r'^\S+ "(GET|PUT|POST) (\d+|-)', r"(https?|ftp)://", r"\.(jpe?g|png)(\?|$)", r"^\s+|\s+$", r"[a-z]+|\d+"],
)
def test_exclusive_alternatives_keep_their_pattern(pattern):
    assert prefer_longest(pattern) == pattern


@pytest.mark.parametrize(
    ("pattern", "flags"),
    [("CAT|cats", "i"), (r"\d+|\d+\.\d+", ""), ("(a|b)(c|cd)", ""), ("a b|abc", "x"), (r"é|\wx", ""), (r"\x61|ab", "")],
)
def test_overlapping_alternatives_look_for_the_longest_match(pattern, flags):
    assert prefer_longest(pattern, flags) != pattern


def test_too_many_alternatives_count_as_overlapping():
    assert have_common_start("|".join(rf"{number}\." for number in range(PAIRS_MAX // 10)))


def test_alternatives_that_count_as_exclusive_never_match_the_same_text():
    chance, exclusive = Random(1), 0
    texts = ["".join(letters) for size in range(5) for letters in itertools.product("aB1", repeat=size)]
    atoms = ["a", "b", "1", ".", r"\d", r"\D", "[^a]", "[A-B]", "(ab)"]
    pieces = [atom + repeat for atom in atoms for repeat in ("", "", "", "?", "+", "*", "{0,1}", "{2}")] + ["^", "$"]
    for _ in range(500):
        both = ["".join(chance.choices(pieces, k=chance.randrange(1, 4))) for _ in range(2)]
        if not have_common_start("|".join(both)):
            exclusive += 1
            assert not any(all(re.match(one, text, re.IGNORECASE) for one in both) for text in texts), both
    assert exclusive > 30
