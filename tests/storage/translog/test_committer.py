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
