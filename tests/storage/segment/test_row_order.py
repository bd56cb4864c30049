"""Compares the order of rows, and rows that were gathered from many batches, with Python's lists."""

from __future__ import annotations

import math
import random
import struct
from decimal import Decimal
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from cratepy import limits
from cratepy.storage.chunks.dictionary_arrays import expand
from cratepy.storage.segment import gathered_rows
from cratepy.storage.segment.gathered_rows import GatheredRows
from cratepy.storage.segment.row_order import find_order, is_sortable
from tests import effort

FLOATS = (-math.nan, -math.inf, -1.5, -0.0, 0.0, 2.0, math.inf, math.nan)
VALUES: dict[pa.DataType, tuple[Any, ...]] = {
    pa.int8(): (-128, -1, 0, 127),
    pa.int32(): (-(2**31), 5, 2**31 - 1),
    pa.int64(): (-(2**63), -1, 0, 2**63 - 1),
    pa.timestamp("ms"): (0, 1, 2**35, 2**36 - 1),
    pa.timestamp("us"): tuple(range(0, 2**36, 2**28)),
    pa.date32(): (-5, 0, 20_000),
    pa.float64(): FLOATS,
    pa.float32(): FLOATS,
    pa.bool_(): (False, True),
    pa.string(): ("", "B", "a", "ab", "é", "\uffff", "\U00010000"),
    pa.decimal128(5, 2): (Decimal("-1.5"), Decimal(0), Decimal("100.25")),
}


def draw_column(chance: random.Random, kind: pa.DataType, rows: int) -> tuple[pa.Array, list[int]]:
    """Return random values, and the position of each in the ascending ``VALUES``, which NULL follows."""
    values, nulls = VALUES[kind], chance.choice((0, 0, 0, 0.3, 1))
    ranks = [len(values) if chance.random() < nulls else chance.randrange(len(values)) for _ in range(rows)]
    indices = pa.array([None if rank == len(values) else rank for rank in ranks], pa.int32())
    if (kind == pa.string() or pa.types.is_floating(kind)) and chance.random() < 0.5:
        reversed_indices = pa.array(
            [None if rank == len(values) else len(values) - 1 - rank for rank in ranks], "int32"
        )
        return pa.DictionaryArray.from_arrays(reversed_indices, pa.array(values[::-1], kind)), ranks
    return pa.array(values, kind).take(indices), ranks


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=30))
def test_rows_are_ordered_as_a_stable_sort_of_tuples_orders_them(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(60):
        rows, kinds = chance.choice((1, 2, 300)), chance.choices(list(VALUES), k=chance.randint(1, 5))
        assert all(map(is_sortable, kinds))
        columns, ranks = zip(*(draw_column(chance, kind, rows) for kind in kinds), strict=True)
        expected = sorted(range(rows), key=list(zip(*ranks, strict=True)).__getitem__)
        order = find_order(columns)
        assert (None if order is None else order.tolist()) == (None if expected == list(range(rows)) else expected)


@pytest.mark.parametrize("seed", effort.seeds(short=6, long=40))
def test_gathered_rows_keep_their_values(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(limits, "RUN_BYTES_MAX", gathered_rows._FOLDS_PER_RUN * chance.choice((1, 10_000, 10**6)))
    rows, batches = GatheredRows(), []
    for number in range(chance.randint(1, 12)):
        count = chance.choice((1, 50, 200))
        columns = [draw_column(chance, kind, count)[0] for kind in VALUES]
        columns.append(pa.array([f"name {chance.randrange(40 * (number + 1))}" for _ in range(count)]))
        batches.append(pa.record_batch(columns, [f"c{index}" for index in range(len(columns))]))
        rows.add(batches[-1])
    positions = np.array(chance.sample(range(rows.row_count), rows.row_count // 2 + 1))
    for name, taken in zip(rows.names, rows.take(positions).columns, strict=True):
        expected = pa.concat_arrays([expand(batch.column(name)) for batch in batches]).take(positions)
        assert expand(taken).type == expected.type
        assert list(map(exact, expand(taken).to_pylist())) == list(map(exact, expected.to_pylist()))


def exact(value: Any) -> Any:
    return struct.pack("d", value) if isinstance(value, float) else value


def test_labels_that_repeat_only_across_batches_are_held_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RUN_BYTES_MAX", gathered_rows._FOLDS_PER_RUN * 4_000_000)
    labels, rows = pa.array([f"{number:0200}" for number in range(5_000)]), GatheredRows()
    for _ in range(40):
        rows.add(pa.record_batch([labels], ["c1"]))
    assert rows.held_bytes < 7 * labels.nbytes
