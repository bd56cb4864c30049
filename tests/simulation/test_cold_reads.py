"""Tests that statements by key leave the unpacking and indexing of cold blocks to worker threads, on every copy."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.storage.chunks import unpacked_chunks
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.segment import key_search, segment_writing
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_until
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.simulation.nodes.world import World
from tests.storage.shards import ALWAYS_PACK


@pytest.fixture
def on_loop(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Make every read cold, and return a list that tells whether each chunk or index was made on the event loop."""
    places: list[bool] = []

    def watch(work: Callable[..., Any]) -> Callable[..., Any]:
        def watched(*arguments: Any) -> Any:
            places.append(trio.lowlevel.in_trio_run())
            return work(*arguments)

        return watched

    monkeypatch.setattr(limits, "INLINE_LOOKUP_WORK_NS", 0)
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 32)
    monkeypatch.setattr(segment_writing, "BALANCED", ALWAYS_PACK)
    for name in ("unpacked", "indexes"):
        monkeypatch.setattr(ColumnCache, name, ColumnCache(0))
    monkeypatch.setattr(unpacked_chunks, "unpack_chunk", watch(unpacked_chunks.unpack_chunk))
    monkeypatch.setattr(key_search, "hash_keys", watch(key_search.hash_keys))
    return places


@pytest.mark.parametrize("sort_key", ["host, time", "metric, host, time"])
def test_reads_and_writes_by_key_unpack_nothing_on_the_event_loop(sort_key: str, on_loop: list[bool]) -> None:
    rows = {(host, time): host * time % 7 for time in range(24) for host in range(8)}

    async def script(world: World) -> None:
        master = find_master(world)
        await master.sql(
            "CREATE TABLE t (host INT, time BIGINT, metric INT, v INT, PRIMARY KEY (host, time)) "
            f"CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = 1, sort_key = '{sort_key}')"
        )
        await wait_all_started(world)
        await master.sql("INSERT INTO t VALUES " + ", ".join(f"({h}, {t}, {h % 3}, {v})" for (h, t), v in rows.items()))
        await master.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        on_loop.clear()
        for host, node in enumerate(world.living):
            where = f"WHERE host = {host} AND time"
            assert await fetch(node, f"SELECT v FROM t {where} = 5") == [(rows[host, 5],)]
            assert await node.sql(f"UPDATE t SET v = 100 {where} = 6") == 1
            assert await node.sql(f"DELETE FROM t {where} = 7") == 1
            assert await node.sql(f"DELETE FROM t {where} IN (8, 9, 10, 11)") == 4
            with pytest.raises(CrateError, match="same primary key"):
                await node.sql(f"INSERT INTO t VALUES ({host}, 12, 0, 0)")
            values = ", ".join(f"({host}, {time}, 0, 100)" for time in (12, 13, 14, 15, 30, 31))
            assert await node.sql(f"INSERT INTO t VALUES {values} ON CONFLICT DO NOTHING") == 2
            rows.update({(host, time): 100 for time in (6, 30, 31)})
            for time in range(7, 12):
                del rows[host, time]
        copies = [copy for node in world.living for copy in node.statements.store.active_shards()]
        await wait_until(lambda: len({(copy.shard, copy.last_seq_no) for copy in copies}) == 2)
        assert on_loop
        assert not any(on_loop)
        for copy in copies:
            copy.refresh()
        found = [tuple(row.values()) for one in copies for b in one.scan(("c1", "c2", "c4")) for row in b.to_pylist()]
        assert sorted(found) == sorted(2 * [(*key, value) for key, value in rows.items()])

    run_scenario(script)


def test_a_short_search_unpacks_nothing_on_the_event_loop(tmp_path: Path, on_loop: list[bool]) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (n INT, line TEXT INDEX USING fulltext) CLUSTERED INTO 1 SHARDS")
        await node.sql("INSERT INTO t VALUES " + ", ".join(f"({n * n}, 'word{n}')" for n in range(30)))
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        on_loop.clear()
        for _ in range(3):
            assert await fetch(node, "SELECT n FROM t WHERE match(line, 'word7') ORDER BY _score DESC LIMIT 1") == [
                (49,)
            ]
        assert on_loop
        assert not any(on_loop)

    run_local_script(script, tmp_path)
