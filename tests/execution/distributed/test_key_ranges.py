"""Ranges of a key keep the order across the receivers, and give them about equal shares."""

import math

import numpy as np
import pyarrow as pa
import pytest

from cratepy.execution.distributed.key_ranges import sample_keys, split_by_ranges
from cratepy.model.plan.plans import KeyRanges


def _exchange(of_senders, ranges, kind):
    held = [pa.table({"c1": pa.array(keys, kind)}).to_batches(97) for keys in of_senders]
    samples, received = [sample_keys(batches, ranges) for batches in held], [[], [], []]
    for sender, batches in enumerate(held):
        split = split_by_ranges(samples[sender:] + samples[:sender], ranges, len(received))
        for batch in batches:
            for receiver, part in split(batch):
                received[receiver] += part.column(0).to_pylist()
    return received


@pytest.mark.parametrize("is_descending", [False, True])
@pytest.mark.parametrize("nulls_first", [False, True])
@pytest.mark.parametrize(
    ("kind", "ascending"),
    [
        (pa.int64(), [[-(2**63)], [-1], [0], [1], [2**63 - 1]]),
        (pa.float32(), [[-math.inf], [-1.0], [-0.0, 0.0], [math.inf], [math.nan, -math.nan]]),
    ],
)
def test_each_receiver_sorts_wholly_before_the_next(kind, ascending, is_descending, nulls_first):
    peers = ascending[::-1] if is_descending else ascending
    peers = [[None], *peers] if nulls_first else [*peers, [None]]
    places = {repr(value): place for place, values in enumerate(peers) for value in values}
    keys = [value for values in peers for value in values]
    received = _exchange([keys * 40, [], keys[::-1]], KeyRanges(1, is_descending, nulls_first), kind)
    assert sum(map(len, received)) == 41 * len(keys)
    assert sum(map(bool, received)) > 1
    in_order = [place for own in received for place in sorted({places[repr(value)] for value in own})]
    assert in_order == list(range(len(peers)))


def test_senders_of_very_different_sizes_give_equal_shares():
    received = _exchange([np.arange(28_000) ** 2, -np.arange(2_000)], KeyRanges(1, False, False), pa.int64())
    assert all(9_800 < len(own) < 10_200 for own in received)


def test_senders_without_rows_send_nothing():
    assert _exchange([[], []], KeyRanges(1, False, False), pa.int64()) == [[], [], []]
