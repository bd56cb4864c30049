"""Tests which numbers the fuzzer takes for the same answer."""

from decimal import Decimal

import pytest

from tests.fuzz.databases import comparable


@pytest.mark.parametrize(
    ("left", "right", "are_equal"),
    [
        (Decimal("4271.99999999999999998"), 4272.0, True),
        (Decimal("-0.99999999999999999999"), -1, True),
        (Decimal("4271.999999"), 4272.0, False),
        (Decimal(10**15 + 1), 10**15, False),
        (1e-20, 0, False),
    ],
)
def test_fractions_agree_in_ten_digits_and_whole_numbers_in_all(left, right, are_equal):
    assert (comparable(left) == comparable(right)) == are_equal
