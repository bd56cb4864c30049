"""Tests that OTLP's log records are the same whether they are decoded as arrays or one by one."""

import random
import sys
import tracemalloc
from collections import Counter

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from cratepy.errors import CrateError
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.resources.memory import Account
from cratepy.telemetry.decoders.otlp import decoder as otlp
from cratepy.telemetry.decoders.row_sizes import STORED, WRITING, bound_bytes, measure_rows
from harness.prometheus import encode_fields as fields
from tests import effort
from tests.named_limits import limits

TEXTS = ["", "a", "b", "é", "z" * 130, "service.name", 'q"', "\\", "\0\n\x1f", "\x7f", "😀", "\uffff", "null", "{"]
INTEGERS = [0, 1, 127, 128, 2**31, 2**56 - 1, 2**56, 2**63 - 1, -1, -(2**63)]
ORIGIN = {"resource": b"{}", "scope": b"{}", "resource_schema_url": None}
TIMES = [0, 0, 1, 999, 1_767_225_600_123_456_789, 2**63, 2**64 - 1]


def fill_value(value, chance, depth=0):
    match chance.randrange(10 if depth < 2 else 8):
        case 0:
            value.SetInParent()
        case 1 | 2:
            value.int_value = chance.choice(INTEGERS)
        case 3:
            value.bool_value = chance.random() < 0.5
        case 4:
            value.double_value = chance.choice([0.0, -0.0, 1.5, 1e300, float("nan"), float("inf")])
        case 5:
            value.bytes_value = chance.randbytes(chance.randrange(4))
        case 8:
            value.array_value.SetInParent()
            for _ in range(chance.randrange(3)):
                fill_value(value.array_value.values.add(), chance, depth + 1)
        case 9:
            value.kvlist_value.SetInParent()
            fill_attributes(value.kvlist_value.values, chance, depth + 1)
        case _:
            value.string_value = chance.choice(TEXTS)


def fill_attributes(pairs, chance, depth=0):
    for key in chance.sample(TEXTS[1:], chance.randrange(4)):
        fill_value(pairs.add(key=key).value, chance, depth)


def make_request(chance):
    """Return a valid request, whose records use a random choice of the fields."""
    choices = {
        "time_unix_nano": TIMES,
        "observed_time_unix_nano": TIMES,
        "severity_number": [0, 9, 200],
        "severity_text": TEXTS,
        "event_name": TEXTS,
        "dropped_attributes_count": [0, 1, 2**31 - 1],
        "flags": [0, 1, 2**32 - 1],
        "trace_id": [b"", bytes(16), bytes(15) + b"\1", chance.randbytes(16)],
        "span_id": [b"", bytes(8), chance.randbytes(8)],
    }
    used, request = [name for name in (*choices, "body", "attributes") if chance.random() < 0.7], []
    for _ in range(chance.choice([1, 2, 3, 5, 70])):
        one = ExportLogsServiceRequest()
        group = one.resource_logs.add(schema_url=chance.choice(["", "u"]))
        fill_attributes(group.resource.attributes, chance)
        for _ in range(chance.choice([0, 1, 1, 1, 2])):
            scoped = group.scope_logs.add(scope=chance.choice([None, {"name": "n"}]), schema_url=chance.choice(TEXTS))
            for _ in range(chance.randrange(4)):
                record = scoped.log_records.add(**{key: chance.choice(choices[key]) for key in used if key in choices})
                if "body" in used and chance.random() < 0.9:
                    fill_value(record.body, chance)
                if "attributes" in used:
                    fill_attributes(record.attributes, chance)
        request += [one.SerializeToString()] * chance.choice([1, 1, 2])
    return b"".join(request)


@pytest.fixture
def compare(monkeypatch):
    """Return a function that asserts that both decoders agree on a body, and says whether arrays were used."""
    decode_columns, used = otlp.decode_log_columns, []
    monkeypatch.setattr(
        otlp, "decode_log_columns", lambda *given, **named: used.append(decode_columns(*given, **named)) or used[-1]
    )

    def describe(body, bytes_min):
        monkeypatch.setattr(limits, "INGEST_COLUMNAR_LOGS_BYTES_MIN", bytes_min)
        try:
            batches, outcome = otlp.decode_export_request(body, signal="logs", is_json=False, schema="s", now_us=7)
        except CrateError as error:
            return repr(error)
        described = [outcome.describe("record"), outcome.warnings]
        for batch in batches:
            batch.rows.validate(full=True)
            if batch.flat is not None:
                assert all(
                    bound_bytes(batch.rows, batch.flat, one) >= measure_rows(batch.rows, one).sum()
                    for one in (STORED, WRITING)
                )
            sent = batch.sent
            described += batch.positions.tolist(), sent.digest, sent.times_ns.tolist(), sent.observed_ns.tolist()
            for name, array in zip(batch.rows.schema.names, batch.rows.columns, strict=True):
                kind = getattr(array.type, "value_type", array.type)
                described.append((name, kind, (array.view("int64") if "time" in name else array).to_pylist()))
        return described

    def check(body):
        assert describe(body, sys.maxsize) == describe(body, 0), body
        return used[-1] is not None

    return check


@pytest.mark.timeout(effort.choose(short=300, long=1_200))
def test_random_and_damaged_requests_give_the_same_rows(compare):
    counts = Counter()
    for seed in effort.seeds(short=40, long=3_000):
        chance = random.Random(seed)
        body = make_request(chance)
        has_records = any(
            scoped.log_records for group in ExportLogsServiceRequest.FromString(body).resource_logs
            for scoped in group.scope_logs
        )  # fmt: skip
        assert compare(body) == has_records
        for _ in range(6 if len(body) < 4_000 else 1):
            damaged, at = bytearray(body), chance.randrange(len(body))
            damaged[at] = chance.choice([chance.randrange(256), damaged[at] ^ 1 << chance.randrange(8)])
            counts[compare(bytes(damaged))] += 1
    assert min(counts[True], counts[False]) > 10


def export(*records):
    return fields((1, fields((2, fields(*((2, record) for record in records))))))


def attribute(key, value):
    return fields((6, fields((1, key), (2, value))))


def nest(depth):
    return fields((5, fields((1, nest(depth - 1))))) if depth else b""


@pytest.mark.parametrize(
    ("record", "is_usual"),
    [
        (fields((3, ""), (5, b""), (9, b""), (10, b"")), True),
        (fields((5, fields((1, "x" * 20_000)))), True),
        (fields((5, fields((1, "a"), (3, 1)))), True),
        (fields((6, fields((2, fields((3, 1))), (1, "k")))), True),
        (attribute("k", fields((1, "a"), (1, "b"))), True),
        (attribute("k", b"\x18"), False),
        (attribute("k", nest(20)), True),
        (attribute("k", nest(49)), False),
        (attribute("k", fields((3, 1))) + attribute("k", fields((3, 2))), False),
        (attribute(b"\xff", b""), False),
        (attribute("k", fields((1, b"\xc3"))) + attribute("l", fields((1, b"\xa9"))), False),
        (fields((3, "a"), (3, "b")), False),
        (fields((2, -1)), False),
        (fields((9, b"short")), False),
        (fields((9, b"8 bytes!")), False),
        (fields((10, b"16 bytes of span")), False),
        (fields((1, "a span has its trace id here")), False),
        (fields((99, 1)), False),
    ],
    ids=lambda value: str(value)[:40],
)
def test_unusual_spellings_give_the_same_rows(compare, record, is_usual):
    assert compare(export(fields((3, "INFO")), record)) == is_usual


@pytest.mark.parametrize(
    "record",
    [b"", fields((6, b"")) * 50, attribute("k", fields((1, "\0" * 400))), attribute("\0" * 400, b"")],
    ids=["empty", "fields", "escaped values", "escaped keys"],
)
def test_the_arrays_stay_within_the_allowance(record):
    body, pool_bytes = export(*[record] * (300_000 // (len(record) + 2))), 4 * limits.MIB
    tracemalloc.start()
    try:
        otlp.decode_log_columns(body, lambda _: [ORIGIN], Allowance(Account(pool_bytes)), now_us=0)
        assert tracemalloc.get_traced_memory()[1] < pool_bytes
    finally:
        tracemalloc.stop()
