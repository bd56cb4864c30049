"""Tests that the cache of object texts decodes a text once, keeps versions of a column apart, and stays bounded."""

from __future__ import annotations

import gc
import json
import random
import sys
from typing import Any, Final
from unittest import mock

import msgspec
import pytest

from cratepy.errors import CrateError
from cratepy.execution.writes.rows.inferred_types import InferredTypeTracker
from cratepy.execution.writes.rows.known_objects import KnownObjects
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.execution.writes.rows.object_cache import ObjectCache
from cratepy.execution.writes.rows.objects import fit_objects
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.plan.parameter_columns import ObjectTexts
from cratepy.protocols.http import json_numbers
from cratepy.resources import caches
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    GEO_POINT,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    DataType,
    Field,
    array_of,
    numeric,
    object_of,
    varchar,
)
from tests import effort
from tests.execution.writes.fakes import column, table
from tests.named_limits import limits


def _known(data_type: DataType) -> KnownObjects:
    return KnownObjects(column(2, "o", object_of((Field("a", data_type),))))


def _encode(cache: ObjectCache, known: KnownObjects, *texts: bytes) -> tuple[list[Any] | None, int]:
    """Return the stored texts, and how many texts were converted for them."""
    with mock.patch.object(known, "convert_texts", wraps=known.convert_texts) as convert:
        found = cache.encode(ObjectTexts(list(texts), lambda some: list(map(json_numbers.loads, some))), known)
    return found, sum(len(call.args[0]) for call in convert.call_args_list)


def test_a_text_is_decoded_once_for_each_version_of_a_column() -> None:
    cache, integers, doubles, text = ObjectCache(), _known(BIGINT), _known(DOUBLE), b'{"a": 1}'
    assert _encode(cache, integers, text, b"null", text) == ([b'{"a":1}', None, b'{"a":1}'], 1)
    assert _encode(cache, integers, text) == ([b'{"a":1}'], 0)
    assert _encode(cache, doubles, text) == ([b'{"a":1.0}'], 1)
    for _ in range(2):
        assert _encode(cache, integers, text, b'{"b": 1}') == (None, 1)


def test_the_counters_follow_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_CACHE_BYTES_MAX", 2_000)
    monkeypatch.setitem(caches.COUNTERS, caches.CacheName.OBJECTS, counters := caches.CacheCounters())
    cache, known = ObjectCache(), _known(BIGINT)
    for _ in range(2):
        _encode(cache, known, b'{"a":0}')
    assert (counters.hits, counters.misses, counters.evictions, counters.size_limit) == (1, 1, 0, 2_000)
    assert counters.size > 0
    _encode(cache, known, *(b'{"a":%d}' % number for number in range(20)))
    assert (counters.evictions, counters.size) == (20, 0)


@pytest.mark.parametrize("data_type", [BIGINT, REAL])
@pytest.mark.parametrize("text", [b'{"a": 1}', b'{"a": [], "b": 1}'])
def test_converting_texts_leaves_nothing_behind(data_type: DataType, text: bytes) -> None:
    known, texts = _known(data_type), [text, text]
    known.convert_texts(texts)
    gc.collect(0)
    blocks, references = sys.getallocatedblocks(), sys.getrefcount(texts)
    for _ in range(2_000):
        known.convert_texts(texts)
    gc.collect(0)
    assert sys.getrefcount(texts) == references
    assert sys.getallocatedblocks() - blocks < 1_000


def test_a_null_with_white_space_is_null() -> None:
    cache, known = ObjectCache(), _known(BIGINT)
    for _ in range(2):
        assert _encode(cache, known, b" null", b"{}", b"null\n")[0] == [None, b"{}", None]


def test_objects_that_never_repeat_do_not_evict_those_that_do(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_CACHE_BYTES_MAX", 2_000)
    cache, repeated, unique = ObjectCache(), _known(BIGINT), _known(BIGINT)
    _encode(cache, repeated, b"{}")
    for number in range(100):
        assert _encode(cache, unique, b'{"a":%d}' % number) == ([b'{"a":%d}' % number], 1)
    assert _encode(cache, unique, b'{"a":0}')[1] == 1
    assert _encode(cache, repeated, b"{}")[1] == 0


def test_a_column_that_gains_nothing_skips_the_cache_and_tries_it_again_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_CACHE_BYTES_MAX", 2_000)
    cache, known = ObjectCache(), _known(BIGINT)
    _encode(cache, known, *(b'{"a":%d}' % number for number in range(20)))
    results = [_encode(cache, known, b'{"a": 0}', b"null") for _ in range(200)]
    assert all(found == [b'{"a":0}', None] for found, _ in results)
    assert (results[1][1], results[-1][1]) == (2, 0)


def test_a_fraction_that_its_decoder_keeps_exactly_is_not_rounded() -> None:
    assert _encode(ObjectCache(), _known(DOUBLE), b'{"a":0.1234567890123456789012}')[0] is None


_DOUBLES: Final = "1.5 1.50 12 -0 -0.0 1e3 1E-7 0.1234567890123456789012 9007199254740991 9007199254740993 1e300 1e999"
_TEXTS: Final = r'"a" "" "ä😀" "\u00e4" "\n" "\"" "\\" "\u0022\u0022" "\\u0022" "abcd" "\ud800" "\ud83d\ude00" "\/"'
#: For each type, JSON texts that fit it or nearly do.
_SCALARS: Final = {
    DOUBLE: _DOUBLES.split(),
    REAL: ["0.1", "1", "16777217", "1e-60", "3.4028235e38", "1e39"],
    GEO_POINT: ["[1.5,2.5]", "[180,-90]", "[0,90.5]", "[1,2,3]", "[true,1]", "[null,1]", '"POINT (1 2)"'],
    DATE: ['"2026-03-01"', "86400001", '"2026-03-01T10:00:00Z"'],
    numeric(4, 1): ["1.25", '"1.25"', "7", "1000.5"],
    TIMESTAMP: ['"2026-03-01T10:00:00.1239+02:00"', '"1970-01-01T00:00:00"', '"2026-02-30T00:00:00"'],
    BIGINT: ["0", "-0", "-7", "1.0", "1e2", "9223372036854775807", "9223372036854775808"],
    SMALLINT: ["1", "32767", "32768"],
    TIMESTAMPTZ: ["1772323200000", "0", '"2026-03-01"', '"2026-03-01T10:00:00+02:00"'],
    BOOLEAN: ["true", "false"],
    TEXT: _TEXTS.split(),
    varchar(3): _TEXTS.split(),
}
_KEYS: Final = ["a", "b", "größe", 'q"', "x\\y", "__class__", "a b"]


def _random_type(chance: random.Random, depth: int) -> DataType:
    if depth == 0 or (depth < 3 and chance.random() < 0.2):
        fields = tuple(Field(key, _random_type(chance, depth + 1)) for key in chance.sample(_KEYS, 3))
        return object_of(fields, chance.choice(["dynamic", "strict", "ignored"]))
    return array_of(_random_type(chance, depth + 1)) if chance.random() < 0.2 else chance.choice(list(_SCALARS))


def _random_text(chance: random.Random, data_type: DataType) -> str:
    """Return a JSON text that usually fits the type, but may have a wrong value, or an unknown or repeated key."""
    if chance.random() < 0.05:
        return chance.choice(["null", chance.choice(chance.choice(list(_SCALARS.values())))])
    if data_type.element is not None:
        return f"[{' ,'.join(_random_text(chance, data_type.element) for _ in range(chance.randrange(3)))}]"
    if not data_type.fields:
        return chance.choice(_SCALARS[data_type])
    fields = chance.sample(data_type.fields, chance.randrange(4))
    if chance.random() < 0.15:
        fields.append(chance.choice([Field("new", BIGINT), *data_type.fields]))
    names = [json.dumps(field.name, ensure_ascii=chance.random() < 0.5) for field in fields]
    return "{" + ",\n".join(f"{n}: {_random_text(chance, f.type)}" for n, f in zip(names, fields, strict=True)) + "}"


def test_a_converted_text_is_the_one_that_the_general_path_stores() -> None:
    chance, converted = random.Random(effort.seed(5)), 0
    for _ in range(100):
        data_type = _random_type(chance, 0)
        layout = make_layout(table((column(2, "o", data_type),), key=()))
        known, tracker = layout.known_objects["o"], InferredTypeTracker("o", RowBlock(layout, 2, {}))
        for _ in range(40):
            texts = [_random_text(chance, data_type).encode() for _ in range(2)]
            if (found := known.convert_texts(texts)) is not None:
                converted += 1
                errors: dict[int, CrateError] = {}
                values = list(map(msgspec.json.decode, texts))
                fitted, grown = fit_objects(values, name="o", data_type=data_type, errors=errors, tracker=tracker)
                assert (found, grown, errors) == (list(map(msgspec.json.encode, fitted)), data_type, {}), texts
    assert converted > 300


def test_escaped_quotes_do_not_hide_an_unknown_key() -> None:
    assert _known(TEXT).convert_texts([rb'{"a": "\u0022\u0022", "new": 1}']) is None
