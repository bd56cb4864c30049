"""Tests the order and the loop of scrubbing."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import trio

from cratepy.runtime.clock import SystemClock
from cratepy.shards.lifecycle.scrubbing import Scrubber, ScrubQueue
from cratepy.storage.operations import WriteBatch
from cratepy.storage.store import ShardStore
from tests.execution.fakes import table_definition
from tests.named_limits import limits
from tests.supervisors import make_supervisor


@dataclass(eq=False)
class Shard:
    failure: str | None = None
    is_closed: bool = False


def test_copies_are_scrubbed_in_turn_starting_a_while_after_they_are_first_seen() -> None:
    first: Any = Shard()
    second: Any = Shard()
    queue = ScrubQueue()
    queue.add(first, 0.0)
    queue.add(second, 1.0)
    assert queue.take_due(1.0) is None
    assert queue.take_due(limits.SCRUB_FIRST_S) is first
    assert queue.take_due(limits.SCRUB_FIRST_S) is None
    assert queue.take_due(limits.SCRUB_FIRST_S + 1.0) is second
    second.failure = "broken"
    assert queue.take_due(2 * limits.SCRUB_INTERVAL_S) is first
    assert queue.take_due(2 * limits.SCRUB_INTERVAL_S) is None
    first.is_closed = True
    assert queue.take_due(4 * limits.SCRUB_INTERVAL_S) is None


def test_the_loop_finds_a_damaged_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SCRUB_FIRST_S", 0.0)

    async def main() -> None:
        store = ShardStore(tmp_path, clock=SystemClock())
        shard = store.open_shard(table_definition(), 0, "a", primary_term=1, create=True)
        values = pa.RecordBatch.from_arrays([pa.array([1, 2], pa.int64())], names=["c1"])
        shard.write(WriteBatch(kind="insert", ids=["a", "b"], rows=values, primary_term=1))
        shard.flush()
        (path,) = tmp_path.rglob("seg-1")  # noqa: ASYNC240
        file = next(path.iterdir())
        file.write_bytes(file.read_bytes()[:-1] + b"?")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Scrubber(tasks=make_supervisor(), store=store, clock=SystemClock()).run)
            with trio.fail_after(30):
                while shard.failure is None:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        assert file.name in str(shard.failure)
        await trio.to_thread.run_sync(store.close)

    trio.run(main)


def test_a_closed_demoted_copy_does_not_stop_the_scrub_loop(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        store = ShardStore(tmp_path, clock=SystemClock())
        shard = store.open_shard(table_definition(), 0, "a", primary_term=1, create=True)
        shard.replication.demote()
        shard.close()
        await Scrubber(tasks=make_supervisor(), store=store, clock=SystemClock())._scrub(shard)
        assert shard.failure is None
        assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []

    trio.run(main)
