"""Tests the decoders of Loki's push API, ``_bulk`` and JSON lines with examples, random records and damaged bodies."""

import json
import random
import tracemalloc
from collections import Counter
from functools import partial

import pytest

from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.log_reader.context import FieldNames
from cratepy.resources.memory import Account
from cratepy.telemetry.decoders.shippers.bulk import decode_bulk
from cratepy.telemetry.decoders.shippers.json_lines import decode_json_lines
from cratepy.telemetry.decoders.shippers.loki import decode_json_push, decode_protobuf_push, parse_labels
from cratepy.telemetry.decoders.shippers.parameters import Target, read_field_names
from harness import shippers
from harness.prometheus import encode_fields as fields
from tests import effort
from tests.named_limits import limits

ARRIVAL_US = 1_800_000_000_000_000
NOW_NS = 1_767_225_600_123_456_789
POOL_BYTES = 20 * limits.MIB
USUAL = FieldNames()
DECODERS = {
    "lines": partial(decode_json_lines, names=USUAL),
    "bulk": partial(decode_bulk, names=USUAL, index=None),
    "loki json": partial(decode_json_push, tenant=""),
    "loki protobuf": partial(decode_protobuf_push, tenant=""),
}
KEYS = [
    "a",
    "b",
    "a.b",
    "a.b.c",
    "b.c",
    "c",
    "",
    ".",
    "_id",
    "it's \"x\"['y']\n\0",
    "ü",
    "k" * 200,
    "host",
    "host.name",
]
SCALARS = [0, -1, 2**63 - 1, 2**63, -(2**70), 10**400, 0.5, 1e308, True, None, "", "x", "5", "2026-01-01", '\0\\"\n😀']


def make_target(allowance=None, keys=None):
    return Target(schema="s", now_us=ARRIVAL_US, allowance=allowance or Allowance(), keys=keys or {})


def decode(protocol, body, **options):
    """Return the rows of a body without their NULLs, and its outcome."""
    batches, outcome, *_ = DECODERS[protocol](body, make_target(), **options)
    rows = [row for batch in batches for row in batch.rows.to_pylist()]
    for row, time_us in zip(rows, batches[0].rows["time"].cast("int64").to_pylist() if rows else (), strict=True):
        row.update({name: json.loads(row[name]) for name in ("attributes", "resource")}, time=time_us)
    return [{name: value for name, value in row.items() if value is not None} for row in rows], outcome


def decode_one(document, **parameters):
    return decode("lines", json.dumps(document).encode(), names=read_field_names(parameters))[0][0]


def make_value(chance, depth):
    match chance.randrange(6 if depth else 1):
        case 1 | 2:
            return {chance.choice(KEYS): make_value(chance, depth - 1) for _ in range(chance.randrange(4))}
        case 3:
            return [make_value(chance, depth - 1) for _ in range(chance.randrange(3))]
    return chance.choice(SCALARS)


def make_document(chance, number):
    """Return a document with odd keys and values, whose message has the number."""
    document = {chance.choice(KEYS): make_value(chance, 3) for _ in range(chance.randrange(6))}
    return document | {"message": f"line {number}", "time": chance.choice([NOW_NS + number, "never", 0, None])}


def list_leaves(value, path=()):
    """Return the values within nested objects, each with its dotted name."""
    if not isinstance(value, dict) or (path and not value):
        return [(".".join(path), json.dumps(value, sort_keys=True).replace('"', ""))]
    return [leaf for key, child in value.items() for leaf in list_leaves(child, (*path, key))]


def make_streams(chance):
    texts = ["", "a", 'q"\\', '{a="b", c}', "\n\t\0", "ü😀", "x" * 300]

    def make_pairs():
        return {f"k{chance.randrange(5)}": chance.choice(texts) for _ in range(chance.randrange(4))}

    return [
        (make_pairs(), [(NOW_NS + chance.randrange(10**9), chance.choice(texts), make_pairs()) for _ in range(count)])
        for count in chance.choices([0, 1, 3, 700], [2, 4, 4, 1], k=chance.randrange(5))
    ]


@pytest.mark.parametrize("seed", effort.seeds(short=8, long=400))
def test_every_value_of_every_document_is_in_its_row(seed):
    chance = random.Random(seed)
    documents = [make_document(chance, number) for number in range(chance.choice([1, 20, 300]))]
    rows, outcome = decode("lines", shippers.encode_lines(documents))
    for document, row in zip(documents, rows, strict=True):
        has_time = document["time"] not in ("never", 0, None)
        assert row["time"] == (document["time"] // 1000 if has_time else ARRIVAL_US)
        rest = {"message": row["body"]} | ({"time": document["time"]} if has_time else {})
        stored = [leaf for part in (row["attributes"], row["resource"], rest) for leaf in list_leaves(part)]
        assert Counter(stored) == Counter(list_leaves(document))
    assert not outcome.refused
    assert decode("bulk", shippers.encode_bulk(documents))[0] == rows
    assert decode("lines", json.dumps(documents).encode())[0] == rows
    assert decode("lines", "".join(json.dumps(one, indent=1) for one in documents).encode())[0] == rows


@pytest.mark.parametrize("seed", effort.seeds(short=12, long=400))
def test_both_encodings_of_loki_give_each_entry_with_its_labels(seed):
    streams = make_streams(random.Random(seed))
    expected = [(time // 1000, line, more, labels) for labels, entries in streams for time, line, more in entries]
    for protocol, encode in (("loki json", shippers.encode_loki_json), ("loki protobuf", shippers.encode_loki_message)):
        rows, outcome = decode(protocol, encode(streams))
        assert [(row["time"], row["body"], row["attributes"], row["resource"]) for row in rows] == expected
        assert not outcome.refused


@pytest.mark.parametrize("protocol", DECODERS)
@pytest.mark.parametrize("seed", effort.seeds(short=2, long=200))
def test_a_damaged_body_gives_valid_rows_or_a_bad_request(protocol, seed):
    chance = random.Random(seed)
    documents = [make_document(chance, number) | {"ts": "2026-01-01T00:00:00.5Z"} for number in range(3)]
    streams = [({"job": 'a"\\', "level": "é"}, [(NOW_NS, "line", {"trace_id": "ab" * 16})] * 2)] * 2
    whole = {
        "lines": shippers.encode_lines(documents),
        "bulk": shippers.encode_bulk(documents),
        "loki json": shippers.encode_loki_json(streams),
        "loki protobuf": shippers.encode_loki_message(streams),
    }[protocol]
    pieces = [
        *(bytes([one]) for one in b'\n"\\{}[],:0\xff\x80\x12'),
        b"",
        b"\\ud800",
        b"\\U",
        b"null",
        b"1e999",
        b"9" * 30,
    ]
    for _ in range(120):
        body = bytearray(whole)
        for _ in range(chance.randint(1, 3)):
            start = chance.randrange(len(body) + 1)
            body[start : start + chance.choice([0, 1, 1, 8])] = chance.choice([*pieces, chance.randbytes(1)])
        try:
            batches, outcome, *items = DECODERS[protocol](bytes(body), make_target())
        except BadRequest:
            assert protocol != "lines"
            continue
        for batch in batches:
            batch.rows.validate(full=True)
            assert len(batch.sent.times_ns) == len(batch.positions) == batch.rows.num_rows
        for one in items:
            assert json.loads(one.encode_reply(outcome, took_ms=0))["errors"] == bool(outcome.refused)


@pytest.mark.parametrize(
    ("value", "time_us"),
    [
        *((one, 1_767_225_600_000_000) for one in (1767225600, "1767225600000", 1767225600e6, 1767225600 * 10**9)),
        *((one, 1_767_225_600_123_456) for one in (1767225600.123456, "1767225600.1234567", str(NOW_NS))),
        ("2026-01-01T00:00:00.123456789Z", 1_767_225_600_123_456),
        ("2026-01-01 01:00:00,123+01:00", 1_767_225_600_123_000),
        ("2026-01-01T00:00:00", 1_767_225_600_000_000),
        *((one, 1_767_225_600_000_000) for one in ("01/Jan/2026:01:00:00 +0100", "2026-01-01 01:00:00 +0100 CET")),
        ("2026-01-01 00:00:00 UTC", 1_767_225_600_000_000),
        *((one, None) for one in (0, -5, 0.023, True, "", "soon", "0001-01-01T00:00:00Z", "9999-01-01T00:00:00Z")),
        *((one, None) for one in (9 * 10**10, 1e300, [1], "2026-13-01T00:00:00Z", "2026-01-01", "12:00:00", "²")),
    ],
)
def test_a_time_is_read_in_any_unit_or_else_kept_as_an_attribute(value, time_us):
    row = decode_one({"time": value, "msg": ""})
    assert (row["time"], row["attributes"]) == ((time_us, {}) if time_us else (ARRIVAL_US, {"time": value}))


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ({"level": "WARNING"}, {"severity_text": "WARNING", "severity_number": 13, "attributes": {}}),
        ({"level": 50}, {"severity_text": "error", "severity_number": 17, "attributes": {"level": 50}}),
        ({"PRIORITY": "2"}, {"severity_text": "crit", "severity_number": 18}),
        ({"priority": "notice"}, {"severity_number": 10}),
        ({"priority": "high"}, {"severity_text": None, "attributes": {"priority": "high"}}),
        ({"severity": "odd", "severity_number": 7}, {"severity_text": "odd", "severity_number": 7}),
        ({"traceId": "AB" * 8, "span_id": "0" * 16}, {"trace_id": "0" * 16 + "ab" * 8, "span_id": None}),
        ({"trace_id": "none"}, {"trace_id": None, "attributes": {"trace_id": "none"}}),
        ({"app": "a", "host": {"ip": [1]}}, {"resource": {"app": "a", "service.name": "a", "host.ip": [1]}}),
        ({"log": "a\n", "stream": "stdout"}, {"body": "a\n", "is_body_json": False}),
        ({"message": 5}, {"body": '{"message": 5}', "is_body_json": True, "attributes": {"message": 5}}),
    ],
)
def test_the_usual_fields_fill_their_columns(document, expected):
    row = decode_one(document)
    assert {name: row.get(name) for name in expected} == expected


@pytest.mark.parametrize("seed", effort.seeds(short=10, long=600))
def test_a_record_gets_the_same_row_among_many_as_alone(seed):
    """The fields of similar records are converted together, unless one of them is unusual."""
    chance = random.Random(seed)
    pools = {
        "time": [
            *("2026-01-01T00:00:00.123456789Z", "2026-01-01 00:00:01+01:00", "2026-01-01T00:00:00", "2026-01-01T00Z"),
            *("0001-01-01T00:00:00Z", "1969-01-01T00:00:00Z", "2263-01-01T00:00:00Z", "2026-01-01T23:59:60Z", "0x10"),
            *(NOW_NS, NOW_NS // 10**6, NOW_NS // 10**9, str(NOW_NS), str(NOW_NS // 1000), 2**63, 9 * 10**10, 5, 0, ""),
        ],
        "trace_id": ["ab" * 16, "AB" * 16, "0" * 32, "ab" * 8, "xy" * 16, "é" * 32, "", None, 5],
        "level": ["info", "WARN", 3, True, 3.0, "3", None, ["info"]],
        "host": ["a", "", None, 1, True, 1.0, {"ip": [1]}],
    }
    chosen = {name: chance.choices(pool, k=chance.choice([1, 1, 2])) for name, pool in pools.items()}
    documents = [{name: chance.choice(values) for name, values in chosen.items()} for _ in range(20)]
    for number, document in enumerate(documents if seed % 3 == 0 else ()):
        document |= {f"k8s.{number}.{key}": key for key in range(9)}
    assert decode("lines", shippers.encode_lines(documents))[0] == list(map(decode_one, documents))


def test_bad_lines_are_stored_as_text_and_only_deep_ones_are_refused():
    deep = [b'{"a":' * depth + b"1" + b"}" * depth for depth in (limits.LOG_RECORD_DEPTH_MAX + 1, 100_000)]
    lines = [b'\xef\xbb\xbf{"msg":"caf\xe9"}', deep[0], b'{"msg": "cut', b"", b"[1]\r", deep[1], b'{"msg":"\\ud800"}']
    rows, outcome = decode("lines", b"\n".join(lines))
    assert [row["body"] for row in rows] == ["caf\ufffdE9", '{"msg": "cut', "[1]", "\ufffdD800"]
    assert ["log.parse_error" in row["attributes"] for row in rows] == [False, True, True, False]
    assert [position for position, _ in outcome.errors] == [2, 5]
    values = b'[["1","a"],["%d",5],["%d","b",null],%b]' % (NOW_NS, NOW_NS, deep[0])
    rows, outcome = decode("loki json", b'{"streams":[{"stream":[],"values":%b},{"entries":[]}]}' % values)
    assert [(row["body"], row["time"] == ARRIVAL_US) for row in rows] == [
        ("a", True),
        (f'["{NOW_NS}",5]', False),
        ("b", False),
    ]
    assert (rows[0]["attributes"], rows[0]["resource"]) == ({"loki.timestamp": "1"}, {"loki.labels": "[]"})
    assert outcome.refused == 2


def test_a_bulk_request_keeps_ids_and_the_halves_of_a_broken_document():
    body = b'{"index":{"_index":"a","_id":7}}\n{"msg":"x\ny"}\n\n{"delete":{}}\n{"create":{}}\n{"ts":%d}\n{"index":{}}'
    (batch,), outcome, items = decode_bulk(body % NOW_NS, make_target(), USUAL, index="b")
    assert (batch.sent.ids, batch.sent.times_ns.tolist()) == (["7", None, None], [0, 0, NOW_NS])
    assert batch.rows["body"].to_pylist()[:2] == ['{"msg":"x', 'y"}']
    reply = json.loads(items.encode_reply(outcome, took_ms=0))["items"]
    assert [(name, one["_index"], one["status"]) for item in reply for name, one in item.items()] == [
        *(("index", "a", 201), ("delete", "b", 400), ("create", "b", 201), ("index", "b", 400))
    ]
    with pytest.raises(BadRequest, match="action"):
        decode("bulk", b'{"msg":"x"}\n')


def test_an_action_whose_index_or_id_is_a_number_has_its_item_and_is_no_record():
    actions = [{"index": {}}, {"index": {"_index": 2026}}, {"create": {"_id": 1.5}}, {"delete": {}}]
    body = shippers.encode_lines([actions[0], {}, actions[1], {}, actions[2], {}, actions[3]])
    (batch,), outcome, items = decode_bulk(body, make_target(), USUAL, index=None)
    reply = json.loads(items.encode_reply(outcome, took_ms=0))["items"]
    assert batch.sent.ids == [None, None, "1.5"]
    assert [one["_index"] for item in reply for one in item.values()] == ["", "2026", "", ""]


def test_a_line_that_the_key_of_a_users_table_would_hide_is_reported():
    body = shippers.encode_lines({"ts": NOW_NS, "msg": text} for text in "ab")
    (batch,), outcome = decode_json_lines(body, make_target(keys={"logs": ("time",)}), USUAL)
    assert (batch.rows.num_rows, len(batch.sent.times_ns), outcome.refused) == (1, 1, 1)


@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ("{}", {}),
        (r'{a="\x41\101\u00e9\U0001F600\a\q", "b.c" = "\xff",}', {"a": "AAé😀\a\\q", "b.c": "\ufffdFF"}),
        ('{a="1", a="2"}', {"a": "1", "a_1": "2"}),
        ("{a=1}", {"loki.labels": "{a=1}"}),
    ],
)
def test_labels_are_read_with_the_escapes_of_go(text, labels):
    assert parse_labels(text, Allowance()) == labels


LARGE_BODIES = {
    "lines": ("lines", lambda: b"{}\n" * 150_000),
    "blank lines": ("lines", lambda: b"\n" * 600_000),
    "elements": ("lines", lambda: b"[" + b"1," * 300_000 + b"1]"),
    "objects": ("lines", lambda: b"{}" * 300_000),
    "values": ("lines", lambda: b'{"a":[' + b"[]," * 300_000 + b"1]}"),
    "long names": ("lines", lambda: shippers.encode_lines([{"k" * 120: dict.fromkeys(map(str, range(900)))}] * 200)),
    "nesting": ("lines", lambda: b'{"a":' * 400_000),
    "actions": ("bulk", lambda: b"".join(b'{"delete":{"_id":%d}}\n' % number for number in range(60_000))),
    "equal actions": ("bulk", lambda: b'{"delete":{}}\n' * 100_000),
    "entries": ("loki json", lambda: b'{"streams":[{"values":[' + b"0," * 100_000 + b"0]}]}"),
    "empty entries": ("loki protobuf", lambda: fields((1, fields((2, b"")) * 100_000))),
    "metadata": ("loki protobuf", lambda: fields((1, fields((2, fields((3, b"")) * 200_000))))),
    "labels": ("loki protobuf", lambda: fields((1, fields((1, 'a="",' * 200_000), (2, b""))))),
}


@pytest.mark.parametrize("shape", LARGE_BODIES)
@pytest.mark.sampled(4)
def test_a_body_is_refused_before_it_takes_more_than_the_pool(shape):
    protocol, build = LARGE_BODIES[shape]
    body = build()
    tracemalloc.start()
    try:
        with pytest.raises(BodyTooLarge):
            DECODERS[protocol](body, make_target(Allowance(Account(POOL_BYTES))))
        assert tracemalloc.get_traced_memory()[1] < 1.2 * POOL_BYTES
    finally:
        tracemalloc.stop()
