"""Tests that holders stay within their account and can give up waiting, and that all of them see one pressure."""

from __future__ import annotations

import threading
from weakref import WeakSet, finalize

import pytest

from cratepy.errors import CircuitBreaking
from cratepy.resources import caches, machine
from cratepy.resources.memory import LEDGER, Account, Promise, make_room
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.text.building import hold_build_memory
from tests.named_limits import limits
from tests.resources.ledgers import limit_memory


class Stopped(Exception):
    pass


def stop() -> None:
    raise Stopped


def go_on() -> None:
    pass


def test_a_reservation_that_does_not_fit_waits_for_another_to_end() -> None:
    budget = Account(100)
    began = threading.Event()

    def third() -> None:
        with budget.hold(30, go_on):
            began.set()

    thread = threading.Thread(target=third)
    with budget.hold(40, go_on):
        with budget.hold(40, go_on):
            thread.start()
            with pytest.raises(Stopped), budget.hold(21, stop):
                pass
            assert not began.is_set()
        assert began.wait(10)
    thread.join()
    assert budget.reserved_bytes == 0


def test_a_reservation_is_capped_at_half_the_budget() -> None:
    budget = Account(100)
    with budget.hold(1_000, go_on), budget.hold(1_000, go_on):
        assert budget.reserved_bytes == 100
    assert budget.reserved_bytes == 0


def test_a_failed_task_releases_its_reservation() -> None:
    budget = Account(100)
    with pytest.raises(Stopped), budget.hold(60, go_on):
        stop()
    assert budget.reserved_bytes == 0


def test_builds_of_text_indexes_follow_the_limit_and_small_ones_never_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_memory(monkeypatch, 256 * limits.MIB)
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 0)
    with (
        hold_build_memory(limits.TEXT_BUILD_SMALL_BYTES + 1, stop),
        hold_build_memory(limits.TEXT_BUILD_SMALL_BYTES + 1, stop),
    ):
        with hold_build_memory(limits.TEXT_BUILD_SMALL_BYTES, stop):
            pass
        with pytest.raises(Stopped), hold_build_memory(limits.TEXT_BUILD_SMALL_BYTES + 1, stop):
            pass


def test_large_holders_take_turns_while_a_promise_fills_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_memory(monkeypatch, 100 * limits.MIB)
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 50 * limits.MIB)
    account = Account(100)
    with Promise("a copy", 20 * limits.MIB):
        assert LEDGER.measure_pressure() == 0.7
        assert [account.try_reserve(size) for size in (30, 30, 5)] == [True, False, True]
    assert account.try_reserve(30)


def test_a_build_waits_for_a_full_node_and_counts_toward_its_pressure(monkeypatch):
    limit_memory(monkeypatch, 800 * limits.MIB)
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 700 * limits.MIB)
    monkeypatch.setattr("cratepy.resources.memory._CHECK_INTERVAL_S", 0)
    checks = []
    with hold_build_memory(20 * limits.MIB, lambda: checks.append(True)):
        assert len(checks) == limits.FULL_NODE_CHECKS_MAX
        assert LEDGER.measure_use() == 740 * limits.MIB
    assert LEDGER.measure_use() == 700 * limits.MIB


def test_a_full_node_evicts_cached_columns_before_it_refuses_a_value(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_memory(monkeypatch, 1_000)
    monkeypatch.setattr(caches, "_OF_COLUMNS", WeakSet())  # Other tests may have left caches.
    cache = ColumnCache(200)
    for key in range(20):
        cache.put(key, "column", size=10)
        cache.unpacked.put(key, "chunk", size=10)
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 480 + cache.cached_bytes + cache.unpacked.cached_bytes)
    for needed, kept in [(20, 200), (300, 50)]:
        LEDGER.check_room("a value", needed)
        assert (cache.cached_bytes, cache.unpacked.cached_bytes) == (kept, kept)
    # A value that would not fit beside empty caches either costs no cached column.
    for needed in (421, 901):
        with pytest.raises(CircuitBreaking, match="the node uses 580 bytes"):
            LEDGER.check_room("a value", needed)
    assert cache.cached_bytes == 50


def test_making_room_also_drops_the_columns_that_keep_evicted_chunks_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_memory(monkeypatch, 1_000)
    monkeypatch.setattr(caches, "_OF_COLUMNS", WeakSet())
    monkeypatch.setattr(machine, "private_memory_bytes", lambda: 800)
    cache = ColumnCache(200)
    for key in range(4):
        cache.put(key, "column", size=10)
    chunk = set()
    finalize(chunk, cache.released.append, 3)
    cache.unpacked.put("chunk", chunk, size=10)
    del chunk
    make_room()
    assert [key for key in range(4) if cache.peek(key)] == [2]
