"""Compares a disk's usage with the watermarks above which a node gets no new shard copies, loses them, or blocks
writes.

The settings are CrateDB's: either a used fraction or a number of free bytes. While a watermark has its default value,
the disk must also be low on free bytes, because a tenth of a large disk is plenty of space.
"""

from __future__ import annotations

import math
import sys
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
    """Yield the names of the watermarks that a disk exceeds, lowest first, or none if thresholds are disabled."""
    return (level for level, free_bytes in list_free_bytes(state, total).items() if free < free_bytes)


def find_default_free_bytes(level: str, total: int) -> int:
    """Return the bytes that a watermark keeps free if it is not configured: its percentage, up to its minimum."""
    _, percent, free_bytes_min = LEVELS[level]
    return min(to_free_bytes(f"{percent}%", total=total), free_bytes_min)


def list_free_bytes(state: ClusterState, total: int) -> dict[str, int]:
    """Return the free bytes below which a disk of this size exceeds each watermark that is in force."""
    if state.setting("cluster.routing.allocation.disk.threshold_enabled") is False:
        return {}
    found = {}
    for level, (name, _, _) in LEVELS.items():
        if (setting := state.setting(name)) is None:
            found[level] = find_default_free_bytes(level, total)
        else:
            found[level] = to_free_bytes(str(setting), total=total)
    return found


def to_free_bytes(watermark: str, *, total: int) -> int:
    """Return the bytes that a watermark keeps free. It is a used fraction (``85%``, ``0.85``) or a size (``5gb``)."""
    amount, is_percent = parse_share("watermark", watermark)
    return total - int(amount * total // 100) if is_percent else math.ceil(min(amount, sys.maxsize))
