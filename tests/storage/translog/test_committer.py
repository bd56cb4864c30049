"""Checks that every durability waiter gets a reply, whatever goes wrong with a shard."""

from __future__ import annotations

import queue
from typing import Any

import pytest

from cratepy.errors import ShardFailed
from cratepy.storage.translog.committer import Committer


class _Shard:
    """A fake shard whose sync reaches a fixed position or raises."""

    def __init__(self, syncs_up_to: int, raises: Exception | None = None) -> None:
        self.synced_position = 0
        self._up_to = syncs_up_to
        self._raises = raises

    def begin_sync(self) -> None:
        """Do nothing, as a file system without this hint does."""

    def sync(self) -> None:
        if self._raises is not None:
            raise self._raises
        self.synced_position = self._up_to


@pytest.mark.parametrize(
    ("broken", "expected"),
    [
        (_Shard(0, ShardFailed("disk")), ShardFailed),
        (_Shard(0, RuntimeError("a bug")), RuntimeError),
        (_Shard(3), ShardFailed),  # less than was written
    ],
)
def test_waiters_of_a_broken_shard_get_its_error_and_other_shards_still_commit(
    broken: Any, expected: type[Exception]
) -> None:
    committer, answers = Committer(), queue.SimpleQueue[BaseException | None]()
    committer.wait(broken, 5, answers.put)
    assert isinstance(answers.get(timeout=10), expected)
    sound: Any = _Shard(9)
    committer.wait(sound, 5, answers.put)
    assert answers.get(timeout=10) is None
    committer.close()


def test_shards_that_wait_together_all_begin_before_one_is_synced_and_none_is_answered_early() -> None:
    committer, events = Committer(), queue.SimpleQueue[tuple[str, Any]]()

    class Watched(_Shard):
        def begin_sync(self) -> None:
            events.put(("begin", self))

        def sync(self) -> None:
            events.put(("sync", self))
            super().sync()

    shards: list[Any] = [Watched(9) for _ in range(3)]

    def queue_all(_: BaseException | None) -> None:  # It runs on the committer's thread, which is thus kept waiting.
        for shard in shards:
            committer.wait(shard, 5, lambda error, shard=shard: events.put((f"done: {error}", shard)))  # type: ignore[misc]

    first: Any = _Shard(9)
    committer.wait(first, 5, queue_all)
    seen = [events.get(timeout=10) for _ in range(9)]
    committer.close()
    for shard in shards:
        assert [kind for kind, one in seen if one is shard] == ["begin", "sync", "done: None"]
    assert [kind for kind, _ in seen[:3]] == ["begin"] * 3


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_an_error_that_ends_a_committer_thread_is_reported() -> None:
    """The node then exits. Otherwise its writers would wait for ever, while it looks healthy."""
    committer, errors = Committer(), queue.SimpleQueue[BaseException]()
    committer.on_error = errors.put
    without_a_position: Any = object()
    committer.wait(without_a_position, 5, lambda _: None)
    assert isinstance(errors.get(timeout=10), AttributeError)
    committer._waiting.clear()
    committer.close()
