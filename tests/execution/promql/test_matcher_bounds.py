"""Checks that the bounds within which a directory evaluates a pattern contain every value that matches it."""

from __future__ import annotations

import re
from itertools import product

import pytest

from cratepy.execution.promql.selectors import _make_value_test
from cratepy.model.plan.promql import LabelMatcher

_VALUES = ["".join(letters) for length in range(1, 4) for letters in product("abc", repeat=length)]


@pytest.mark.parametrize("pattern", ["ab.*", "ab?.*", "ab*", "ab{0,1}.*", "ab+", "a[bc].*", "ab.*|c.*", "ab(c)?.*"])
def test_the_bounds_of_a_pattern_contain_its_matches(pattern: str) -> None:
    test = _make_value_test(LabelMatcher("pod", "=~", pattern), "c1", "pod")
    matching = [value for value in _VALUES if re.fullmatch(pattern, value)]
    assert matching
    assert test.minimum is None or test.minimum <= min(matching)
    assert test.maximum is None or max(matching) <= test.maximum
