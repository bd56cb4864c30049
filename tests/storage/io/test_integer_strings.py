"""Checks that a string parses as an integer exactly if it is Python's representation of a 64-bit integer."""

from __future__ import annotations

import random

import pyarrow as pa
import pytest

from cratepy.storage.io.integer_strings import parse_canonical_integers

OTHERS = ["007", "0x10", "+5", "-0", "", "1 ", " 1", "1.0", "1e3", "٣", "a", "12345678901234567890", "1/2", "00"]


@pytest.mark.parametrize("high", [10, 1_000, 10**9, 10**18, 1 << 63])
@pytest.mark.parametrize("low", [0, 1])
def test_canonical_integer_strings_are_parsed(low: int, high: int) -> None:
    chance = random.Random(high)
    numbers = [chance.randrange(-high * low, high) for _ in range(500)] + [0, high - 1]
    texts = pa.array(["x", *map(str, numbers), "y"]).slice(1, len(numbers))
    found = parse_canonical_integers(texts)
    assert found is not None
    assert found.tolist() == numbers
    same_length = [number for number in numbers if len(str(number)) == len(str(high - 1))]
    assert (parse_canonical_integers(pa.array(list(map(str, same_length)))) == same_length).all()


@pytest.mark.parametrize("other", OTHERS)
def test_one_non_canonical_string_makes_the_whole_array_fail_to_parse(other: str) -> None:
    for texts in ([other], ["12", other], [other, "12"], ["1" * max(len(other), 1), other], ["-1", other]):
        assert parse_canonical_integers(pa.array(texts)) is None


def test_an_empty_array_parses_to_no_integers() -> None:
    found = parse_canonical_integers(pa.array([], pa.string()))
    assert found is not None
    assert len(found) == 0
