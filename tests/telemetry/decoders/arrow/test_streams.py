"""Tests that damaged and oversized Arrow streams and compressed bodies are refused before they take any memory."""

from __future__ import annotations

import contextlib
import gzip
import random
import struct

import pyarrow as pa
import pytest

from cratepy.errors import BadRequest, BodyTooLarge, UnsupportedFeature
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.resources.memory import Account
from cratepy.telemetry.decoders.arrow.streams import read_stream
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.row_sizes import measure_rows
from tests import effort

TABLE = pa.table(
    {
        "n": [1, None, 3],
        "view": pa.array(["a" * 20, None, ""], pa.string_view()),
        "coded": pa.array(["x", "y", None]).dictionary_encode(),
        "nested": [[{"k": "ab"}], None, []],
        "pair": pa.array([[1, 2], None, [3, 4]], pa.list_(pa.int8(), 2)),
    }
)


def to_stream(table: pa.Table, compression: str | None = None) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema, options=pa.ipc.IpcWriteOptions(compression=compression)) as writer:
        writer.write_table(table)
    return sink.getvalue().to_pybytes()


@pytest.mark.parametrize("compression", [None, "lz4", "zstd"])
def test_a_damaged_stream_is_refused_or_gives_valid_rows(compression: str | None) -> None:
    twice = pa.concat_tables([TABLE, TABLE])
    body = to_stream(twice, compression)
    assert read_stream(body, bytes_max=10**6).to_pylist() == twice.to_pylist()
    for seed in effort.seeds(short=500, long=50_000):
        chance, damaged = random.Random(seed), bytearray(body)
        for _ in range(chance.choice([1, 1, 4])):
            damaged[chance.randrange(len(body))] = chance.choice([0, 1, 0x7F, 0xFF, chance.randrange(256)])
        with contextlib.suppress(BadRequest, BodyTooLarge, UnsupportedFeature):
            rows = read_stream(bytes(damaged[: chance.choice([len(body), seed % len(body)])]), bytes_max=10**6)
            rows.validate(full=True)
            assert len(measure_rows(rows)) == rows.num_rows


@pytest.mark.parametrize("length", [-(2**24), 2**31 - 1])
def test_the_view_of_a_null_may_hold_anything(length: int) -> None:
    """The format leaves the bytes of a NULL undefined."""
    valid, views, *data = pa.array(["1" * 20, None, "2"], pa.string_view()).buffers()
    damaged = bytearray(views)
    struct.pack_into("<i", damaged, 16, length)
    texts = pa.Array.from_buffers(pa.string_view(), 3, [valid, pa.py_buffer(damaged), *data])
    is_null, offsets = pa.array([False, False, True]), pa.array([0, 2, 3, 3], pa.int32())
    table = pa.table(
        {
            "text": texts,
            "bytes": texts.view(pa.binary_view()),
            "coded": pa.DictionaryArray.from_arrays(pa.array([2, None, 0]), texts),
            "struct": pa.StructArray.from_arrays([texts], ["k"], mask=is_null),
            "list": pa.ListArray.from_arrays(offsets, texts, mask=is_null),
            "single": pa.FixedSizeListArray.from_arrays(texts, 1),
            "map": pa.MapArray.from_arrays(offsets, pa.array(["a", "b", "c"]), texts),
        }
    )
    rows = read_stream(to_stream(table), bytes_max=10**6)
    assert rows.to_pylist() == table.to_pylist()
    assert rows.get_total_buffer_size() < 10**4


@pytest.mark.parametrize("column", [pa.repeat(0, 200_000), pa.nulls(2**27)], ids=["compressed", "nulls"])
def test_a_small_stream_that_announces_too_much_is_refused(column: pa.Array) -> None:
    body = to_stream(pa.Table.from_batches([pa.record_batch([column], names=["c"])]), "zstd")
    assert len(body) < 1000
    with pytest.raises(BodyTooLarge):
        read_stream(body, bytes_max=10**6)


def test_a_stream_whose_schema_alone_needs_too_much_is_refused() -> None:
    body = to_stream(pa.table({f"c{number}": pa.nulls(0) for number in range(1000)}))
    with pytest.raises(BodyTooLarge):
        read_stream(body, bytes_max=10**6, allowance=Allowance(Account(10**6)))


def test_a_shared_value_counts_for_each_of_its_rows() -> None:
    coded = pa.DictionaryArray.from_arrays(pa.array([1, 1, 0, 1], pa.int8()), ["", "x" * 10**6])
    lists = pa.ListArray.from_arrays([0, 0, 3, 4], coded)
    sizes = measure_rows(pa.record_batch([lists], names=["c"]).slice(1))
    assert (sizes // 10**6).tolist() == [2, 1]


@pytest.mark.parametrize("encoding", ["gzip", "zstd", "snappy"])
def test_decompression_is_bounded_and_refuses_damage(encoding: str) -> None:
    data = bytes(3 * 2**20)
    body = gzip.compress(data, 1) if encoding == "gzip" else pa.compress(data, encoding, asbytes=True)
    assert decompress(body, encoding, bytes_max=len(data)) == data
    with pytest.raises(BodyTooLarge):
        decompress(body, encoding, bytes_max=len(data) - 1)
    with pytest.raises(BadRequest):
        decompress(body[:-9], encoding, bytes_max=len(data))
