"""Chooses the first voting configuration of a new cluster.

It uses the node's options and the nodes that discovery has found, and posts at most one event, which names the voters.
This happens once in the life of a cluster and is kept separate because any mistake here causes a split brain.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from cratepy.cluster.coordination.messages import Bootstrapped
from cratepy.cluster.discovery.discovery import BOOTSTRAP_GRACE_S, PLACEHOLDER, Discovery, bootstrap_config
from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.transport.security import SecurityError
from cratepy.cluster.transport.transport import Transport
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.runtime.clock import Clock

logger = logging.getLogger(__name__)
#: The intervals at which the known nodes are polled, before and after a majority of the initial master nodes is found.
_POLL_S = 0.05
_FAST_POLL_S = 0.02


class Bootstrapper:
    """Bootstraps a new cluster from the node ``me``. ``is_joined`` returns True once that node is in a cluster."""

    def __init__(
        self,
        options: ClusterOptions,
        *,
        me: NodeInfo,
        transport: Transport,
        discovery: Discovery,
        clock: Clock,
        is_joined: Callable[[], bool],
        post: Callable[[Bootstrapped], None],
    ) -> None:
        self._options = options
        self._me = me
        self._transport = transport
        self._discovery = discovery
        self._clock = clock
        self._is_joined = is_joined
        self._post = post

    async def run(self, stored: ClusterState) -> None:
        """Bootstrap a new cluster if this node is configured to and has never been in one. ``stored`` is its persisted
        state.

        Raise SecurityError if the cluster secret is weak: only existing clusters may keep such a secret.
        """
        if stored.coordination.accepted_config or stored.version or not self._me.is_master_eligible:
            return
        if self._options.forms_own_cluster:
            self._bootstrap((self._me.id,))
        elif self._options.bootstrap_expect and not self._options.initial_master_nodes:
            await self._bootstrap_from_expected_count(self._options.bootstrap_expect)
        elif self._options.initial_master_nodes:
            await self._bootstrap_from_initial_nodes()

    def _bootstrap(self, voters: tuple[str, ...]) -> None:
        """Post the first voting configuration to the coordinator. Raise SecurityError if the cluster secret is weak."""
        security = self._options.security
        if security is not None and security.weakness:
            raise SecurityError(
                f"[cluster.secret] can be guessed: {security.weakness}. A new cluster needs a better one, "
                "the same on all nodes; generate one with openssl rand -base64 24"
            )
        self._post(Bootstrapped(voters))

    @property
    def _needs_bootstrap(self) -> bool:
        """True while this node has neither joined nor discovered an existing cluster."""
        return not self._is_joined() and not self._discovery.found_cluster

    def _connected_nodes(self) -> list[NodeInfo]:
        """Return the connected nodes that have said themselves that they belong to no cluster.

        A connection alone is not enough, because the node's reply to a probe may yet name its cluster.
        """
        known, new_ids = self._discovery.known.values(), self._discovery.new_node_ids
        return [node for node in known if node.id in new_ids and self._transport.is_connected(node.id)]

    async def _bootstrap_from_initial_nodes(self) -> None:
        """Bootstrap once all ``cluster.initial_master_nodes`` are connected, or a majority of them has been for a
        while. ``cluster.bootstrap_wait_for_all`` rules out the latter.
        """
        initial, wait_for_all = self._options.initial_master_nodes, self._options.bootstrap_wait_for_all
        majority_since: float | None = None
        known: list[NodeInfo] | None = None
        config: tuple[str, ...] | None = None
        while self._needs_bootstrap:
            now = self._clock.monotonic()
            if (connected := self._connected_nodes()) != known:
                known = connected
                config = bootstrap_config(initial, me=self._me, known=known, wait_for_all=wait_for_all)
                majority_since = None if config is None else majority_since if majority_since is not None else now
            if config is not None and majority_since is not None:
                is_complete = not any(voter.startswith(PLACEHOLDER) for voter in config)
                if is_complete or now - majority_since >= BOOTSTRAP_GRACE_S:
                    self._bootstrap(config)
                    return
            await trio.sleep(_POLL_S if majority_since is None else _FAST_POLL_S)

    async def _bootstrap_from_expected_count(self, expected: int) -> None:
        """Bootstrap once exactly ``expected`` master-eligible nodes (``cluster.bootstrap_expect``) are connected,
        including this one.

        This is safe because exactly n nodes contain only one set of n nodes.
        """
        is_logged = False
        while self._needs_bootstrap:
            voters = [self._me, *(node for node in self._connected_nodes() if node.is_master_eligible)]
            if len(voters) == expected:
                self._bootstrap(tuple(sorted(node.id for node in voters)))
                return
            if len(voters) > expected and not is_logged:
                is_logged = True
                logger.error(
                    "[cluster.bootstrap_expect] is %d, but there are %d master-eligible nodes: "
                    "no cluster is formed, because "
                    "two sets of %d could form two; set it to the number of nodes that are started for the first time",
                    expected,
                    len(voters),
                    expected,
                )
            await trio.sleep(_POLL_S)
