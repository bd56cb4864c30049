"""The vectorized routing hash equals the hash of each string on its own."""

from __future__ import annotations

import random

import mmh3
import numpy as np
import pyarrow as pa
import pytest

from cratepy.model.cluster.bulk_routing import hash_routing_numbers, hash_routing_values
from cratepy.model.cluster.routing import composite_id, hash_routing_columns, key_text, routing_hash
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, DATE, INTEGER, IP, TEXT, TIMESTAMPTZ, UUID, DataType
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


@pytest.mark.parametrize("largest", [*(10**digits for digits in range(19)), 2**32 - 1, 2**32, 2**63 - 1])
def test_numbers_hash_like_their_digits(largest: int) -> None:
    chance = np.random.default_rng(largest)
    numbers = [0, largest, largest - 1, *(chance.integers(0, largest, 300) >> chance.integers(0, 40, 300)).tolist()]
    assert hash_routing_numbers(np.array(numbers)).tolist() == [routing_hash(str(number)) for number in numbers]


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (INTEGER, [7, -7, None, 0]),
        (BIGINT, [2**40, 3]),
        (TEXT, ["a", "größer als zwölf Bytes", None, ""]),
        (BOOLEAN, [True, None, False]),
        (DATE, [86_400_000, None, -86_400_000]),
        (TIMESTAMPTZ, [5, -5, None]),
        (UUID, ["0e984725-c51c-4bf4-9960-e1c80e27aba0", None]),
        (IP, [None, "10.0.0.1"]),
        (DATE, [None, None]),
    ],
)
def test_columns_hash_like_the_keys_of_their_rows(kind: DataType, values: list[object]) -> None:
    texts, column = ["" if value is None else key_text(value, kind) for value in values], to_arrow(values, kind)
    assert hash_routing_columns([column], [kind]).tolist() == list(map(routing_hash, texts))
    ids = [composite_id([text, text], None) for text in texts]
    assert hash_routing_columns([column, column], [kind, kind]).tolist() == list(map(routing_hash, ids))
