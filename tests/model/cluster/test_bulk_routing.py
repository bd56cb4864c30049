"""The vectorized routing hash equals the hash of each string on its own."""

from __future__ import annotations

import random

import mmh3
import pyarrow as pa
import pytest

from cratepy.model.cluster.bulk_routing import hash_routing_values
from tests import effort


def scalar_hashes(texts: list[str]) -> list[int]:
    return [mmh3.hash(text.encode("utf-16-le"), 0) for text in texts]


def test_strings_of_mixed_lengths_match_the_scalar_hash() -> None:
    chance = random.Random(effort.seed(1))
    for _ in range(60):
        longest = chance.choice([0, 1, 2, 3, 8, 20])
        texts = ["".join(chance.choices("aZ09-~\x00\x7f", k=chance.randint(0, longest))) for _ in range(700)]
        texts *= chance.choice([1, 3])
        assert hash_routing_values(pa.array(texts, pa.string())).tolist() == scalar_hashes(texts)


@pytest.mark.parametrize("length", range(10))
def test_strings_of_equal_length_match_the_scalar_hash(length: int) -> None:
    texts = [str(10**9 + number)[10 - length :] for number in range(2_100)]
    assert hash_routing_values(pa.array(texts, pa.string())).tolist() == scalar_hashes(texts)


@pytest.mark.parametrize(
    "texts", [[], ["7"], ["größe", "😀", ""] * 300, ["x" * 4000, "y"], [str(i) for i in range(3000)]]
)
def test_few_long_and_non_ascii_strings_match_the_scalar_hash(texts: list[str]) -> None:
    assert hash_routing_values(pa.array(texts, pa.string())).tolist() == scalar_hashes(texts)


@pytest.mark.parametrize("count", [700, 2_500])
def test_a_sliced_array_is_hashed_from_its_offset(count: int) -> None:
    texts = [f"{number}" for number in range(4_000)]
    hashes = hash_routing_values(pa.array(texts, pa.string()).slice(900, count))
    assert hashes.tolist() == scalar_hashes(texts[900 : 900 + count])
