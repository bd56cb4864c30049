"""Checks that an array of versions behaves like a list of them."""

from __future__ import annotations

import msgspec
import numpy as np
import pyarrow as pa
import pytest

from cratepy.storage.rows.versions import list_differences, make_versions, versions_at


@pytest.mark.parametrize("count", [5, 500])
def test_versions_can_be_selected_compared_and_sent(count: int) -> None:
    pairs = [(2**60 + row, 1 + row % 2) for row in range(count)]
    versions = make_versions(*map(pa.array, zip(*pairs, strict=True)))
    assert msgspec.msgpack.encode([*versions, versions[3]]) == msgspec.msgpack.encode([*pairs, pairs[3]])
    assert list(versions[1:3]) == pairs[1:3]
    assert list(versions_at(versions, np.array([4, 0]))) == [pairs[4], pairs[0]]
    assert list(versions_at(versions, [])) == []
    pairs[1], pairs[4] = (0, 2), (2**60 + 4, 9)
    assert list_differences(versions, pairs) == [1, 4]
    assert list_differences(versions, make_versions(*map(pa.array, zip(*pairs, strict=True)))) == [1, 4]
