"""Keeps this node's outgoing connection to each peer open, and reports when one opens or breaks.

Each peer that has been needed has one task. It serves the connection, and reopens a lost one with bounded back-off.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import trio

from cratepy.cluster.transport.connections import OutgoingConnection
from cratepy.cluster.transport.handshakes import HandshakeRefused, Handshakes
from cratepy.cluster.transport.network import Address
from cratepy.cluster.transport.wire import Wire
from cratepy.runtime.clock import Clock

logger = logging.getLogger(__name__)

#: The first and the longest delay between attempts to reconnect to a peer.
RECONNECT_FIRST_S: Final = 0.05
RECONNECT_MAX_S: Final = 1.0


class Peer:
    """A node whose address the transport knows."""

    def __init__(self, node_id: str, address: Address) -> None:
        self.node_id = node_id
        self.address = address
        #: The protocol level that the node is said to have, or 0 if only a handshake can tell.
        self.protocol_level = 0
        self.connection: OutgoingConnection | None = None
        #: The scope of the task that keeps the node connected, or None while no connection has been needed.
        self.scope: trio.CancelScope | None = None
        self.retry_now = trio.Event()
        #: Set once the first connection attempt has succeeded or failed. Until then, requests wait for it.
        self.was_tried = trio.Event()
        #: The action and payload of each one-way request that waits for that attempt.
        self.unsent: list[tuple[str, bytes]] = []
        #: The last logged reason for which the peer refused a connection.
        self.refusal = ""

    @property
    def is_untried(self) -> bool:
        return not self.was_tried.is_set()


class PeerConnector:
    """Runs the task that keeps each peer connected."""

    def __init__(
        self,
        handshakes: Handshakes,
        *,
        clock: Clock,
        is_connected: Callable[[str], bool],
        on_progress: Callable[[OutgoingConnection, Wire], None],
    ) -> None:
        self._handshakes = handshakes
        self._clock = clock
        self._is_connected = is_connected
        self._on_progress = on_progress
        #: The parent of the tasks, while the transport runs.
        self.nursery: trio.Nursery | None = None
        #: The callbacks that the methods of the same names in :class:`Transport` register.
        self.on_connect: list[Callable[[str], None]] = []
        self.on_disconnect: list[Callable[[str], None]] = []
        self.on_stream_lost: list[Callable[[str, str], None]] = []

    def start(self, peer: Peer, connection: OutgoingConnection | None = None) -> None:
        """Start the task that keeps a peer connected, beginning with ``connection`` if there is one.

        It replaces the peer's earlier task, and requests wait for its first attempt.
        """
        if peer.scope is not None:
            peer.scope.cancel()
        peer.scope = trio.CancelScope()
        if not peer.is_untried:
            peer.was_tried = trio.Event()
        if self.nursery is not None:
            self.nursery.start_soon(self._reconnect_until_cancelled, peer, peer.scope, connection)

    async def _reconnect_until_cancelled(
        self, peer: Peer, scope: trio.CancelScope, connection: OutgoingConnection | None
    ) -> None:
        """Keep a connection to the peer open, reconnecting with back-off, until ``scope`` is cancelled."""
        with scope:
            backoff_s = RECONNECT_FIRST_S
            while True:
                if connection is None:
                    connection = await self._try_open(peer)
                if scope.cancel_called:
                    break  # The peer was removed while connecting, or a concurrent attempt has succeeded.
                if connection is None:
                    self.report_unreachable(peer)
                else:
                    backoff_s = RECONNECT_FIRST_S
                    await self._serve(peer, connection)
                    connection = None
                peer.retry_now = trio.Event()
                # The delay varies by half in both directions, so that the nodes do not all retry at the same moment.
                with trio.move_on_after(backoff_s * (0.5 + self._clock.random())):
                    await peer.retry_now.wait()
                backoff_s = min(backoff_s * 2, RECONNECT_MAX_S)
        if connection is not None:
            connection.wires.close("the peer was removed")

    async def _serve(self, peer: Peer, connection: OutgoingConnection) -> None:
        """Run an outgoing connection until it breaks, and call the connect and disconnect callbacks."""
        peer.connection = connection
        connection.wires.on_progress = partial(self._on_progress, connection)
        peer.was_tried.set()
        for action, payload in peer.unsent:
            connection.notify(action, payload)
        peer.unsent.clear()
        run_callbacks(self.on_connect, peer.node_id)
        try:
            await connection.run()
        finally:
            peer.connection = None
            logger.info("connection to node %s ended: %s", peer.node_id, connection.wires.reason)
            for key in connection.unconfirmed_streams:
                for callback in self.on_stream_lost:
                    callback(peer.node_id, key)
            run_callbacks(self.on_disconnect, peer.node_id)
            if self._is_connected(peer.node_id):
                # A new connection opened before this disconnect was reported. The last callback must reflect that.
                run_callbacks(self.on_connect, peer.node_id)

    async def _try_open(self, peer: Peer) -> OutgoingConnection | None:
        """Connect to a peer, or return None if it is unreachable or refuses the handshake."""
        try:
            connection = await self._handshakes.open(peer.address, target_id=peer.node_id)
        except OSError:
            return None
        except HandshakeRefused as refused:
            if str(refused) != peer.refusal:  # log each reason once, since the attempt is repeated
                logger.warning("node %s at %s:%d: %s", peer.node_id, *peer.address, refused)
            peer.refusal = str(refused)
            return None
        peer.refusal = ""
        return connection

    def report_unreachable(self, peer: Peer) -> None:
        """Fail the requests that wait for the first connection to a peer, and report its unsent messages as lost."""
        peer.was_tried.set()
        if peer.unsent:
            peer.unsent.clear()
            run_callbacks(self.on_disconnect, peer.node_id)


def run_callbacks(callbacks: Sequence[Callable[[str], None]], node_id: str) -> None:
    for callback in callbacks:
        callback(node_id)
