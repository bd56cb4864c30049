"""Decides how long to wait for nodes after a full cluster restart before their shard copies are rebuilt elsewhere.

The decision depends on the ``gateway.*`` settings and the nodes that have joined. It does not delay opening shards,
which have a short wait of their own (:mod:`cratepy.shards.replication.history_guard`).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from cratepy.model.cluster.machines import count_machines
from cratepy.model.cluster.state import NodeInfo
from cratepy.support.records import dataclass

#: How long to wait for the expected nodes if ``gateway.recover_after_time`` is not set. This is CrateDB's default.
EXPECTED_NODES_WAIT_S: Final = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayOptions:
    """The ``gateway.*`` settings. None means that a setting is not set."""

    expected_data_nodes: int | None = None
    expected_nodes: int | None = None
    recover_after_data_nodes: int | None = None
    recover_after_nodes: int | None = None
    recover_after_time_s: float | None = None


class Gateway:
    """Tracks whether the wait for nodes after a full restart is over. Once open, the gateway stays open."""

    def __init__(self, options: GatewayOptions) -> None:
        self._options = options
        self._enough_since: float | None = None
        self._is_open = False

    def open(self) -> None:
        """End the wait immediately. This is used when the cluster was already running."""
        self._is_open = True

    def is_open(self, nodes: Collection[NodeInfo], now: float) -> bool:
        """Return True if the wait for missing nodes is over, and remember that for all later calls.

        The wait ends when the configured minimum of nodes is present and either all expected nodes have joined or the
        time is up. The time counts from the call that first saw that minimum, and restarts if the count falls below it.
        A machine counts once, so that the settings do not depend on the number of its processes.
        """
        options = self._options
        all_nodes, data_nodes = count_machines(nodes), count_machines(node for node in nodes if node.is_data)
        expected = ((options.expected_data_nodes, data_nodes), (options.expected_nodes, all_nodes))
        least = ((options.recover_after_data_nodes, data_nodes), (options.recover_after_nodes, all_nodes))
        is_expected = [there >= wanted for wanted, there in expected if wanted is not None]
        if not all(there >= wanted for wanted, there in least if wanted is not None):
            self._enough_since = None
            return self._is_open
        self._enough_since = now if self._enough_since is None else self._enough_since
        wait_s = options.recover_after_time_s
        if wait_s is None:
            wait_s = EXPECTED_NODES_WAIT_S if is_expected else 0.0
        if (is_expected and all(is_expected)) or now - self._enough_since >= wait_s:
            self._is_open = True
        return self._is_open
