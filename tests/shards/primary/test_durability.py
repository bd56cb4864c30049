"""Tests that a waiting writer learns either that its write is durable or that the outcome is unknown."""

from __future__ import annotations

import queue
from pathlib import Path
from unittest import mock

import pytest
import trio
import trio.testing

from cratepy.errors import OutcomeUnknown, ShardFailed, TooManyRequests
from cratepy.runtime.future import Future
from cratepy.shards.primary.durability import Durability
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import insert, table


def _written(store: ShardStore) -> tuple[Shard, int]:
    copy = store.open_shard(table(), 0, "a", primary_term=1, create=True)
    return copy, copy.write(insert({"a": (1, "x")})).position


def test_the_wait_returns_once_the_write_is_on_disk(tmp_path: Path) -> None:
    store = ShardStore(tmp_path, clock=FakeClock())
    copy, position = _written(store)
    assert copy.synced_position < position
    trio.run(Durability(store).wait, [(copy, position)])
    assert copy.synced_position >= position
    store.close()


@pytest.mark.parametrize("is_synced", [True, False])
def test_a_demoted_primary_acknowledges_nothing(tmp_path: Path, is_synced: bool) -> None:
    """Its translog may be truncated to match the new primary's, no matter when the wait begins."""
    store = ShardStore(tmp_path, clock=FakeClock())
    durability = Durability(store)
    copy, position = _written(store)
    if is_synced:
        copy.sync()
    copy.replication.demote()
    with pytest.raises(OutcomeUnknown):
        trio.run(durability.wait, [(copy, position)])
    failures: list[BaseException | None] = []
    durability.when_durable(copy, position, failures.append)
    assert isinstance(failures[0], OutcomeUnknown)
    store.close()


def test_the_event_loop_is_woken_once_for_all_shards_of_a_write(tmp_path: Path) -> None:
    store = ShardStore(tmp_path, clock=FakeClock())
    durability = Durability(store)
    written = []
    for shard in range(3):
        copy = store.open_shard(table(), shard, "a", primary_term=1, create=True)
        written.append((copy, copy.write(insert({"a": (1, "x")})).position))
    calls = []

    async def wait() -> None:
        token = trio.lowlevel.current_trio_token()
        real = token.run_sync_soon
        with mock.patch.object(type(token), "run_sync_soon", lambda _, *call: (calls.append(call), real(*call))):
            await durability.wait(written)

    trio.run(wait)
    assert all(copy.synced_position >= position for copy, position in written)
    assert len(calls) == 1
    store.close()


@pytest.mark.parametrize("is_replica_first", [True, False])
@pytest.mark.parametrize("failure", [None, ShardFailed("a test")])
def test_a_write_waits_for_its_disk_and_its_replica_in_either_order(
    tmp_path: Path, is_replica_first: bool, failure: ShardFailed | None
) -> None:
    store = ShardStore(tmp_path, clock=FakeClock())
    copy, position = _written(store)
    durability, checkpoint = Durability(store), GlobalCheckpoint(on_wanted=lambda: None)
    checkpoint.start_tracking(-1)
    copy.replication.set_global_checkpoint(checkpoint)
    outcome = Future[object]()

    async def main() -> None:
        with mock.patch.object(store, "when_durable") as held:
            durability.when_durable(copy, position, outcome.complete)
            await trio.testing.wait_all_tasks_blocked()
            assert held.called, "the sync does not wait for the replica"
            if is_replica_first:
                checkpoint.advance(copy.last_seq_no)
                await trio.testing.wait_all_tasks_blocked()
        assert not outcome.is_complete
        if failure:
            copy.fail(failure.message)
        for request in held.call_args_list:
            store.when_durable(*request.args)
        if not is_replica_first:
            store.when_durable(copy, position, (answers := queue.SimpleQueue[object]()).put)
            answers.get()
            assert not outcome.is_complete
            checkpoint.advance(copy.last_seq_no)
            assert outcome.is_complete, "no further turn of the event loop is needed"
        assert type(await outcome.wait()) is type(failure)

    trio.run(main)
    store.close()


def test_the_failure_of_one_of_several_shards_is_reported(tmp_path: Path) -> None:
    store = ShardStore(tmp_path, clock=FakeClock())
    copies = [store.open_shard(table(), shard, "a", primary_term=1, create=True) for shard in range(2)]
    written = [(copy, copy.write(insert({"a": (1, "x")})).position) for copy in copies]
    copies[1].fail("a test")
    with pytest.raises(ShardFailed):
        trio.run(Durability(store).wait, written)
    store.close()


@pytest.mark.parametrize("outcome", [type(None), ShardFailed, TooManyRequests])
def test_many_writers_share_one_request_for_a_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, outcome: type
) -> None:
    store = ShardStore(tmp_path, clock=FakeClock())
    durability, (copy, _) = Durability(store), _written(store)

    async def main() -> None:
        writes = [(copy.write(insert({key: (1, "x")})).position, Future[object]()) for key in "bcd"]
        with mock.patch.object(store, "when_durable") as requested:
            for position, future in writes:
                durability.when_durable(copy, position, future.complete)
        assert not requested.called
        if outcome is ShardFailed:
            copy.fail("a test")
        elif outcome is TooManyRequests:
            monkeypatch.setattr(limits, "DURABILITY_WAITERS_MAX", 0)
        for position, future in writes:
            assert type(await future.wait()) is outcome
            assert (copy.synced_position >= position) == (outcome is type(None))

    trio.run(main)
    store.close()
