"""Tests what a node does about its memory in the background."""

from types import SimpleNamespace

import pytest
import trio

from cratepy.limits import MIB
from cratepy.resources.memory import LEDGER
from cratepy.server.free_memory import release_memory_periodically
from cratepy.storage.chunks.column_cache import ColumnCache


@pytest.mark.parametrize(("other_mib", "kept_mib"), [(730, 160), (750, 0), (400, 160)])
def test_a_node_near_its_limit_evicts_cached_columns_without_being_asked(monkeypatch, other_mib, kept_mib):
    cache = ColumnCache(160 * MIB)
    for key in range(4):
        cache.put(key, "column", size=40 * MIB)
    monkeypatch.setattr(LEDGER, "limit_bytes", 1_000 * MIB)
    monkeypatch.setattr(LEDGER, "measure_use", lambda: other_mib * MIB + cache.cached_bytes)
    tasks = SimpleNamespace(run_every=lambda _task, _interval_s, work: work())
    trio.run(release_memory_periodically, tasks, SimpleNamespace(release_unused=lambda: None))
    assert cache.cached_bytes == kept_mib * MIB
