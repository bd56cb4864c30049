"""The sortable encoding of a number sorts in numeric order and decodes to the same number."""

from __future__ import annotations

import itertools
import random
from decimal import Context, Decimal

import pytest

from cratepy.errors import NumericOverflow
from cratepy.types.sortable_numbers import FRACTION_DIGITS_MAX, WHOLE_DIGITS_MAX, decode_sortable, encode_sortable
from tests import effort

EDGES = [
    *(
        "0",
        "1",
        "9",
        "10",
        "11",
        "99",
        "100",
        "0.1",
        "0.01",
        "0.011",
        "0.99",
        "1.2",
        "1.25",
        "12.5",
        "1.000000000000001",
    ),
    *(
        "1" + "0" * 40,
        "9" * 100,
        "0." + "0" * 50 + "7",
        "9" * WHOLE_DIGITS_MAX,
        "0." + "0" * (FRACTION_DIGITS_MAX - 1) + "1",
    ),
]


def texts() -> list[str]:
    chance = random.Random(effort.seed(7))
    made = {f"{chance.randrange(10 ** chance.randrange(1, 30))}.{chance.randrange(1, 10**6)}1" for _ in range(300)}
    numbers = [*EDGES, *made]
    return [*numbers, *(f"-{number}" for number in numbers if number != "0")]


def test_encodings_sort_in_numeric_order() -> None:
    exact = Context(prec=WHOLE_DIGITS_MAX + FRACTION_DIGITS_MAX)
    by_text = sorted(texts(), key=encode_sortable)
    for left, right in itertools.pairwise(by_text):
        assert exact.compare(Decimal(left), Decimal(right)) <= 0, (left[:50], right[:50])


def test_a_number_survives_a_round_trip() -> None:
    for text in texts():
        assert decode_sortable(encode_sortable(text)) == text


@pytest.mark.parametrize("text", ["0", "-0", "0.00", "-0.0", "000"])
def test_zero_has_one_encoding(text: str) -> None:
    assert encode_sortable(text) == encode_sortable("0")


def test_equal_numbers_have_the_same_encoding() -> None:
    assert encode_sortable("1.50") == encode_sortable("1.5") == encode_sortable("01.500")
    assert encode_sortable("100") == encode_sortable("100.0")


def test_a_number_may_have_an_exponent() -> None:
    assert decode_sortable(encode_sortable("-1.5E+20")) == "-150000000000000000000"
    assert decode_sortable(encode_sortable("2e-7")) == "0.0000002"


@pytest.mark.parametrize(
    "text", ["NaN", "-Infinity", "1e200000", "1" + "0" * WHOLE_DIGITS_MAX, "0." + "0" * FRACTION_DIGITS_MAX + "1"]
)
def test_too_many_digits_are_an_error(text: str) -> None:
    with pytest.raises(NumericOverflow, match=f"{WHOLE_DIGITS_MAX} digits before .* {FRACTION_DIGITS_MAX} after"):
        encode_sortable(text)
