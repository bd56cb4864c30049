"""Queries read this node's primaries and in-sync replicas, and wait for operations that may still be rolled back."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from cratepy.errors import CopiesBehind, StaleRouting
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.store import ShardStore
from cratepy.storage.term_history import TermHistory
from tests.execution.fakes import FakeCluster
from tests.fake_clock import FakeClock
from tests.storage.shards import insert, table


def _state(state: str, *, is_primary: bool) -> ClusterState:
    copy = ShardCopy(allocation_id="a", node_id="n", is_primary=is_primary, state=state)
    routing = ShardRouting(shard=0, primary_term=1, in_sync=("a",), copies=(copy,))
    return ClusterState(tables={"table-1": TableState(table(), (routing,))})


def _copies(path: Path, **options: Any) -> tuple[FakeCluster, ShardStore, SearchableCopies]:
    cluster, store = FakeCluster("n"), ShardStore(path, clock=FakeClock())
    store.open_shard(table(), 0, "a", primary_term=1, create=True, **options)
    return cluster, store, SearchableCopies(cluster=cluster, store=store)  # type: ignore[arg-type]


def test_a_replica_is_searchable_once_it_is_in_sync(tmp_path: Path) -> None:
    cluster, store, copies = _copies(tmp_path, following=PrimaryHistory(TermHistory((), -1), -1))
    assert copies.get("table-1", 0) is None
    cluster.state = _state("initializing", is_primary=False)
    assert copies.get("table-1", 0) is None
    cluster.state = _state("started", is_primary=False)
    assert copies.get("table-1", 0) is store.copy("table-1", 0)
    assert copies.get("table-1", 1) is None


def test_a_reopened_primary_with_unconfirmed_operations_is_searchable_once_it_is_started(tmp_path: Path) -> None:
    cluster, store, copies = _copies(tmp_path)
    assert copies.get("table-1", 0) is not None, "a new one has nothing that others could lack"
    copy = store.copy("table-1", 0)
    assert copy is not None
    copy.write(insert({"a": (1, "x")}))
    store.open_shard(table(), 0, "a", primary_term=2, create=False)
    cluster.state = _state("initializing", is_primary=True)
    assert copies.get("table-1", 0) is None
    cluster.state = _state("started", is_primary=True)
    assert copies.get("table-1", 0) is not None


async def _later(do: Callable[[], None]) -> None:
    await trio.sleep(1)
    do()


@pytest.mark.parametrize("outcome", ["confirmed", "not known", "another copy leads"])
def test_a_query_waits_until_operations_recovered_from_the_translog_are_replicated(
    tmp_path: Path, outcome: str
) -> None:
    async def main() -> None:
        _, store, copies = _copies(tmp_path)
        copy = store.copy("table-1", 0)
        assert copy is not None
        copy.write(insert({"a": (1, "x")}))
        copy = store.open_shard(table(), 0, "a", primary_term=2, create=False)
        confirmation = GlobalCheckpoint(on_wanted=lambda: None)
        confirmation.start_tracking(copy.replication.checkpoint_at_open)
        copy.replication.set_global_checkpoint(confirmation)
        with trio.move_on_after(1) as waiting:
            await copies.wait_until_replicated([copy])
        assert waiting.cancelled_caught
        if outcome == "confirmed":
            confirmation.advance(0)
            await copies.wait_until_replicated([copy])
            return
        failure = RuntimeError(outcome)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                _later, lambda: (confirmation.fail_waiters if outcome == "not known" else confirmation.end)(failure)
            )
            with pytest.raises(CopiesBehind if outcome == "not known" else StaleRouting):
                await copies.wait_until_replicated([copy])

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
