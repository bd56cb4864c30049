"""Takes out each defence against a bad machine. The histories with the named fault must notice."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any, Final

from cratepy.cluster.clocks.cluster_time import ClusterTime
from cratepy.cluster.health import broken_links, monitor
from cratepy.cluster.health.disk_limits import SYNC_SLOW_S
from cratepy.cluster.health.monitor import HealthMonitor
from cratepy.cluster.save_heartbeats import SaveHeartbeats
from cratepy.cluster.transport.handshakes import Handshakes
from cratepy.shards.replication.history_guard import HistoryGuard
from cratepy.storage.core.write_lock import WriteLock

#: The fault and the (object, attribute, replacement) patch of each mutant.
MACHINE_MUTANTS: Final[dict[str, tuple[str, tuple[Any, str, Any]]]] = {
    "one clock decides what is old": ("wrong clock", (ClusterTime, "expiry_ms", lambda self: self._clock.wall_ms())),
    "a primary trusts its own disk": ("reverted disk", (HistoryGuard, "needs_comparison", lambda *_: False)),
    "checks wait behind bulk data": ("thin link", (Handshakes, "_number_connection", lambda _: 0)),
    "no node leaves for a broken link": ("broken link", (broken_links, "choose_node_to_leave", lambda *_: None)),
    "no node leaves for its disk": ("slow disk", (HealthMonitor, "_is_disk_unfit", lambda *_, **__: False)),
    "a disk is not compared with the others": ("slow storage", (monitor, "find_sync_limit_s", lambda *_: SYNC_SLOW_S)),
    "the event loop waits for a flush": ("slow storage", (WriteLock, "waiting_for_disk", lambda _: nullcontext())),
    "checks wait for the disk": ("slow storage", (SaveHeartbeats, "answer", lambda *_, **__: None)),
}
