"""Tests compressed translog records and tuple rows with objects: replay, flush limits, and replicas of format 1."""

from __future__ import annotations

import json
import random
from pathlib import Path

import pyarrow as pa
import pytest

from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.operations import WriteBatch
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.shard import Shard
from cratepy.storage.translog import translog_file
from cratepy.storage.translog.log_batches import LogBatchDecoder
from cratepy.storage.translog.records import compress_body, decode_rows
from cratepy.types.data_types import BIGINT, object_of
from tests.storage.shards import open_shard, rows, table

COLUMNS = (("n", BIGINT), ("o", object_of((), "ignored")))
TEXT = '{"host":"%s"}' % ("web " * 100)


def _open(directory: Path) -> Shard:
    return open_shard(directory, definition=table(COLUMNS), create=not any(directory.iterdir()))


def _write(shard: Shard, first: int, count: int) -> None:
    """Write a batch of wide rows or, for a count of 1, a tuple row."""
    numbers = range(first, first + count)
    batch = rows([(number, TEXT) for number in numbers], COLUMNS)
    written = TupleRow(batch.schema, [first, TEXT.encode()]) if count == 1 else batch
    shard.write(WriteBatch(kind="insert", ids=[str(number) for number in numbers], rows=written, primary_term=1))


def test_wide_rows_take_little_space_but_count_in_full_towards_a_flush(tmp_path: Path) -> None:
    shard = _open(tmp_path)
    _write(shard, 0, 1000)
    assert shard.position < 1000 * len(TEXT) / 10
    assert shard.translog_bytes > 1000 * len(TEXT)
    shard.flush()
    assert shard.translog_bytes < 1000
    shard.close()


def test_narrow_and_incompressible_rows_are_logged_as_they_are() -> None:
    narrow = pa.record_batch({"c1": [0] * 1000}).serialize()
    noise = pa.record_batch({"c1": [random.Random(seed).randbytes(500) for seed in range(100)]}).serialize()
    assert compress_body(narrow, 1000) is narrow
    assert compress_body(noise, 100) is noise


def test_a_block_that_cannot_be_decompressed_is_an_error() -> None:
    batch = rows([(1, TEXT)] * 100, COLUMNS)
    with pytest.raises(pa.ArrowInvalid):
        decode_rows(bytes(compress_body(batch.serialize(), 100))[:-9], batch.schema)


@pytest.mark.parametrize("is_from_disk", [False, True])
def test_a_replica_of_format_1_gets_plain_records_in_batches_of_bounded_size(
    tmp_path: Path, is_from_disk: bool
) -> None:
    shard = _open(tmp_path)
    shard.replication.set_global_checkpoint(GlobalCheckpoint(on_wanted=lambda: None))
    for first, count in ((0, 1000), (1000, 1), (1001, 50)):
        _write(shard, first, count)
    reader = shard.replication.log_reader(after=-1)
    reader.format = 1
    read = reader.read if is_from_disk else reader.read_nowait
    batches = [LogBatchDecoder().parse(batch) for batch in iter(lambda: read(100_000), None)]
    assert [[one.header.kind for one in batch] for batch in batches] == [["rows"], ["index", "index"]]
    plain = [pa.ipc.read_record_batch(pa.py_buffer(bytes(one.body)), one.schema) for some in batches for one in some]
    assert [row for one in plain for row in zip(*one.select(["c1", "c2"]).to_pydict().values(), strict=True)] == [
        (number, TEXT) for number in range(1051)
    ]
    shard.close()


def test_a_translog_of_format_1_is_not_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(translog_file, "FORMAT", 1)
        _open(tmp_path).close()
    shard = _open(tmp_path)
    _write(shard, 0, 1000)
    _write(shard, 1000, 1)
    shard.sync()
    assert {path.read_bytes()[8] for path in tmp_path.rglob("translog-*") if b"LZ4B" in path.read_bytes()} == {3}
    shard.close()
    shard = _open(tmp_path)
    assert shard.get(["7", "1000"], ["c1", "c2"]) == [(7, json.loads(TEXT)), (1000, json.loads(TEXT))]
    shard.close()
