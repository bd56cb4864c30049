"""Tests the patterns and the values by which series are grouped."""

from __future__ import annotations

import random
from fnmatch import fnmatchcase

import numpy as np
import pyarrow as pa
import pytest

from cratepy.errors import SQLParseError
from cratepy.model.cluster.series_placement import place_all_series, place_series, place_target
from tests.named_limits import limits


def test_patterns_match_like_those_of_a_shell() -> None:
    chance = random.Random(0)
    for _ in range(3000):
        target = "".join(chance.choices("ab", k=chance.randrange(6)))
        chosen, excluded = ("".join(chance.choices("ab*", k=chance.randrange(1, 6))) for _ in range(2))
        is_grouped = fnmatchcase(target, chosen) and not fnmatchcase(target, excluded)
        for patterns in (f"{chosen}, !{excluded}", f"!{excluded},,{chosen} "):
            assert (place_target(target, patterns) is not None) == is_grouped, (target, patterns)


def test_arrays_get_the_values_of_single_rows() -> None:
    ids, targets = [-(2**63), -1, 2**63 - 1, 5, -7], ["é:9100", None, "", "é:9100", "b"]
    expected = [place_series(*pair, "*:9100") for pair in zip(ids, targets, strict=True)]
    assert place_all_series(np.array(ids), pa.array(targets), "*:9100").tolist() == expected
    assert expected[0] == expected[3]


def test_long_patterns_are_refused() -> None:
    with pytest.raises(SQLParseError, match="characters"):
        place_target("a", "*" * (limits.TARGET_PATTERN_CHARS_MAX + 1))
