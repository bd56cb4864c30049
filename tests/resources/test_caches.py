"""Tests the bounded cache: what it evicts, what it counts, and that threads can share it."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from cratepy.resources import caches
from cratepy.resources.caches import Cache, CacheCounters, CacheName
from tests.named_limits import limits

NAME = CacheName.PASSWORDS


@pytest.fixture
def counters(monkeypatch: pytest.MonkeyPatch) -> CacheCounters:
    """The counters of only those caches that the test creates."""
    monkeypatch.setitem(caches.COUNTERS, NAME, own := CacheCounters())
    return own


def _keys(cache: Cache[str, int]) -> str:
    return "".join(key for key in "abcdef" if cache.peek(key) is not None)


def test_the_oldest_entry_goes_unless_it_was_used(counters: CacheCounters) -> None:
    cache = Cache[str, int](NAME, 3)
    for key in "abcd":
        cache.put(key, 1)
    assert _keys(cache) == "bcd"
    assert (cache.get("a"), cache.get("b")) == (None, 1)
    cache.put("e", 1)
    assert _keys(cache) == "bde"
    assert counters == CacheCounters(hits=1, misses=1, evictions=2, size=3, size_limit=3)


def test_sweeps_drop_only_the_plan_details_that_stay_unused():
    details, other = Cache[str, int](CacheName.PLAN_DETAILS, 9), Cache[str, int](NAME, 9)
    for key in "abc":
        details.put(key, 1, size=2)
        other.put(key, 1)
    for _ in range(limits.CACHE_IDLE_SWEEPS_MAX - 1):
        caches.sweep_plan_details()
    assert _keys(details) == "abc"
    details.get("b")
    for _ in range(limits.CACHE_IDLE_SWEEPS_MAX):
        caches.sweep_plan_details()
        assert (_keys(details), details.size) == ("b", 2)
    caches.sweep_plan_details()
    assert (_keys(details), _keys(other)) == ("", "abc")


def test_a_sweep_drops_the_entries_of_dropped_tables():
    by_table, other = Cache[object, int](NAME, 9, is_by_table=True), Cache[object, int](NAME, 9)
    keys = ["kept", ("kept", "column"), "dropped", ("dropped", "column")]
    for key in keys:
        by_table.put(key, 1)
        other.put(key, 1)
    caches.sweep_dropped_tables({"kept"})
    assert (by_table.list_keys(), by_table.size, other.list_keys()) == (keys[:2], 2, keys)


def test_a_new_entry_is_kept_when_all_others_were_used(monkeypatch: pytest.MonkeyPatch) -> None:
    for chances, expected in (3, "bcd"), (1, "acd"):
        monkeypatch.setattr(limits, "CACHE_SECOND_CHANCES_MAX", chances)
        cache = Cache[str, int](NAME, 3)
        for key in "abc":
            cache.put(key, 1)
            cache.get(key)
        cache.put("d", 1)
        assert _keys(cache) == expected


def test_sizes_add_up_and_a_value_above_the_limit_evicts_nothing(counters: CacheCounters) -> None:
    cache = Cache[str, int](NAME, 100)
    for key, size in ("a", 40), ("b", 40), ("b", 10), ("c", 50):
        cache.put(key, 1, size=size)
    assert cache.put("d", 7, size=101) == 7
    assert (_keys(cache), cache.size, counters.evictions) == ("abc", 100, 0)
    cache.put("e", 1, size=45)
    cache.remove_where("c".__eq__)
    assert (_keys(cache), counters.size, counters.evictions) == ("e", 45, 2)


def test_an_outdated_entry_is_a_miss(counters: CacheCounters) -> None:
    cache = Cache[str, int](NAME, 3)
    cache.put("a", 1, version=[7])
    assert (cache.get("a", [7]), cache.get("a", [8]), cache.get("a")) == (1, None, None)
    assert (cache.get_through("a", str), cache.get_through("a", lambda _: None)) == ("1", None)
    assert (counters.hits, counters.misses) == (2, 3)


def test_a_value_is_built_once_even_if_it_is_none(counters: CacheCounters) -> None:
    cache, built = Cache[str, None](NAME, 3), [(None, 2)]
    assert [cache.get_or_build("a", built.pop) for _ in range(3)] == [None] * 3
    assert (counters.hits, counters.misses, counters.size) == (2, 1, 2)


def test_caches_of_one_name_share_their_counters_but_not_their_entries(counters: CacheCounters) -> None:
    one, other = Cache[str, int](NAME, 3), Cache[str, int](NAME, 4)
    one.put("a", 1)
    other.put("b", 2, size=2)
    assert (one.get("b"), other.get("b")) == (None, 2)
    assert (counters.size, counters.size_limit) == (3, 7)
    del other
    assert counters == CacheCounters(hits=1, misses=1, size=1, size_limit=3)


class _SlowKey(int):
    """A key whose hash is Python code, so that a thread can be interrupted within a lookup."""

    def __hash__(self) -> int:
        return int(self) % 7


def test_threads_share_a_cache(counters: CacheCounters) -> None:
    cache, rounds = Cache[int, int](NAME, 50), 3_000

    def work(seed: int) -> None:
        chance = Random(seed)
        for _ in range(rounds):
            key = _SlowKey(chance.randrange(40))
            assert cache.get_or_build(key, lambda key=key: (-key, 1 + key % 5)) == -key
            if chance.random() < 0.01:
                cache.remove_where(lambda one: one % 3 == 0)

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(4)))
    finally:
        sys.setswitchinterval(interval)
    kept = sum(1 + key % 5 for key in range(40) if cache.peek(_SlowKey(key)) is not None)
    assert cache.size == counters.size == kept <= 50
    assert counters.hits + counters.misses == 4 * rounds


def test_the_manual_explains_every_cache() -> None:
    page = (Path(__file__).parents[2] / "docs/reference/monitoring.md").read_text()
    assert [name for name in CacheName if f"| `{name}` |" not in page] == []
