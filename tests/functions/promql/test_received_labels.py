"""Tests that the labels of other nodes' series are decoded once, and never taken for those of other series."""

import numpy as np
import pyarrow as pa
import pytest

from cratepy.functions.promql import exchange, labels
from cratepy.functions.promql.series import Vector


def _encode(sets: list[dict[str, str]], first: int = 0) -> pa.RecordBatch:
    values = np.arange(first, first + 3.0 * len(sets)).reshape(-1, 3)
    batch = exchange.to_batch(Vector(labels.from_dicts(sets), values, values % 5 > 0))
    return pa.ipc.read_record_batch(batch.serialize(), batch.schema)


def _make_sets(count: int) -> list[dict[str, str]]:
    return [{"host": f"a-long-name-{row:03}", **({"zone": "é"} if row % 3 else {})} for row in range(count)]


@pytest.mark.parametrize("count", [2, 100])
def test_the_same_labels_with_other_values_are_not_decoded_again(count: int) -> None:
    sets = _make_sets(count)
    one, two = (exchange.from_batches([_encode(sets, first)], 3) for first in (0, 7))
    assert one.labels is two.labels
    assert two.values[0, 0] == 7
    sets[-1]["host"] = "a-long-name-999"
    assert labels.to_dicts(exchange.from_batches([_encode(sets)], 3).labels) == sets


@pytest.mark.parametrize("length", [1, 3, 40])
def test_each_slice_of_joined_batches_has_its_own_series(length: int) -> None:
    sets = _make_sets(120)
    joined = pa.concat_batches([_encode(sets[:10]), _encode(sets[10:], 30)])
    for start in range(0, len(sets), length):
        vector = exchange.from_batches([joined.slice(start, length)], 3)
        assert labels.to_dicts(vector.labels) == sets[start : start + length]
        expected = [value for value in range(3 * start, 3 * (start + length)) if value % 5]
        assert vector.values[vector.present].tolist() == expected
