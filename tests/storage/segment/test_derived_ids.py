"""Checks that ids are derived from key columns exactly when that gives the same ids."""

from __future__ import annotations

import pyarrow as pa
import pytest

from cratepy.storage.segment.derived_ids import is_text_of


@pytest.mark.parametrize(
    "key",
    [
        pa.array([1, -5, 2**63 - 1, -(2**63)]),
        pa.array([0, 17], pa.int8()),
        pa.array([0, -1, 1700000000000], pa.timestamp("ms")),
        pa.array(["a", "", "1"]),
    ],
)
def test_ids_that_equal_the_key_as_a_string_take_no_space(key: pa.Array) -> None:
    whole = key.view(pa.int64()) if pa.types.is_timestamp(key.type) else key
    assert is_text_of(whole.cast(pa.string()), key)


@pytest.mark.parametrize(
    ("ids", "key"), [(["1", "3"], [1, 2]), (["01"], [1]), (["+1"], [1]), (["1"], [None]), (["a"], [1]), (["٣"], [3])]
)
def test_ids_that_differ_from_the_key_as_a_string_are_stored(ids: list[str], key: list[int | None]) -> None:
    assert not is_text_of(pa.array(ids), pa.array(key, pa.int64()))
