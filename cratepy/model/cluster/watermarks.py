"""Compares a disk's usage with the watermarks above which a node gets no new shard copies, loses them, or blocks
writes.

The settings are CrateDB's: either a used fraction or a number of free bytes. While a watermark has its default value,
the disk must also be low on free bytes, because a tenth of a large disk is plenty of space.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from cratepy import limits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.values import parse_share

#: From lowest to highest: the setting, its default percentage, and the free bytes above which the default does not
#: apply.
LEVELS: Final = {
    "low": ("cluster.routing.allocation.disk.watermark.low", 85, 20 * limits.GIB),
    "high": ("cluster.routing.allocation.disk.watermark.high", 90, 10 * limits.GIB),
    "flood_stage": ("cluster.routing.allocation.disk.watermark.flood_stage", 95, 2 * limits.GIB),
}


def levels_reached(state: ClusterState, *, total: int, free: int) -> Iterator[str]:
    """Yield the names of the watermarks that a disk exceeds, lowest first, or none if thresholds are disabled.

    A watermark that is not configured counts only if both its default percentage is exceeded and the free bytes are
    below its default minimum.
    """
    if state.setting("cluster.routing.allocation.disk.threshold_enabled") is False:
        return
    for level, (name, percent, free_bytes_min) in LEVELS.items():
        setting = state.setting(name)
        is_reached = (
            is_above(f"{percent}%", total=total, free=free) and free < free_bytes_min
            if setting is None
            else is_above(str(setting), total=total, free=free)
        )
        if is_reached:
            yield level


def is_above(watermark: str, *, total: int, free: int) -> bool:
    """Return True if a disk exceeds a watermark, given as a used fraction (``85%``, ``0.85``) or as free bytes
    (``5gb``).
    """
    amount, is_percent = parse_share("watermark", watermark)
    return 100 * (total - free) > amount * total if is_percent else free < amount
