"""Starts a node whose access paths depend only on the statements that it has run, and never on their timing.

Use it as the ``patcher`` of a node, or run ``python -m tests.processes.steady_node cratepy start …``.
"""

from __future__ import annotations

import contextvars
import math
import sys
from collections.abc import Callable
from typing import Any
from unittest import mock

from cratepy.server.cli import main
from cratepy.shards.lifecycle import row_counts
from cratepy.storage.chunks.column_cache import ColumnCache
from tests.named_limits import limits

_DAY_S = 86_400.0
LIMITS = {
    # No shard is flushed, merged or closed because of the time since its last write or search.
    "SEARCH_IDLE_S": _DAY_S,
    "SHARD_INACTIVE_S": _DAY_S,
    "SHARD_INACTIVE_OLD_S": _DAY_S,
    "REFRESHED_BUFFER_AGE_S": _DAY_S,
    # No plan is forgotten.
    "SWEEP_INTERVAL_S": _DAY_S,
    # The planner waits for the statistics of another node, and keeps them.
    "REMOTE_STATISTICS_WAIT_S": limits.REQUEST_TIMEOUT_S,
    "REMOTE_STATISTICS_AGE_S": _DAY_S,
    # A fragment is not declined because others have arrived in the same turn of the event loop.
    "INLINE_TURN_WORK_NS": math.inf,
}


def _build_at_once(cache: ColumnCache, key: Any, make: Callable[[], tuple[Any, int]]) -> None:
    """Build an index before the scan that asks for it goes on. As in the background, no work budget pays for it."""
    contextvars.Context().run(cache.get, key, make)


if __name__ == "__main__":
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    with (
        mock.patch.multiple(limits, **LIMITS),
        mock.patch.object(ColumnCache, "schedule_build", _build_at_once),
        # The size of a table arrives up to a second after its rows, and would outdate the plans of that second.
        mock.patch.object(row_counts, "_needs_replanning", return_value=False),
        # A change of less than a tenth would not be reported, so the size would depend on when it was first counted.
        mock.patch.object(row_counts, "_PUBLISH_MIN_CHANGE", 0),
    ):
        sys.exit(main())
