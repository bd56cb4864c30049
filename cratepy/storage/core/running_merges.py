"""Tracks the running merges of a shard copy, so that no segment is merged twice or removed while it is written."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

#: How often a waiting thread asks whether it should still wait.
_CHECK_INTERVAL_S: Final = 0.1


class RunningMerges:
    """The running merges of one shard copy. The maintenance lock guards changes; statistics read without it."""

    __slots__ = ("_ended", "_sources", "waiting_merges")

    def __init__(self, maintenance_lock: threading.Lock) -> None:
        #: The source segment numbers of each merge, by the number of its output segment.
        self._sources: dict[int, frozenset[int]] = {}
        self._ended = threading.Condition(maintenance_lock)
        #: The requested merges that are waiting for the running ones. The builds of expressions stop for them.
        self.waiting_merges = 0

    def __len__(self) -> int:
        return len(self._sources)

    def sources(self) -> frozenset[int]:
        """Return the numbers of the segments that are being merged."""
        return frozenset[int]().union(*tuple(self._sources.values()))

    def outputs(self) -> frozenset[int]:
        """Return the numbers of the segments that merges are writing."""
        return frozenset(self._sources)

    def begin(self, output: int, sources: frozenset[int]) -> None:
        """Register a merge. Call under the maintenance lock."""
        self._sources[output] = sources

    def end(self, output: int) -> None:
        """Unregister a merge and wake the threads that wait for it. Takes the maintenance lock."""
        with self._ended:
            del self._sources[output]
            self._ended.notify_all()

    def wait_for_all(self, *, unless: Callable[[], bool] = lambda: False) -> None:
        """Wait until no merge runs, or until ``unless`` returns True.

        Call under the maintenance lock, which is released while waiting.
        """
        while self._sources and not unless():
            self._ended.wait(_CHECK_INTERVAL_S)
