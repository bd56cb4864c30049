"""Tests that the cache of series changes no result, stays within its size, and keeps what pays when it is too small."""

from __future__ import annotations

import random
import tracemalloc
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import xxhash

from cratepy.protocols.decoding.series import KeyByKey, SeriesIdentity, series_id
from cratepy.telemetry.decoders import series_cache
from cratepy.telemetry.decoders.series_cache import KnownSeries, SeriesCache
from tests import effort
from tests.named_limits import limits


class Decoder:
    """Makes a series of each key that does not begin with a question mark, and notes the keys that it has decoded."""

    def __init__(self, metric: str = "m") -> None:
        self.decoded: list[bytes] = []
        self.reader = KeyByKey(self._decode)
        self._metric = metric

    def _decode(self, key: bytes) -> SeriesIdentity | None:
        self.decoded.append(key)
        return self.expect(key)

    def expect(self, key: bytes) -> SeriesIdentity | None:
        if key.startswith(b"?"):
            return None
        metric = f"{self._metric}{len(key) % 3}" if len(key) % 3 else None
        return SeriesIdentity(
            series_id(key), 2**63 + len(key), metric, frozenset({key[-1:].hex()}), b'{"a":"%b"}' % key
        )

    def count_misses(self, known: KnownSeries, numbers: range) -> int:
        """Look up series in requests of 100 without reading their labels, and return how many were decoded."""
        self.decoded.clear()
        for first in numbers[::100]:
            keys = [b"%0300d" % number for number in range(first, first + 100)]
            assert known.identify(keys, self.reader).series.ids.tolist() == list(map(series_id, keys))
            assert known.cache.size <= known.cache.size_limit
        return len(self.decoded)


def identify_in_arrays(known: KnownSeries, keys: Sequence[bytes], reader: KeyByKey) -> list[SeriesIdentity | None]:
    is_identified, series = known.identify(keys, reader)
    labels = [text.encode() for text in series.read_labels(np.arange(len(series))[::-1]).to_pylist()][::-1]
    sizes = [len(text) + len(metric or "") for text, metric in zip(labels, series.metrics, strict=True)]
    assert series.text_bytes.tolist() == sizes
    columns = series.ids.tolist(), series.fingerprints.view(np.uint64).tolist(), series.metrics, series.label_names
    identities = map(SeriesIdentity, *columns, labels)
    return [next(identities) if has_series else None for has_series in is_identified]


@pytest.mark.parametrize("size_limit", [0, 200, 20 * limits.KIB, limits.MIB])
def test_results_do_not_depend_on_what_is_cached(size_limit: int) -> None:
    chance, known = random.Random(effort.seed(size_limit)), SeriesCache(size_limit).for_user("u")
    pool = [chance.choice([b"", b"", b"?"]) + b"%0*d" % (chance.randrange(400), number) for number in range(300)]
    decoders = [Decoder("m"), Decoder("other")]
    for _ in range(effort.choose(short=60, long=5_000)):
        keys, decoder = chance.choices(pool, k=chance.choice([0, 1, 5, 60])), chance.choice(decoders)
        identify = chance.choice([identify_in_arrays, KnownSeries.identify_each])
        assert identify(known, keys, decoder.reader) == list(map(decoder.expect, keys))
        assert known.cache.size <= size_limit


@pytest.mark.parametrize("identify", [identify_in_arrays, KnownSeries.identify_each])
def test_a_valid_key_is_decoded_once(identify) -> None:
    known, decoder = SeriesCache(limits.MIB).for_user("u"), Decoder()
    for _ in range(2):
        identify(known, [b"a", b"?", b"a"], decoder.reader)
    assert decoder.decoded == [b"a", b"?", b"?"]


@pytest.mark.parametrize("identify", [identify_in_arrays, KnownSeries.identify_each])
@pytest.mark.parametrize("kept", [slice(8), slice(8, 16)])
def test_keys_whose_digests_are_half_equal_keep_their_own_series(identify, kept, monkeypatch) -> None:
    def digest(key: bytes) -> bytes:
        forged = bytearray(16)
        forged[kept] = xxhash.xxh3_64_digest(key)
        return bytes(forged)

    monkeypatch.setattr(series_cache, "xxh3_128_digest", digest)
    known, decoder = SeriesCache(20 * limits.KIB).for_user("u"), Decoder()
    keys = [b"%d" % number for number in range(60)]
    for _ in range(3):
        assert identify(known, keys, decoder.reader) == list(map(decoder.expect, keys))


@pytest.mark.parametrize("identify", [identify_in_arrays, KnownSeries.identify_each])
def test_a_forged_digest_does_not_reach_the_series_of_another_user(identify, monkeypatch) -> None:
    monkeypatch.setattr(series_cache, "xxh3_128_digest", lambda key: bytes(16))
    cache, decoder = SeriesCache(limits.MIB), Decoder()
    users = [f"user {number}" for number in range(5)]
    for user in users * 2:
        assert identify(cache.for_user(user), [user.encode()], decoder.reader) == [decoder.expect(user.encode())]
    assert len(decoder.decoded) == len(users)


def test_series_whose_labels_do_not_fit_are_still_found() -> None:
    known, decoder = SeriesCache(200 * limits.KIB).for_user("u"), Decoder()
    assert [decoder.count_misses(known, range(1000)) for _ in range(3)] == [1000, 0, 0]
    identify_in_arrays(known, [b"%0300d" % number for number in range(1000)], decoder.reader)
    assert len(decoder.decoded) == 700


def test_a_small_cache_hits_the_share_that_fits_and_makes_room_for_new_series() -> None:
    known, decoder = SeriesCache(56 * limits.KIB).for_user("u"), Decoder()
    misses = [decoder.count_misses(known, range(600)) for _ in range(3)]
    assert 300 < known.cache.table.count < 400
    assert misses == [600, 600 - known.cache.table.count, 600 - known.cache.table.count]
    assert [decoder.count_misses(known, range(1000, 1200)) for _ in range(7)][-1] == 0


def test_a_million_series_fit_into_the_cache_of_a_node_with_two_gibibytes() -> None:
    """The cache and the series are both a hundredth of that."""
    size_limit, decoder = 2 * 1024 * limits.MIB // limits.INGEST_SERIES_MEMORY_FRACTION // 100, Decoder()
    decoder.count_misses(SeriesCache(size_limit).for_user("u"), range(100))  # This imports what Arrow needs.
    tracemalloc.start()
    try:
        known = SeriesCache(size_limit).for_user("u")
        assert [decoder.count_misses(known, range(10_000)) for _ in range(2)] == [10_000, 0]
        assert tracemalloc.get_traced_memory()[0] < 1.1 * size_limit
    finally:
        tracemalloc.stop()


def test_the_cache_answers_while_another_thread_stores_entries() -> None:
    cache, decoder = SeriesCache(limits.MIB), Decoder()
    with ThreadPoolExecutor(1) as pool, cache._lock:
        found = pool.submit(identify_in_arrays, cache.for_user("u"), [b"ab"], decoder.reader)
        assert found.result(timeout=60) == [decoder.expect(b"ab")]
