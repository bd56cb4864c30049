"""Keeps a node out of the cluster for a while after its fault has ended, and longer each time that the fault returns.

Each return starts recoveries and each departure a failover, so a loose cable would otherwise keep the cluster busy.

A node thus stays out for 4 seconds after its first fault, and for 8, 16 and up to 128 after those that follow soon.
"""

from __future__ import annotations

import math
from typing import Final

#: How long a node has to be free of faults before it returns, the first time and at most.
PROBATION_FIRST_S: Final = 4.0
PROBATION_MAX_S: Final = 128.0
#: A fault that follows the previous one within this time doubles the probation.
RELAPSE_S: Final = 300.0


class Probation:
    """The time for which a node that has withdrawn still has to stay out."""

    def __init__(self) -> None:
        self._length_s = PROBATION_FIRST_S
        self._last_fault_at = -math.inf

    def begin(self, now: float) -> None:
        """Record that the node withdraws."""
        is_relapse = now - self._last_fault_at < RELAPSE_S
        self._length_s = min(2 * self._length_s, PROBATION_MAX_S) if is_relapse else PROBATION_FIRST_S
        self._last_fault_at = now

    def record_fault(self, now: float) -> None:
        """Record that the fault still lasts."""
        self._last_fault_at = now

    def is_over(self, now: float) -> bool:
        return now - self._last_fault_at >= self._length_s
