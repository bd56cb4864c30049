"""Limits the number and the combined byte rate of the file-based recoveries that a node sends, according to the cluster
settings.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

import trio

from cratepy.limits import MIB
from cratepy.shards.lifecycle.throttle import Throttle

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: Concurrent file-based recoveries for each source node.
RECOVERIES_MAX: Final = 2
#: The rate at which a node sends recovery data (``indices.recovery.max_bytes_per_sec``), and the allowed burst in
#: seconds.
RECOVERY_BYTES_PER_S: Final = 400 * MIB
RECOVERY_BURST_S: Final = 0.1

_BYTES_PER_S: Final = "indices.recovery.max_bytes_per_sec"
_CONCURRENT: Final = "cluster.routing.allocation.node_concurrent_recoveries"


class RecoveryThrottle:
    """The concurrency limit and rate limit for outgoing file-based recoveries. Each node has one."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._slots = trio.CapacityLimiter(RECOVERIES_MAX)
        self._throttle = Throttle(burst_s=RECOVERY_BURST_S)

    @asynccontextmanager
    async def acquire_slot(self) -> AsyncIterator[None]:
        """Wait for a free recovery slot, and hold it for the duration of the ``with`` block."""
        setting = self._cluster.state.setting(_CONCURRENT)
        self._slots.total_tokens = RECOVERIES_MAX if setting is None else max(int(setting), 1)
        async with self._slots:
            yield

    async def pace(self, size: int) -> None:
        """Wait until ``size`` more bytes may be sent. All recoveries of the node share one rate limit."""
        setting = self._cluster.state.setting(_BYTES_PER_S)
        await self._throttle.pace(size, rate=RECOVERY_BYTES_PER_S if setting is None else int(setting))
