"""Waits for a cluster state with better routing, unless this node is cut off from the master and cannot receive one."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from cratepy.errors import RequestTimeout
from cratepy.model.cluster.state import ClusterState

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


async def wait_for_routing(
    cluster: ClusterService, is_wanted: Callable[[ClusterState], bool], *, timeout_s: float
) -> bool:
    """Wait for a cluster state that satisfies ``is_wanted`` and return True.

    Return False on timeout, or as soon as this node is cut off.
    """
    try:
        state = await cluster.wait_for(lambda state: is_wanted(state) or cluster.is_cut_off, timeout_s=timeout_s)
    except RequestTimeout:
        return False
    return is_wanted(state)
