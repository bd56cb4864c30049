"""Checks that tuple rows read the same as Arrow batches, by cell and by scan, before and after refresh and replay."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from cratepy.storage.operations import WriteBatch
from cratepy.storage.rows.tuple_rows import TupleRow, decode_tuple_row, tuples_to_batch
from cratepy.types.arrow import from_arrow, stored_type, to_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, DATE, DOUBLE, INTEGER, REAL, TEXT, TIMESTAMPTZ, DataType, array_of
from tests.storage.shards import open_shard, table

NUMERIC = DataType("numeric", precision=10, scale=3)
COLUMNS: tuple[tuple[str, DataType], ...] = (
    ("a", BOOLEAN), ("b", INTEGER), ("c", BIGINT), ("d", REAL), ("e", DOUBLE), ("f", TEXT), ("g", TIMESTAMPTZ),
    ("h", DATE), ("i", NUMERIC), ("j", array_of(DOUBLE)),
)  # fmt: skip
ROWS: list[tuple[Any, ...]] = [
    (True, 1, -(2**63), 0.5, 0.1, "é\0", 1_700_000_000_123, 86_400_000, "1.500", [1.0, None]),
    (False, -(2**31), 2**63 - 1, float("inf"), -0.0, "", -1, -86_400_000, "-0.001", []),
    (None,) * 10,
]
SCHEMA = pa.schema([pa.field(f"c{oid}", stored_type(t)) for oid, (_, t) in enumerate(COLUMNS, 1)])
SOURCES = SCHEMA.names


def test_tuple_rows_convert_to_the_same_batch_as_their_columns() -> None:
    batch = tuples_to_batch(SCHEMA, ROWS)
    for place, (_, data_type) in enumerate(COLUMNS):
        values = [row[place] for row in ROWS]
        assert batch.column(place).equals(to_arrow(values, data_type, for_storage=True))
        assert from_arrow(batch.column(place), data_type) == values


def test_a_tuple_row_round_trips_through_its_translog_encoding() -> None:
    for row in ROWS:
        body = memoryview(TupleRow(SCHEMA, row).serialize())
        assert tuple(decode_tuple_row(body, SCHEMA).values) == row
    with pytest.raises(IndexError):
        decode_tuple_row(body, pa.schema([SCHEMA.field(0)]))


def test_tuple_rows_mixed_with_batches_read_the_same_after_refresh_and_replay(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=table(COLUMNS))
    wanted: dict[str, tuple[Any, ...]] = {}
    for number in range(100):
        row, row_id = ROWS[number % 3], f"r{number}"
        plain = TupleRow(SCHEMA, row)
        rows: pa.RecordBatch | TupleRow = plain.batch() if number % 7 == 0 else plain
        result = shard.write(WriteBatch(kind="insert", ids=[row_id], rows=rows, primary_term=1))
        assert not result.failures
        wanted[row_id] = row
    assert shard.write(WriteBatch(kind="insert", ids=["r5"], rows=plain, primary_term=1)).failures == [(0, "duplicate")]

    def check() -> None:
        assert shard.get(list(wanted), SOURCES) == list(wanted.values())
        assert shard.get(["r1"], ["_id", "_version", "_seq_no"]) == [("r1", 1, 1)]
        (document,) = shard.get(["r2"], ["_doc"])
        assert document == ({},)

    check()
    shard.build_segment()
    check()
    assert shard.row_count() == 100
    shard.sync()
    shard = open_shard(tmp_path / "s", definition=table(COLUMNS), create=False)
    check()
