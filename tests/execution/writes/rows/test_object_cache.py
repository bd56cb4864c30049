"""Tests that the cache of object texts decodes a text once, keeps versions of a column apart, and stays bounded."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest

from cratepy import limits
from cratepy.execution.writes.rows.known_objects import KnownObjects
from cratepy.execution.writes.rows.object_cache import ObjectCache
from cratepy.model.plan.parameter_columns import ObjectTexts
from cratepy.types.data_types import BIGINT, DOUBLE, DataType, Field, object_of
from tests.execution.writes.fakes import column


def _known(data_type: DataType) -> KnownObjects:
    return KnownObjects(column(2, "o", object_of((Field("a", data_type),))))


def _encode(cache: ObjectCache, known: KnownObjects, *texts: bytes) -> tuple[list[Any] | None, int]:
    """Return the stored texts, and how many texts were decoded for them."""
    decoded: list[bytes] = []

    def decode(some: Sequence[bytes]) -> list[Any]:
        decoded.extend(some)
        return list(map(json.loads, some))

    return cache.encode(ObjectTexts(list(texts), decode), known), len(decoded)


def test_a_text_is_decoded_once_for_each_version_of_a_column() -> None:
    cache, integers, doubles, text = ObjectCache(), _known(BIGINT), _known(DOUBLE), b'{"a": 1}'
    assert _encode(cache, integers, text, b"null", text) == ([b'{"a":1}', None, b'{"a":1}'], 1)
    assert _encode(cache, integers, text) == ([b'{"a":1}'], 0)
    assert _encode(cache, doubles, text) == ([b'{"a":1.0}'], 1)
    for _ in range(2):
        assert _encode(cache, integers, text, b'{"b": 1}') == (None, 1)


def test_objects_that_never_repeat_do_not_evict_those_that_do(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OBJECT_CACHE_BYTES_MAX", 2_000)
    cache, repeated, unique = ObjectCache(), _known(BIGINT), _known(BIGINT)
    _encode(cache, repeated, b"{}")
    for number in range(100):
        assert _encode(cache, unique, b'{"a":%d}' % number) == ([b'{"a":%d}' % number], 1)
    assert _encode(cache, unique, b'{"a":0}')[1] == 1
    assert _encode(cache, repeated, b"{}")[1] == 0
