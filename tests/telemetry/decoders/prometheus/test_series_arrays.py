"""Tests the decoding of remote writes in arrays.

Seeded requests, some of them damaged, must give the same result as when the protobuf library parses every series,
whether the cache is empty, warm or too small. Valid ones are also compared with the samples that they were made from.
"""

from __future__ import annotations

import json
import random
import struct
import tracemalloc
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
import xxhash

from cratepy.errors import BodyTooLarge, CrateError
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.decoded_rows import DecodedSeries, divide_columns, expand_rows
from cratepy.protocols.http.requests import BodyRefused
from cratepy.resources.memory import Account
from cratepy.telemetry.decoders.prometheus import remote_write, series_arrays
from cratepy.telemetry.decoders.prometheus.remote_write import decode_write_request
from cratepy.telemetry.decoders.series_cache import SeriesCache
from harness.prometheus import STALE, encode_fields, encode_references, encode_series, encode_varint, encode_version_2
from tests import effort
from tests.named_limits import limits

REQUESTS = effort.choose(short=12, long=2_000)
VALUES = [0.0, -0.0, 1.5, 1e300, STALE, float("nan"), float("inf")]
TIMES = [0, 1, 127, 128, 1_772_323_200_000, 1_772_323_215_000, 253_402_300_799_999]
#: Labels that end like a sample without a value, and like the beginning of one with a value.
LIKE_TAILS = ["\x12\x07\x10é€a", "\x12\x10\x09abcdef"]
TEXTS = [
    *LIKE_TAILS,
    "a",
    "b",
    'é"\\\n\0',
    "\x7f\u2028€",
    "x" * 130,
    "y" * 300,
    *(f"host-{number}" for number in range(150)),
]
KEYS = [None, {"samples": ("metric", "time")}, {"samples": ()}, {"samples": ("labels", "value", "start_time")}]


@pytest.fixture(autouse=True)
def _decode_small_bodies_in_arrays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "INGEST_SERIES_ARRAYS_BYTES_MIN", 0)


class Sender:
    """Builds one random request. With ``faults``, that share of its choices is unusual or wrong."""

    def __init__(self, chance: random.Random, *, version: int, faults: float) -> None:
        self.chance, self.version, self.faults = chance, version, faults
        self.symbols: dict[str | bytes, int] = {"": 0, **{f"unused {n}": n for n in range(1, chance.choice([1, 120]))}}
        #: The metric, labels, time, start and value of each sample.
        self.samples: list[tuple[Any, ...]] = []

    def build(self) -> bytes:
        series = [self.build_series() for _ in range(self.chance.choice([1, 5, 100]))]
        if self.version == 2:
            parts = [encode_version_2(self.symbols), encode_version_2([], *series)]
            self.chance.shuffle(parts)
        else:
            parts = [encode_fields((1, one)) for one in series]
            parts.append(encode_fields((3, encode_fields((1, 1), (2, "m")))) * self.chance.randrange(2))
        body = bytearray(b"".join(parts) + self.choose([b""], [encode_fields((9, 1)), encode_fields((1, 1)), b"\2\0"]))
        for _ in range(self.chance.choice([0, 0, 1, 5]) if self.faults else 0):
            body[self.chance.randrange(len(body))] = self.chance.randrange(256)
        return bytes(body)

    def choose(self, usual: list[Any], unusual: list[Any]) -> Any:
        return self.chance.choice(unusual if self.chance.random() < self.faults else usual)

    def refer(self, text: str | bytes) -> int:
        return self.choose([self.symbols.setdefault(text, len(self.symbols))], [0, 1, 10**5, 2**21 + 1, 2**32 + 1])

    def shuffle(self, fields: list[tuple[int, Any]]) -> list[tuple[int, Any]]:
        """Leave out most zeros, and sometimes change the order."""
        fields = [one for one in fields if repr(one[1]) not in ("0", "0.0") or self.chance.random() < 0.2]
        return fields if self.chance.random() < 0.7 else self.chance.sample(fields, len(fields))

    def build_series(self) -> bytes:
        chance = self.chance
        names = chance.sample(["__name__", "__name__", "job", "instance", "é", "A", '"\n'], chance.randint(1, 4))
        pairs = [
            (
                self.choose([name], ["", "job", "n" * 130, "n" * 17_000]),
                self.choose(TEXTS, ["", b"\xff", "z" * 9000, "z" * 17_000]),
            )
            for name in dict.fromkeys(names)
        ]
        pairs.sort(key=lambda pair: pair[0], reverse=chance.random() < 0.1)
        pairs += [("empty", "")] * (chance.random() < 0.1)
        created, more = (
            0,
            self.choose([b""], [encode_fields((number, kind)) for number in (3, 4, 5, 6, 16) for kind in (b"", 1)]),
        )
        if self.version == 1:
            labels = encode_fields(*((1, encode_fields(*self.shuffle([(1, a), (2, b)]))) for a, b in pairs))
        else:
            labels, created = (
                encode_references(*(self.refer(text) for pair in pairs for text in pair)),
                chance.choice([0, 5]),
            )
            given = [
                (1, self.choose([0, 1, 3, 5], [-1, 99])),
                (3, self.refer(chance.choice("hi"))),
                (4, self.refer("")),
            ]
            more += encode_fields(
                *self.shuffle([(5, encode_fields(*self.shuffle(given))), (6, created)][chance.randrange(2) :])
            )
        points, kept = b"", {name: text for name, text in pairs if text}
        metric = kept.pop("__name__", None)
        for _ in range(self.choose([1, 1, 1, 2, 7], [0])):
            time_ms, start_ms = self.choose(TIMES, [-1, 2**48, 2**62]), self.choose([0, 0, 3], [-1, 2**50])
            value = self.choose(VALUES, [1, b""])
            fields = self.shuffle([(1, value), (2, time_ms), (3, start_ms)]) + self.choose([[]], [[(2, 9)], [(7, 1)]])
            points += encode_fields((2, encode_fields(*fields)))
            self.samples.append((metric, kept, time_ms, start_ms or created, value))
        parts = [labels, points, more, self.choose([b""], [labels, encode_fields((1, 1))])]
        return b"".join(parts if chance.random() < 0.7 else chance.sample(parts, len(parts)))


def list_rows(batch: pa.RecordBatch) -> list[dict[str, Any]]:
    """Return rows in which times and the bits of floats are integers."""
    batch.validate(full=True)
    columns = [one.view(pa.int64()) if one.type in (pa.float64(), pa.timestamp("us", "UTC")) else one for one in batch]
    return list(pa.record_batch(columns, names=batch.schema.names).to_pylist())


def decode(body: bytes, **options: Any) -> tuple[Any, int]:
    """Return all that a caller can learn from decoding a body, and the memory that was counted."""
    allowance = Allowance()
    try:
        batches, outcome = decode_write_request(body, schema="s", allowance=allowance, **options)
    except (CrateError, BodyRefused) as error:
        return repr(error), allowance.used_bytes
    tables = {one.table.name: (one.positions.tolist(), list_rows(expand_rows(one.rows))) for one in batches}
    for one in batches:
        if isinstance(one.rows, DecodedSeries):
            # The fingerprints have to be those of the labels, however the series were found.
            divided = divide_columns(one.rows.to_batch(), one.rows.series_columns)
            assert one.rows.fingerprints.tolist() == divided.fingerprints.tolist()
            assert one.rows.series_ids.tolist() == divided.series_ids.tolist()
            assert one.rows.schema == divided.schema
        if one.flat is not None:
            rows = tables[one.table.name][1]
            names = {name for row in rows for name in json.loads(row["labels"])}
            assert one.flat.keys["labels"] >= names if outcome.refused else one.flat.keys["labels"] == names
            assert one.flat.text_bytes >= sum(len((row["labels"] + (row.get("metric") or "")).encode()) for row in rows)
    errors = [(position, error.message) for position, error in outcome.errors]
    return (tables, outcome.refused, errors, outcome.warnings), allowance.used_bytes


@pytest.mark.parametrize("version", [1, 2])
def test_arrays_and_the_cache_change_no_result(version: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(effort.seed(version))
    large, small = SeriesCache(limits.MIB), SeriesCache(40 * limits.KIB)
    for _ in range(REQUESTS):
        body = Sender(chance, version=version, faults=chance.choice([0, 0.005, 0.05])).build()
        options = {"version": version, "keys": chance.choice(KEYS)}
        monkeypatch.setattr(limits, "INGEST_SERIES_CHUNK_BYTES", chance.choice([2000, limits.MIB, limits.MIB]))
        cold = decode(body, **options)
        assert [decode(body, cache=cache.for_user("u"), **options) for cache in (large, large, small, small)] == [
            cold
        ] * 4
        with monkeypatch.context() as patch:
            patch.setattr(limits, "INGEST_SERIES_ARRAYS_BYTES_MIN", len(body) + 1)
            assert decode(body, **options)[0] == cold[0]
    assert 0 < small.size <= small.size_limit


@pytest.mark.parametrize("version", [1, 2])
def test_valid_samples_are_kept_exactly_without_the_library(version: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(remote_write._Decoder, "_add_series")
    chance = random.Random(effort.seed(3))
    for _ in range(REQUESTS):
        sender, expected = Sender(chance, version=version, faults=0), []
        rows = decode(sender.build(), version=version, keys={"samples": ()})[0][0]["samples"][1]
        for metric, labels, time_ms, start_ms, value in sender.samples:
            name, text = (
                json.dumps(one, ensure_ascii=False, separators=",:", sort_keys=True) for one in (metric, labels)
            )
            series_id = int.from_bytes(xxhash.xxh3_64_digest((name + text).encode()), "big", signed=True)
            bits = struct.unpack("q", struct.pack("d", value))[0]
            expected.append((metric, text, series_id, time_ms * 1000, start_ms * 1000 or None, bits, value is STALE))
        names = "metric", "labels", "series_id", "time", "start_time", "value", "is_stale"
        assert [tuple(map(row.get, names)) for row in rows] == expected


def _write_scrape(chance: random.Random, count: int) -> list[bytes]:
    """Return series as Prometheus sends them: each has one sample of the present time, and a 0 is left out."""
    series = []
    for number in range(count):
        value, time_ms = chance.choice(VALUES), chance.randrange(2**35, 2**42)
        sample = encode_fields((2, time_ms)) if repr(value) == "0.0" else encode_fields((1, value), (2, time_ms))
        series.append(encode_series({"__name__": "m", "n": f"{number}"}, more=encode_fields((2, sample))))
    return series


def test_known_series_are_read_from_their_ends_and_an_unusual_one_does_not_change_that(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    chance, cache = random.Random(effort.seed(4)), SeriesCache(limits.MIB).for_user("u")
    decode(b"".join(_write_scrape(chance, 200)), cache=cache)
    series = _write_scrape(chance, 200)
    series.insert(50, encode_series({"__name__": "m", "n": "1"}, [(1, 1.0), (2, 2.0)]))
    series.insert(99, encode_series({"__name__": "m", "n": "2"}, more=encode_fields((3, encode_fields((3, 1))))))
    expected, parsed = decode(b"".join(series)), []
    parse = series_arrays.SeriesReader._parse_series

    def record(reader: Any, parts: np.ndarray, *arguments: Any) -> Any:
        parsed.extend(parts.tolist())
        return parse(reader, parts, *arguments)

    monkeypatch.setattr(series_arrays.SeriesReader, "_parse_series", record)
    assert decode(b"".join(series), cache=cache) == expected
    assert parsed == [50, 99]


def test_damage_to_known_series_is_judged_as_by_the_library(monkeypatch: pytest.MonkeyPatch) -> None:
    chance, cache = random.Random(effort.seed(5)), SeriesCache(limits.MIB).for_user("u")
    decode(b"".join(_write_scrape(chance, 8)), cache=cache)
    for _ in range(20 * REQUESTS):
        parts = []
        for series in _write_scrape(chance, 8):
            # The length of the series stays right, so that the damage does not end the request.
            content = bytearray(series[2:])
            at = len(content) - 1 - chance.randrange(21)
            byte = chance.choice([0, 7, 9, 0x0A, 0x10, 0x12, 0x18, 0x80, content[at] ^ 1 << chance.randrange(8)])
            content[at : at + chance.choice([0, 1, 1, 1, 2])] = [byte] * chance.choice([0, 1, 1, 1])
            parts.append(encode_fields((1, bytes(content))))
        with monkeypatch.context() as patch:
            patch.setattr(limits, "INGEST_SERIES_ARRAYS_BYTES_MIN", limits.MIB)
            expected = decode(b"".join(parts))[0]
        assert decode(b"".join(parts), cache=cache)[0] == expected


def test_only_a_repeated_sample_with_another_value_is_refused() -> None:
    values = [0.0, -0.0, 1.0], [float("nan"), -float("nan"), STALE], [2.0, 2.0, 3.0]
    body = b"".join(encode_series({"a": "b"}, [(time, value)]) for time, own in enumerate(values) for value in own)
    (tables, _, errors, _), _ = decode(body)
    assert (tables["samples"][0], [position for position, _ in errors]) == ([1, 2, 4, 5, 7, 8], [3, 6, 9])


def test_series_that_share_a_long_label_take_little_more_memory_than_their_labels() -> None:
    series = (encode_references(1, 2, 3, 4 + number) + encode_fields((2, b"\x10\1")) for number in range(500))
    body = encode_version_2(["", "query", "x" * 4000, "number", *map(str, range(500))], *series)
    (batch,), _ = decode_write_request(body, schema="s", version=2, allowance=Allowance(Account(12 * limits.MIB)))
    labels = expand_rows(batch.rows)["labels"]
    found = map(json.loads, labels.dictionary.storage.take(labels.indices).to_pylist())
    assert list(found) == [{"number": str(number), "query": "x" * 4000} for number in range(500)]


SMALL_BODIES = {
    "series": (1, lambda: encode_fields((1, b"")) * 400_000),
    "samples": (1, lambda: encode_series({"a": "b"}, more=encode_fields((2, b"")) * 1000) * 200),
    "escapes": (1, lambda: b"".join(encode_series({"a": f"{n}" + "\1" * 8000}, [(1, 1)]) for n in range(150))),
    "symbols": (2, lambda: encode_version_2(["a", "\1" * 8000], *[encode_references(0, 1) + b"\x12\0"] * 4000)),
    "references": (2, lambda: encode_version_2([""], *[b"\n" + encode_varint(4000) + bytes(4000) + b"\x12\0"] * 900)),
}


@pytest.mark.parametrize("shape", SMALL_BODIES)
@pytest.mark.sampled(1)
def test_a_small_body_is_refused_before_it_takes_more_than_the_pool(shape: str) -> None:
    (version, build), pool_bytes = SMALL_BODIES[shape], 20 * limits.MIB
    body = build()
    tracemalloc.start()
    try:
        with pytest.raises(BodyTooLarge, match=r"memory\.limit"):
            decode_write_request(body, schema="s", version=version, allowance=Allowance(Account(pool_bytes)))
        assert tracemalloc.get_traced_memory()[1] < 1.2 * pool_bytes
    finally:
        tracemalloc.stop()
