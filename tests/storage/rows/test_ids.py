"""Checks that the strings, hashes and numbers of an id array agree, also for slices."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pytest

from cratepy.storage.io.hashing import hash_id
from cratepy.storage.io.integer_strings import parse_canonical_integers
from cratepy.storage.rows.ids import IdArray


def test_an_id_array_behaves_like_the_sequence_it_was_made_from() -> None:
    texts = ["b", "a", "", "ü" * 40, "b"]
    ids = IdArray.of(texts)
    assert list(ids) == texts
    assert ids[3] == texts[3]
    assert list(ids[1:3]) == texts[1:3]
    assert ids.hashes.tolist() == [hash_id(text) for text in texts]
    taken = ids.take(np.array([4, 2]))
    assert list(taken) == ["b", ""]
    assert taken.hashes.tolist() == [hash_id("b"), hash_id("")]
    assert ids[2:].hashes.tolist() == ids.hashes[2:].tolist()
    assert IdArray.of(ids) is ids


@pytest.mark.parametrize(("texts", "has_repeats"), [(["a", "b"], False), (["a", "b", "a"], True), (["a"], False)])
def test_repeated_ids_are_detected(texts: list[str], has_repeats: bool) -> None:
    assert IdArray.of(texts).has_repeats is has_repeats


@pytest.mark.parametrize(
    ("texts", "numbers"),
    [
        (["1", "-7", "0", str(2**63 - 1), str(-(2**63))], [1, -7, 0, 2**63 - 1, -(2**63)]),
        (["1", "007"], None),
        (["1", "x"], None),
        (["x", "1"], None),
        (["1", "+1"], None),
        (["1", "-0"], None),
        (["1", " 1"], None),
        ([str(2**63)], None),
        (["1", ""], None),
        (["²"], None),
    ],
)
def test_only_canonical_integer_strings_are_parsed_as_numbers(texts: list[str], numbers: list[int] | None) -> None:
    found = parse_canonical_integers(IdArray.of(texts).array)
    assert (None if found is None else found.tolist()) == numbers


def test_an_empty_id_array_has_no_hashes() -> None:
    assert len(IdArray(pa.array([], pa.string())).hashes) == 0
