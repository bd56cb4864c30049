"""Makes sure that the resize of an overloaded table ends: it slows the writers down, or else gives the resize up.

Copying a sample costs more than writing it, so writers that use all of a shard's time would always stay ahead.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Final

from cratepy import limits
from cratepy.model.cluster.state import TableState

#: The shortest and the longest delay of a write. Telegraf waits five seconds for a reply.
GROWTH_DELAY_MIN_MS: Final = 250
GROWTH_DELAY_MAX_MS: Final = 2_000
#: Writers are slowed down only if the rest can be copied in this time, because their buffers do not last for hours.
GROWTH_DELAYED_COPY_S: Final = 300.0
#: A copy pauses while its shards build segments. It is judged only after such a pause, unless that lasts this long.
GROWTH_PAUSE_S: Final = 60.0
#: A resize is given up if the rows that it has yet to copy have not become fewer for this long.
GROWTH_STALL_S: Final = 600.0


class ResizePace:
    """Compares the rows that one resize copies with those that its source receives."""

    def __init__(self, now_s: float) -> None:
        #: The time of the last progress, and the operations that had been copied and written by then.
        self._last: tuple[float, int, int] | None = None
        self._lowest_backlog = math.inf
        self._gained_s = now_s

    def has_stalled(self, now_s: float) -> bool:
        """Return True if the resize has not gained on the writers for a long time."""
        return now_s - self._gained_s > GROWTH_STALL_S

    def adjust_delay(self, mirror: TableState, delay_ms: int, now_s: float) -> int:
        """Record the progress, and return the next delay of writes. Copying should be 2 to 4 times as fast."""
        shorter_ms = delay_ms // 2 if delay_ms > GROWTH_DELAY_MIN_MS else 0
        progress = _read_progress(mirror)
        if progress is None:
            return shorter_ms
        copied, written = progress
        backlog = written - copied
        if backlog < max(self._lowest_backlog, limits.CHANGE_PAGE_ROWS):
            self._lowest_backlog = backlog
            self._gained_s = now_s
        last_s, last_copied, last_written = self._last or (-math.inf, copied, written)
        if now_s - last_s < limits.MIRROR_CHECKPOINT_S:
            return delay_ms  # The next report is not due yet.
        if backlog and copied == last_copied and now_s - last_s < GROWTH_PAUSE_S:
            return delay_ms
        self._last = (now_s, copied, written)
        newly_copied = copied - last_copied
        newly_written = written - last_written
        # One slow stretch must not undo what the delays have gained.
        allowed_s = GROWTH_DELAYED_COPY_S * (3 if delay_ms else 1)
        can_end_soon = 0 < backlog <= allowed_s * newly_copied / (now_s - last_s)
        if not can_end_soon or newly_copied > 4 * newly_written:
            return shorter_ms
        if newly_copied >= 2 * newly_written:
            return delay_ms
        return min(max(2 * delay_ms, GROWTH_DELAY_MIN_MS), GROWTH_DELAY_MAX_MS)


def _read_progress(mirror: TableState) -> tuple[int, int] | None:
    """Return the source's operations that the new shards have copied and that they know of, or None before they report.

    Each shard of the source counts with its slowest reader.
    """
    copied: dict[int, int] = {}
    written = Counter[int]()
    for routing in mirror.routing:
        if routing.mirrored is None or not routing.mirrored.cursors:
            return None
        for shard, cursor in routing.mirrored.cursors.items():
            if cursor.rows < copied.get(shard, math.inf):
                copied[shard] = cursor.rows
                written[shard] = cursor.seen.seq_no
    return sum(copied.values()), written.total()
