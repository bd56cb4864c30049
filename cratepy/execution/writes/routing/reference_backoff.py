"""Decides whether a shard's primary is sent references to series, or their labels.

References cost a second round trip if the primary lacks one of the series. That happens to every request of a scrape
once a head has been written, and all the time if the series do not fit into a head.
"""

from __future__ import annotations

from typing import Final

from cratepy.resources.caches import Cache, CacheName
from cratepy.support.records import dataclass

#: The most batches that a shard is sent with labels after it has refused references, and the most such shards.
REFERENCE_PAUSE_BATCHES_MAX: Final = 31
REFERENCE_PAUSES_MAX: Final = 1_024
#: The uuid of a table or partition, and the number of a shard.
_Shard = tuple[str, int]


@dataclass(slots=True)
class _Pause:
    """A number of consecutive batches that carry labels, and how many of those are left."""

    batches: int
    left: int


class ReferenceBackoff:
    """Sends labels for more batches after each refusal in a row. A race between threads only miscounts a pause."""

    def __init__(self) -> None:
        self._pauses = Cache[_Shard, _Pause](CacheName.SERIES_REFUSALS, REFERENCE_PAUSES_MAX)

    def may_try(self, shard: _Shard) -> bool:
        """Count a batch for the shard, and return True if it should have references."""
        pause = self._pauses.peek(shard)
        if pause is None or pause.left <= 0:
            return True
        pause.left -= 1
        return False

    def record_success(self, shard: _Shard) -> None:
        self._pauses.remove(shard)

    def record_refusal(self, shard: _Shard) -> None:
        last = self._pauses.peek(shard)
        batches = 0 if last is None else min(2 * last.batches + 1, REFERENCE_PAUSE_BATCHES_MAX)
        self._pauses.put(shard, _Pause(batches, batches))
