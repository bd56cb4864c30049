"""Tests what a node does about its memory in the background."""

from types import SimpleNamespace

import pytest
import trio

from cratepy.limits import MIB
from cratepy.resources.memory import LEDGER
from cratepy.server.free_memory import evict_columns_when_full
from cratepy.storage.chunks.column_cache import ColumnCache


@pytest.mark.parametrize(("other_mib", "kept_mib"), [(730, 160), (750, 0), (400, 160)])
def test_a_node_near_its_limit_evicts_cached_columns_without_being_asked(monkeypatch, other_mib, kept_mib):
    cache = ColumnCache(160 * MIB)
    for key in range(4):
        cache.put(key, "column", size=40 * MIB)
    monkeypatch.setattr(LEDGER, "limit_bytes", 1_000 * MIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: other_mib * MIB + cache.cached_bytes)
    trio.run(evict_columns_when_full, SimpleNamespace(repeat=lambda _task, run_round: run_round()))
    assert cache.cached_bytes == kept_mib * MIB


@pytest.mark.parametrize("first_mib", range(100, 200, 10))
def test_a_growing_query_never_takes_a_node_with_cached_columns_over_its_limit(monkeypatch, first_mib):
    cache, use_mib = ColumnCache(80 * MIB), [first_mib]
    for key in range(4):
        cache.put(key, "column", size=20 * MIB)
    monkeypatch.setattr(LEDGER, "limit_bytes", 512 * MIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: use_mib[-1] * MIB + cache.cached_bytes)

    async def grow_between_rounds(_task, run_round):
        while use_mib[-1] < 480:
            assert LEDGER.measure_pressure() < 1
            use_mib.append(use_mib[-1] + 50 * (await run_round()).seconds)

    trio.run(evict_columns_when_full, SimpleNamespace(repeat=grow_between_rounds))
