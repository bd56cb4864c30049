"""Tests that decoders reserve the memory that they take, and refuse a small request that needs too much."""

import gzip
import struct
import tracemalloc
from functools import partial

import numpy as np
import pyarrow as pa
import pytest

from cratepy.errors import BodyTooLarge, CircuitBreaking, TooManyRequests
from cratepy.limits import MIB
from cratepy.model.catalog.names import RelationName
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import OnDuplicate, TableBatch, json_column
from cratepy.resources import machine
from cratepy.resources.memory import LEDGER, Account, Promise
from cratepy.telemetry.decoders.arrow.streams import read_stream
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.otlp.decoder import decode_export_request
from cratepy.telemetry.decoders.prometheus.remote_read import ResponseBuilder
from cratepy.telemetry.decoders.prometheus.remote_write import decode_write_request
from cratepy.telemetry.decoders.slices import plan_write
from harness.prometheus import encode_fields as fields
from harness.prometheus import encode_references, encode_series, encode_version_2
from tests.named_limits import limits
from tests.resources.ledgers import limit_memory
from tests.telemetry.decoders.arrow.test_streams import to_stream
from tests.telemetry.decoders.test_bad_records import export, log, pair, span

POOL_BYTES = 20 * MIB
logs, traces = (
    partial(decode_export_request, signal=one, is_json=False, schema="s", now_us=0) for one in ("logs", "traces")
)
write = partial(decode_write_request, schema="s")
arrow = partial(read_stream, bytes_max=100 * MIB)


def share_one_string(count, size):
    views = struct.pack("<I4sII", size, b"xxxx", 0, 0) * count
    return pa.Array.from_buffers(pa.string_view(), count, [None, pa.py_buffer(views), pa.py_buffer(b"x" * size)])


def stream(column):
    return to_stream(pa.table({"c": column}), "zstd")


HISTOGRAM = fields((4, fields((11, fields((2, 20_000))), (12, b"\2" * 20_000), (15, 1))))
SMALL_BODIES = {
    "records": (logs, lambda: export(*[b""] * 30_000)),
    "attributes": (logs, lambda: export(fields((6, b"")) * 200_000)),
    "resource": (logs, lambda: export(b"", resource=fields((1, b"")) * 200_000)),
    "resources": (logs, lambda: fields((1, b"")) * 100_000),
    "control characters": (logs, lambda: export(*[log("", fields((6, pair("k", "\1" * 10_000))))] * 200)),
    "invalid bytes": (logs, lambda: export(log(b"\xff" * 800_000))),
    "events": (traces, lambda: export(span() + fields((11, b"")) * 200_000)),
    "json": (
        partial(logs, is_json=True),
        lambda: b'{"resourceLogs":[{"resource":{"attributes":[%b{}]}}]}' % (b"{}," * 40_000),
    ),
    "histograms": (write, lambda: fields((1, fields((4, b"")) * 200_000))),
    "buckets": (write, lambda: encode_series({"a": "b"}, more=HISTOGRAM) * 20),
    "symbols": (
        partial(write, version=2),
        lambda: encode_version_2(["a", "x" * 100_000], *[encode_references(0, 1)] * 1000),
    ),
    "gzip": (partial(decompress, encoding="gzip", bytes_max=32 * MIB), lambda: gzip.compress(bytes(30 * MIB), 1)),
    "buffers": (arrow, lambda: stream(pa.repeat("x" * 1000, 30_000))),
    "views": (arrow, lambda: stream(share_one_string(10_000, 10_000))),
    "unused views": (arrow, lambda: stream(pa.DictionaryArray.from_arrays([0], share_one_string(10_000, 10_000)))),
    "nested": (arrow, lambda: stream(pa.ListArray.from_arrays([0, 10**6], pa.repeat("", 10**6)))),
}


@pytest.mark.parametrize("shape", SMALL_BODIES)
@pytest.mark.sampled(2)
def test_a_small_body_is_refused_before_it_takes_more_than_the_pool(shape):
    decode, build = SMALL_BODIES[shape]
    body = build()
    tracemalloc.start()
    try:
        with pytest.raises(BodyTooLarge, match=r"memory\.limit"):
            decode(body, allowance=Allowance(Account(POOL_BYTES)))
        assert tracemalloc.get_traced_memory()[1] < 1.2 * POOL_BYTES
    finally:
        tracemalloc.stop()


def test_a_record_that_can_never_fit_is_refused_alone():
    oversized = fields((6, b"")) * 80_000
    (batch,), outcome = logs(export(log("a"), oversized, log("b")), allowance=Allowance(Account(POOL_BYTES)))
    assert (batch.rows["body"].to_pylist(), outcome.refused) == (["a", "b"], 1)
    with pytest.raises(BodyTooLarge):
        logs(export(log("a"), *[oversized] * 4), allowance=Allowance(Account(POOL_BYTES)))


def test_memory_that_another_request_holds_is_a_temporary_error():
    pool = Account(POOL_BYTES)
    first, body = Allowance(pool), export(*[log("a")] * 1000)
    first.take(POOL_BYTES - MIB)
    with pytest.raises(TooManyRequests):
        logs(body, allowance=Allowance(pool))
    first.shrink(0)
    assert logs(body, allowance=Allowance(pool))[0][0].rows.num_rows == 1000


def test_large_requests_take_turns_on_a_full_node(monkeypatch):
    monkeypatch.setattr(LEDGER, "measure_pressure", lambda: 0.7)
    pool = Account(POOL_BYTES)
    first, second, small = Allowance(pool), Allowance(pool), Allowance(pool)
    first.take(POOL_BYTES // 4)
    small.take(MIB)
    assert not second.try_reserve(POOL_BYTES // 4)
    first.shrink(0)
    assert second.try_reserve(POOL_BYTES // 4)


def test_the_response_of_a_remote_read_is_counted():
    rows = pa.record_batch(
        [["m"] * 1000, ["{}"] * 1000, range(1000), [0.0] * 1000, [False] * 1000], names=list("abcde")
    )
    with pytest.raises(BodyTooLarge):
        ResponseBuilder(Allowance(Account(50_000))).add_rows(rows)


def plan(column):
    rows = pa.record_batch([column], names=["c"])
    batch = TableBatch(table=RelationName("s", "t"), build_template=None, rows=rows, on_duplicate=OnDuplicate.FAIL)
    return plan_write([batch], bytes_max=POOL_BYTES)


def test_slices_keep_the_rows_and_their_positions_except_a_row_that_can_never_fit():
    lengths = [10_000] * 5 + [10**6] + [10_000] * 5
    structs = pa.StructArray.from_arrays([pa.repeat(True, sum(lengths))], ["ok"])
    column = pa.ListArray.from_arrays(np.cumsum([0, *lengths], dtype=np.int32), structs)
    planned = plan(column)
    assert [one.positions.tolist() for one in planned.batches] == [[row] for row in range(1, 12) if row != 6]
    assert [positions.tolist() for _, positions, _ in planned.refused] == [[6]]
    assert 0 < planned.work_bytes <= POOL_BYTES // 2
    with pytest.raises(BodyTooLarge):
        plan(column[5:6])


def test_shared_values_and_nested_json_count_for_each_row():
    assert len(plan(json_column([b'{"a":"%b"}' % (b"x" * 3000)], [0] * 100)).batches) == 1
    assert len(plan(json_column([b'{"a":[%b1]}' % (b"{}," * 1000)], [0] * 100)).batches) > 3


def test_a_response_is_not_encoded_in_memory_that_is_promised_to_another_request(monkeypatch):
    limit_memory(monkeypatch, 100 * limits.MIB)
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 80 * limits.MIB)
    labels = '{"note":"' + "x" * 3 * limits.MIB + '"}'
    response = ResponseBuilder()
    response.add_rows(pa.record_batch([["m"], [labels], [0], [0.0], [False]], names=list("abcde")))
    for step in (response.finish_query, response.encode):
        with pytest.raises(CircuitBreaking, match="a remote read") as raised, Promise("other", 6 * limits.MIB):
            step()
        assert raised.value.is_node_full
        body = step()
    assert len(decompress(body, "snappy", bytes_max=4 * limits.MIB)) > 3 * limits.MIB
