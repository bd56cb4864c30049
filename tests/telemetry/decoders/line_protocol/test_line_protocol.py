"""Tests the decoder of line protocol with examples, and with random bodies against a parser that reads byte by byte."""

from __future__ import annotations

import json
import math
import random
import re
from typing import Any
from urllib.parse import unquote

import pyarrow as pa
import pytest

from cratepy.errors import BodyTooLarge
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.telemetry.decoders.line_protocol.batches import decode_lines
from cratepy.telemetry.decoders.line_protocol.few_lines import decode_few_lines
from cratepy.telemetry.decoders.series_cache import SeriesCache
from tests import effort
from tests.named_limits import limits

NOW_NS = 42
BODIES = effort.choose(short=400, long=40_000)
BLANKS = b" \t\r"
STRING = re.compile(rb'"((?:[^"\\]|\\.)*)"(?=[, \t\r\n])', re.DOTALL)


def decode(body: bytes, unit_ns: int | None = 1) -> tuple[dict[int, Any], dict[int, str]]:
    """Return the measurement, tags, fields and time of each good line, and the message of each bad one."""
    batches, outcome = decode_lines(body, schema="s", unit_ns=unit_ns, now_ns=NOW_NS)
    points = {}
    for batch in batches:
        expanded = expand_rows(batch.rows)
        expanded.validate(full=True)
        micros = expanded.column("time").cast(pa.int64()).to_pylist()
        rows = expanded.drop_columns("time").to_pylist()
        for number, row, time in zip(batch.positions.tolist(), rows, micros, strict=True):
            tags, time_ns, _ = json.loads(row.pop("tags")), time * 1000 + row.pop("time_nanos"), row.pop("series_id")
            fields = {unquote(name): show(value) for name, value in row.items() if value is not None}
            points[number] = unquote(batch.table.name), tags, fields, time_ns
    return points, {number: error.message for number, error in outcome.errors}


def show(value: Any) -> str:
    """Return a text that tells 1 from 1.0, True and the unsigned 1."""
    return f"{value}u" if type(value).__name__ == "Decimal" else repr(value)


# --- the reference ---------------------------------------------------------------------------------------------------


def reference(body: bytes) -> tuple[dict[int, Any], list[int]]:
    body, at, points, bad = body + b"\n", 0, {}, []
    while at < len(body):
        number, start = body.count(b"\n", 0, at) + 1, at
        while body[at] in BLANKS:
            at += 1
        if body[at] in b"#\n":
            at = body.index(b"\n", at) + 1
            continue
        sections, at = split_line(body, at)
        try:
            body[start:at].decode()
            points[number] = read_point(sections)
        except ValueError:
            bad.append(number)
    return points, bad


def split_line(body: bytes, at: int) -> tuple[list[list[bytes]], int]:
    """Split a line at its spaces, and each section at its commas. Also return the start of the next line."""
    sections = [[b""]]
    while body[at : body.index(b"\n", at)].strip(BLANKS):
        byte, is_escaped = body[at : at + 1], body[at - 1 : at] == b"\\"
        string = STRING.match(body, at + 1) if byte == b"=" and not is_escaped and len(sections) > 1 else None
        if string:
            byte += string[0]
        if byte == b" " and not is_escaped:
            sections.append([b""])
            while body[at + 1] in BLANKS:
                at += 1
        elif byte == b"," and not is_escaped:
            sections[-1].append(b"")
        else:
            sections[-1][-1] += byte
        at += len(byte)
    return sections, body.index(b"\n", at) + 1


def read_point(sections: list[list[bytes]]) -> Any:
    (measurement, *tags), fields, *times = ([part.decode() for part in section] for section in sections)
    pairs = [tuple(map(unescape, re.split(r"(?<!\\)=", tag))) for tag in tags]
    values = [re.split(r"(?<!\\)=", field, maxsplit=1) for field in fields]
    typed = [(unescape(key), read_value(text)) for key, text in values]
    kinds = {(key, "u" if isinstance(value, Unsigned) else type(value)) for key, value in typed}
    is_complete = measurement and all(map(all, pairs)) and all(key for key, _ in typed)
    if not is_complete or len(dict(pairs)) < len(pairs) or len(kinds) > len(dict(typed)) or len(times) > 1:
        raise ValueError
    time = read_integer(",".join(times[0]), -(2**63) + 1, 2**63) if times else NOW_NS
    name = measurement.replace("\\,", ",").replace("\\ ", " ")
    return name, dict(pairs), {key: repr(value) for key, value in typed}, time


class Unsigned(int):
    def __repr__(self) -> str:
        return f"{int(self)}u"


def unescape(name: str) -> str:
    return re.sub(r"\\([, =])", r"\1", name)


def read_value(text: str) -> Any:
    if text.startswith('"'):
        if not re.fullmatch(r'"(?:[^"\\]|\\.)*"', text, re.DOTALL):
            raise ValueError
        return re.sub(r'\\(["\\])', r"\1", text[1:-1])
    if text in ("t", "T", "true", "True", "TRUE", "f", "F", "false", "False", "FALSE"):
        return text[0] in "tT"
    if text.endswith("i"):
        return read_integer(text[:-1], -(2**63), 2**63)
    if text.endswith("u") and not text.startswith("-"):
        return Unsigned(read_integer(text[:-1], 0, 2**64))
    if (
        not re.fullmatch(r"[-+.\w]+", text, re.ASCII)
        or "_" in text
        or (math.isinf(float(text)) and "e" in text.lower())
    ):
        raise ValueError
    return float(text)


def read_integer(text: str, low: int, high: int) -> int:
    if not re.fullmatch(r"-?[0-9]+", text) or not low <= int(text) < high:
        raise ValueError
    return int(text)


# --- random bodies ---------------------------------------------------------------------------------------------------

NAMES = ["a", "b", "c", "time", "_id", "a.b", "ü", r"x\ y", r"x\,y", r"x\=y", r"x\y", 'q"', '"', "a[1]", "%2E", "#"]
VALUES = [
    "1", "-1.5", "+2", ".5", "5.", "1e3", "1E-400", "1e999", "NaN", "nan(1)", "-Inf", "infinity", "0x10", "1_0", "1i",
    "-7i", "+7i", "007i", "0x10i", "1.5i", "i", "9223372036854775807i", "9223372036854775808i", "-9223372036854775808i",
    "3u", "-0u", "18446744073709551615u", "18446744073709551616u", "t", "F", "true", "tRUE", "False", '""', '"a b,c=d"',
    r'"\""', r'"\\"', r'"\n\,"', '"x="', '" y"', '",z"', '"one\ntwo"', '"a\n# b=1 c"', '"\nm f=1 1\n"', '"é"',
]  # fmt: skip
TIMES = [
    "",
    "",
    " 1",
    " -1001",
    "  1767225600123456789",
    " 9223372036854775807",
    " 9223372036854775808",
    " 1.5",
    " 0x1",
]
NOISE = [bytes([byte]) for byte in b' ,="\\\n\r\t#i1\xff\x00']


def random_body(chance: random.Random) -> bytes:
    names, values = chance.sample(NAMES, 4), chance.sample(VALUES, chance.choice([1, 3, 8]))
    lines = []
    for _ in range(chance.randrange(1, 8)):
        tags = "".join(f",{key}={chance.choice(names)}" for key in chance.sample(names, chance.randrange(3)))
        fields = ",".join(f"{chance.choice(names)}={chance.choice(values)}" for _ in range(chance.randrange(1, 4)))
        lines.append(f"{chance.choice(names[:2])}{tags} {fields}{chance.choice(TIMES)}")
    body = bytearray(chance.choice(["\n", "\r\n", " \n\n\t"]).join(lines).encode())
    for _ in range(chance.choice([0, 0, 1, 3, 10])):
        at = chance.randrange(len(body) + 1)
        body[at : at + chance.randrange(2)] = chance.choice([b"", *NOISE])
    return bytes(body)


@pytest.mark.timeout(effort.choose(short=300, long=1200))
def test_random_bodies_give_the_points_and_bad_lines_of_the_reference() -> None:
    good = bad = 0
    for seed in map(effort.seed, range(BODIES)):
        body = random_body(random.Random(seed))
        (points, errors), (expected, malformed) = decode(body), reference(body)
        assert (points, list(errors)) == (expected, malformed[: limits.INGEST_ERRORS_MAX]), (seed, body)
        good, bad = good + len(points), bad + len(errors)
    assert min(good, bad) > BODIES / 2


USUAL_VALUES = [
    ["1.5", "-0", "007", "1e-9", "0.1234567890123456789012"],
    ["-5i", "999999999999999999i"],
    ["9999999999999999999u"],
    ['"a, b=c"', '""', '"é="'],
    ["t", "F", "true", "false"],
]


def usual_body(chance: random.Random) -> bytes:
    """Return lines as agents send them, sometimes with one wrong byte."""
    values, lines = {name: chance.choice(USUAL_VALUES) for name in ("a", "b.c", "time", "é")}, []
    for _ in range(chance.randrange(1, 5)):
        tags = "".join(chance.sample([",h=1", r",os=a\ b", r",p=C:\x", ",z=\x7f\x01"], chance.randrange(3)))
        fields = ",".join(f"{name}={chance.choice(values[name])}" for name in chance.choices(list(values), k=3))
        time = chance.choice(["", " 0", " -1001", " 4999999999", " 5000000000000", " 1767225600123456789"])
        lines.append(f"{chance.choice('mn')}{tags} {fields}{time}")
    body = bytearray(chance.choice(["\n", "\n\n"]).join(lines).encode())
    if chance.random() < 0.5:
        at = chance.randrange(len(body) + 1)
        body[at : at + chance.randrange(2)] = chance.choice([b"", *NOISE])
    return bytes(body)


def test_a_few_lines_give_the_batches_of_many_with_any_cache() -> None:
    def describe(batches: Any, outcome: Any) -> Any:
        for one in batches:
            assert one.flat.keys["tags"] == {
                name for text in expand_rows(one.rows)["tags"].to_pylist() for name in json.loads(text)
            }
        lines = [outcome.quote_row(number) for one in batches for number in one.positions.tolist()]
        rows = [
            [repr(column.to_pylist()) for column in (*expand_rows(one.rows), pa.array(one.rows.fingerprints))]
            for one in batches
        ]
        return [(one.table, one.rows.schema, one.positions.tolist()) for one in batches], rows, lines, outcome.refused

    cache, taken = SeriesCache(30 * limits.KIB).for_user("u"), 0
    for seed in map(effort.seed, range(BODIES)):
        chance = random.Random(seed)
        body, unit_ns = chance.choice([usual_body, usual_body, random_body])(chance), chance.choice([1, 1, 1000, None])
        options = {"schema": "s", "unit_ns": unit_ns, "now_ns": NOW_NS, "is_questdb": chance.random() < 0.3}
        if (few := decode_few_lines(body, cache=cache, **options)) is not None:
            batches = [one.to_batch(range(len(one.rows))) for one in few[0]]
            assert describe(batches, few[1]) == describe(*decode_lines(body, **options)), (seed, body)
            taken += 1
    assert taken > BODIES / 5


# --- examples --------------------------------------------------------------------------------------------------------


def test_escapes_are_those_of_influxdb() -> None:
    body = rb'my\ cpu\,1,k\=1=a\ b,path=C:\\dir\x,q="v" f\ 1="say \"hi\", \\ \n",n=3u 1001'
    tags = {"k=1": "a b", "path": r"C:\\dir\x", "q": '"v"'}
    assert decode(body) == ({1: ("my cpu,1", tags, {"f 1": repr(r'say "hi", \ \n'), "n": "3u"}, 1001)}, {})


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"m", "missing fields"),
        (b",a=b f=1", "missing measurement"),
        (b"m,a f=1", "a tag is not key=value"),
        (b"m,a=1,a=2 f=1", "duplicate tags"),
        (b"m =1", "missing field key"),
        (b"m f=", "missing field value"),
        (b'm f="open', "invalid string value"),
        (b"m f=1.5i", "invalid integer value"),
        (b"m f=1 now", "invalid timestamp"),
        (b'm f="\xff"', "the line is not UTF-8"),
        (b"m f=1,f=true", "field type conflict"),
    ],
)
def test_a_malformed_line_is_named_by_its_number(line: bytes, reason: str) -> None:
    points, errors = decode(b'# comment\n\nm s="two\nlines"\n' + line + b'\nm s="x"')
    assert (list(points), list(errors)) == ([3, 6], [5])
    assert reason in errors[5]


def test_a_timestamp_is_scaled_by_its_precision_or_by_its_size() -> None:
    assert decode(b"m f=1 2\nm f=1 9223372037", 10**9)[0] == {1: ("m", {}, {"f": "1.0"}, 2 * 10**9)}
    guessed, _ = decode(b"\n".join(b"m f=1 %d" % (1767225600 * 1000**power) for power in range(4)), None)
    assert [point[3] for point in guessed.values()] == [1767225600 * 10**9] * 4


def test_the_id_of_a_series_never_changes_and_ignores_the_order_of_tags() -> None:
    (batch,), _ = decode_lines(b"m,a=1,b=2 f=1\nm,b=2,a=1 f=1", schema="s", unit_ns=1, now_ns=0)
    assert expand_rows(batch.rows).column("series_id").to_pylist() == [4339432259708715816] * 2


def test_lines_of_one_point_stay_in_order_when_types_split_them() -> None:
    batches, _ = decode_lines(b"m f=1i 1\nm f=2.5 2\nm f=3i 2\nm f=4i 3", schema="s", unit_ns=1, now_ns=0)
    assert [batch.positions.tolist() for batch in batches] == [[1, 4], [2], [3]]


@pytest.mark.parametrize(
    "limit", ["INGEST_LINES_MAX", "INGEST_SEPARATORS_MAX", "INGEST_COLUMNS_MAX", "INGEST_CELLS_MAX"]
)
def test_a_body_beyond_a_limit_is_refused(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, limit, 10)
    with pytest.raises(BodyTooLarge):
        decode(b"".join(b"m f%d=1\n" % number for number in range(20)))
