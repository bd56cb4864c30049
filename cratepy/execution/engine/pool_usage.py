"""Measures how much of the engine's shared memory pools is reserved, for ``sys.memory``.

DataFusion's Python interface has no counter for that. But a pool that refuses a reservation says how much it has left,
as in "95.4 MB remain available". So a sort of two rows asks for more than any pool has, which allocates nothing.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from datafusion import RuntimeEnvBuilder

#: How long a measurement waits for the engine's threads. Monitoring has to answer even if they are all busy.
POOL_PROBE_WAIT_S: Final = 1.0
#: More than any pool has, so that the reservation is always refused.
_IMPOSSIBLE_BYTES: Final = 2**60
_UNITS: Final = ("B", "KB", "MB", "GB", "TB")
_REMAINING: Final = re.compile(r"([\d.]+) ([KMGT]?B) remain available")


class PoolProbe:
    """Measures pools of ``pool_bytes`` each, on a thread of its own. Callers share a measurement that is under way."""

    def __init__(self, pool_bytes: int) -> None:
        self._pool_bytes = pool_bytes
        self._thread = ThreadPoolExecutor(1, "pool-probe")
        self._latest: Future[list[int | None]] | None = None

    def measure(self, pools: Sequence[RuntimeEnvBuilder]) -> int | None:
        """Return the bytes that are reserved in all the pools, or None if the engine does not answer. This blocks."""
        if not pools:
            return 0
        latest = self._latest
        if latest is None or latest.done():
            latest = self._latest = self._thread.submit(lambda: [self._measure_pool(pool) for pool in pools])
        if not wait([latest], POOL_PROBE_WAIT_S).done or None in latest.result():
            return None
        return sum(filter(None, latest.result()))

    def _measure_pool(self, pool: RuntimeEnvBuilder) -> int | None:
        from datafusion import RuntimeEnvBuilder, SessionConfig, SessionContext

        # Only a sort that could spill reserves in advance. The builder is copied, because its methods change it.
        spilling = RuntimeEnvBuilder()
        spilling.config_internal = pool.config_internal
        config = SessionConfig({"datafusion.execution.sort_spill_reservation_bytes": str(_IMPOSSIBLE_BYTES)})
        try:
            SessionContext(config, spilling.with_disk_manager_os()).sql(
                "SELECT * FROM (VALUES (2), (1)) ORDER BY 1"
            ).collect()
        except Exception as error:  # The engine's errors have no class of their own.
            if (found := _REMAINING.search(str(error))) is not None:
                unit = 1024 ** _UNITS.index(found[2])
                # The size is rounded like the message, so that an empty pool gives 0.
                pool_size = round(self._pool_bytes / unit, 1)
                return max(0, int((pool_size - float(found[1])) * unit))
        return None
