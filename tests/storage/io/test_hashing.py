"""Checks that the vectorized hash equals xxh3-64 for every length range."""

from __future__ import annotations

import random

import pyarrow as pa
import pytest
import xxhash

from cratepy.storage.io.hashing import hash_array, hash_id, hash_ids


@pytest.mark.parametrize("length", [*range(35), 128, 129, 240, 241, 1_000])
def test_strings_of_equal_length_hash_the_same_as_with_xxhash(length: int) -> None:
    chance = random.Random(length)
    texts = ["".join(chance.choice("abcxyz0189-_") for _ in range(length)) for _ in range(9)]
    expected = [xxhash.xxh3_64_intdigest(text.encode()) for text in texts]
    for times in (1, 250):
        assert hash_array(pa.array(texts * times, pa.string())).tolist() == expected * times


@pytest.mark.parametrize("letters", [14, 90])
def test_mixed_lengths_slices_and_large_arrays_hash_the_same_as_single_strings(letters: int) -> None:
    chance = random.Random(7)
    texts = ["é" * chance.randrange(letters) + str(i) for i in range(20_000)]
    array = pa.array(texts, pa.string())
    expected = [hash_id(text) for text in texts]
    assert hash_array(array).tolist() == expected
    assert hash_array(array.slice(17, 5_000)).tolist() == expected[17:5_017]
    assert hash_ids(texts[:10]).tolist() == expected[:10]
    assert hash_ids(texts).tolist() == expected


def test_an_empty_array_has_no_hashes() -> None:
    assert hash_array(pa.array([], pa.string())).tolist() == []
