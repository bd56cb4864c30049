"""Defines the health status that a node determines for itself.

The readiness endpoint, ``sys.health`` and the node checks report this status, and it decides whether the node stays in
the cluster. A node with a failing disk, for example, has ``NodeHealth(Impairment.BAD_DISK)`` and withdraws.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from cratepy.support.records import dataclass


class Impairment(Enum):
    """What keeps a node from serving. The value names no node, path or table, because anybody may ask for it."""

    BAD_DISK = "the node has left the cluster, because its disk fails or is too slow"
    BROKEN_LINK = "the node has left the cluster, because it cannot reach all other nodes"
    LEFT_OUT = "the cluster goes on without this node"
    PARTIAL_REACH = "the node cannot reach all other nodes"
    NO_LEASE = "the node has no contact with a master"


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """A node's status. ``detail`` says more about the ``impairment``, which is None for a healthy node."""

    impairment: Impairment | None = None
    detail: str = ""
    #: True if the cluster is known to go on without this node, whose rows are therefore outdated.
    is_outdated: bool = False
    #: The members to which this node's link is broken, while the cluster can do without neither them nor this node.
    unreachable_ids: tuple[str, ...] = ()

    @property
    def problem(self) -> str | None:
        """The impairment with its detail, for operators."""
        if self.impairment is None:
            return None
        return f"{self.impairment.value}: {self.detail}" if self.detail else self.impairment.value

    @property
    def has_withdrawn(self) -> bool:
        """True if the node stays out of the cluster and its elections by its own decision."""
        return self.impairment in (Impairment.BAD_DISK, Impairment.BROKEN_LINK)

    @property
    def is_outside(self) -> bool:
        """True if the node knows that it is no member."""
        return self.has_withdrawn or self.is_outdated


HEALTHY: Final = NodeHealth()
