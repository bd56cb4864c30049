"""Decides how long a node's syncs may take before it leaves the cluster.

Every write waits for all copies of its shard, so one slow disk slows down all nodes. Leaving helps only if the others
are faster and can do without the node. If a shared storage system makes every sync take six seconds, all nodes stay.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable
from typing import Final

from cratepy.cluster.health.peer_reports import HealthReport
from cratepy.model.cluster.machines import get_machine_id
from cratepy.model.cluster.state import NodeInfo

#: A node whose sync takes this long starts to compare its disk with those of its peers.
SYNC_SUSPECT_S: Final = 1.0
#: A sync that takes longer than this is slow, and one that takes longer than the second time counts as hung.
SYNC_SLOW_S: Final = 5.0
SYNC_HUNG_S: Final = 20.0
#: A slow node leaves if its syncs take this many times as long as those of a typical peer.
SYNC_RATIO_MAX: Final = 4


def find_sync_limit_s(me: NodeInfo, reports: Iterable[HealthReport]) -> float:
    """Return the limit for a node that the cluster can do without.

    It is compared with other machines of its own kind, because the disks of dedicated masters have little to do.
    """
    others = [report for report in reports if report.machine_id != get_machine_id(me) and not report.has_withdrawn]
    comparable = [report for report in others if report.is_data == me.is_data]
    # Without a machine of the same kind any other counts, and without any the limit is SYNC_SLOW_S.
    typical_s = statistics.median_high([report.sync_s for report in comparable or others] or [0.0])
    return min(max(SYNC_SLOW_S, SYNC_RATIO_MAX * typical_s), SYNC_HUNG_S)
