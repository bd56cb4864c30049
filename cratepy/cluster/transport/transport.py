"""Sends requests and streams from this node to any other node, addressed by node id.

A node opens at most one connection to each other node, and accepts one from it. A node's requests and their replies use
the connection that it opened. So its requests never queue behind a peer's, and its own connection shows whether it can
reach the peer (CrateDB: TransportService, ConnectionManager). A request fails immediately when the peer is gone.
Each connection has separate sockets for coordination, small requests and bulk data.

A connection is opened on demand: when the first message is sent to a peer, or when the peer connects to this node.
Until that attempt has ended the peer is presumed to be reachable, and messages wait. From then on the connection is
kept.

:mod:`handshakes` opens and accepts the connections, and :mod:`peers` reopens lost ones. A request to the local node
calls the handler directly.
"""

from __future__ import annotations

import inspect
import logging
import math
from collections.abc import Callable, Collection, Sequence
from functools import partial
from types import NoneType
from typing import Any, Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.transport.cluster_secret import LegacyNodeTracker
from cratepy.cluster.transport.connections import Action, Handler, IncomingConnection, OutgoingConnection, report_bug
from cratepy.cluster.transport.handshakes import Handshakes
from cratepy.cluster.transport.network import Address, Listener, Network, TcpNetwork
from cratepy.cluster.transport.peers import Peer, PeerConnector, run_callbacks
from cratepy.cluster.transport.progress import PROGRESS_INTERVAL_S, Progress
from cratepy.cluster.transport.security import TransportSecurity
from cratepy.cluster.transport.streams import StreamReceiver as StreamReceiver
from cratepy.cluster.transport.streams import StreamRegistry, local_stream, refused_stream
from cratepy.cluster.transport.streams import StreamSender as StreamSender
from cratepy.cluster.transport.wire import Wire
from cratepy.errors import Condition, CrateError, PeerUnavailable, RequestTimeout
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.runtime.clock import Clock
from cratepy.runtime.future import Future
from cratepy.support.decoders import make_msgpack_decoder

logger = logging.getLogger(__name__)

#: One-way requests that wait for the first connection to a peer.
TRANSPORT_UNSENT_MAX: Final = 256
_encode = msgspec.msgpack.Encoder().encode
#: The polling interval while waiting for a peer to connect.
_CONNECTED_POLL_S = 0.01
#: The interval between heartbeats, and between checks for expired streams, expired requests and legacy nodes.
_SWEEP_S = 5.0


class Transport:
    """Manages the connections to other nodes, and sends and serves requests and streams over them.

    Start ``run`` first, and call all other methods from the same event loop.
    """

    def __init__(
        self,
        *,
        node_id: str,
        cluster_name: str,
        clock: Clock,
        bind_host: str = "127.0.0.1",
        bind_ports: Sequence[int] = range(4300, 4400),
        ephemeral_id: str = "",
        security: TransportSecurity | None = None,
        cluster_uuid: Callable[[], str] = lambda: "",
        network: Network | None = None,
    ) -> None:
        self.node_id = node_id
        self.cluster_name = cluster_name
        self.ephemeral_id = ephemeral_id or clock.new_id()
        #: The listening port, once ``run`` has started.
        self.port = 0
        self._network = TcpNetwork() if network is None else network
        self._bind_host = bind_host
        self._legacy_nodes = LegacyNodeTracker(clock)
        self._bind_ports = bind_ports
        self._clock = clock
        self._actions: dict[str, Action] = {}
        self._batched_actions: dict[str, Action] = {}
        self._decoders: dict[type, msgspec.msgpack.Decoder[Any]] = {}
        self._peers: dict[str, Peer] = {}
        #: The open connections from other nodes, with the id of each node.
        self._incoming: dict[IncomingConnection, str] = {}
        #: The slow transfers that this node takes part in.
        self.progress = Progress()
        self._delay_reported_at = -math.inf
        self._streams = StreamRegistry()
        self._on_incoming_closed: list[Callable[[str], None]] = []
        self.handshakes = Handshakes(
            node_id=node_id,
            ephemeral_id=self.ephemeral_id,
            cluster_name=cluster_name,
            cluster_uuid=cluster_uuid,
            security=security,
            network=self._network,
            legacy_nodes=self._legacy_nodes,
            batched_actions=self._batched_actions,
        )
        self._connector = PeerConnector(
            self.handshakes, clock=clock, is_connected=self.is_connected, on_progress=self._on_progress
        )

    # --- setting up --------------------------------------------------------------------------------------------------

    def register(
        self,
        action: str,
        request_type: type,
        handler: Handler,
        *,
        is_batched: bool = False,
        comes_in_bursts: bool = False,
    ) -> None:
        """Register the handler for requests named ``action``. ``handler(source node id, request)`` returns a Struct or
        None.

        A synchronous handler must return within microseconds, possibly with a Future; a coroutine handler may
        wait. A CrateError or StaleRouting that it raises is re-raised on the requester. Any other exception is a bug:
        it is logged and reported as InternalError. The requests of actions that are ``is_batched`` travel together if
        they are sent in one turn of the event loop, and so do their replies. A request on an idle connection leaves at
        once, unless its action ``comes_in_bursts``, as the one does that each written shard sends to its replicas.
        """
        assert action not in self._actions, f"action {action} is registered twice"
        self._actions[action] = Action(action, make_msgpack_decoder(request_type), handler, is_batched, comes_in_bursts)
        if is_batched:
            self._batched_actions[action] = self._actions[action]

    def on_connect(self, callback: Callable[[str], None]) -> None:
        """Register a callback that gets the node id whenever a connection to a peer has been opened."""
        self._connector.on_connect.append(callback)

    def on_disconnect(self, callback: Callable[[str], None]) -> None:
        """Register a callback that gets the node id whenever the connection to a peer has broken.

        Requests in flight have failed by then.
        """
        self._connector.on_disconnect.append(callback)

    def on_incoming_closed(self, callback: Callable[[str], None]) -> None:
        """Register a callback that gets the node id whenever the last connection that a peer has opened is closed.

        For the peer that is a disconnect, even if this node's own connection to it still works.
        """
        self._on_incoming_closed.append(callback)

    def on_stream_lost(self, callback: Callable[[str, str], None]) -> None:
        """Register a callback that gets the node id and the key of each stream that a broken connection may have cut.

        Only the sender can know this. The receiver never hears of a stream whose first frame was lost, and it does not
        notice the end of a connection on which it sends nothing.
        """
        self._connector.on_stream_lost.append(callback)

    async def run(self, *, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept connections and keep peers connected until cancelled.

        The listening port is reported through ``task_status``.
        """
        listener = self._network.listen(self._bind_host, self._bind_ports)
        try:
            async with trio.open_nursery() as nursery:
                self._connector.nursery = nursery
                self.port = listener.port
                for peer in self._peers.values():
                    if peer.scope is not None:
                        self._connector.start(peer)
                nursery.start_soon(self._sweep)
                task_status.started(self.port)
                await self._accept(listener, nursery)
        finally:
            self._connector.nursery = None
            listener.close()

    # --- requests ----------------------------------------------------------------------------------------------------

    async def request(
        self,
        node_id: str,
        action: str,
        request: msgspec.Struct,
        *,
        reply_type: type = NoneType,
        timeout_s: float = limits.REQUEST_TIMEOUT_S,
    ) -> Any:
        """Send a request to a node and return its reply, decoded as ``reply_type``.

        Without a ``reply_type``, another node's reply is discarded and None is returned. A request to this node calls
        the handler directly and returns its result. Raise PeerUnavailable if the node is not connected or as soon as
        the connection breaks, RequestTimeout, or the handler's CrateError.

        The timeout starts again whenever a slow transfer of that node advances. Small requests overtake large ones.
        """
        if node_id == self.node_id:
            return await self._request_local(action, request, timeout_s)
        peer = self._peers.get(node_id)
        connection = peer.connection if peer is not None else None
        if connection is None:
            connection = await self._get_connection(node_id, timeout_s)
        answer = await connection.request(action, _encode(request), timeout_s=timeout_s)
        return None if reply_type is NoneType else self._decoder(reply_type).decode(answer)

    def request_nowait(
        self,
        node_id: str,
        action: str,
        request: msgspec.Struct,
        *,
        reply_type: type,
        timeout_s: float = limits.REQUEST_TIMEOUT_S,
    ) -> Future[Any] | None:
        """Send a request to another node without waiting, and return a `Future` for the reply or the error.

        Return None, without sending, if the node is not connected or the connection is congested; use :meth:`request`
        then. A timeout is detected up to ``_SWEEP_S`` late.
        """
        peer = self._peers.get(node_id)
        if peer is None or peer.connection is None:
            return None
        return peer.connection.request_nowait(
            action, _encode(request), decode=self._decoder(reply_type).decode, timeout_s=timeout_s
        )

    def announce_request(self, node_id: str) -> None:
        """Note that a request whose action ``comes_in_bursts`` is about to be sent to a node.

        If it remains the only one, it does not wait for the end of the turn. A wrong count only costs a little time.
        """
        peer = self._peers.get(node_id)
        if peer is not None and peer.connection is not None:
            peer.connection.announced_requests += 1

    def _decoder(self, reply_type: type) -> msgspec.msgpack.Decoder[Any]:
        """Return the cached MessagePack decoder for a reply type."""
        decoder = self._decoders.get(reply_type)
        if decoder is None:
            decoder = self._decoders[reply_type] = make_msgpack_decoder(reply_type)
        return decoder

    async def _request_local(self, name: str, request: msgspec.Struct, timeout_s: float) -> Any:
        """Call this node's own handler for a request without serializing it. Raise RequestTimeout if it is late."""
        handler = self._actions[name].handler
        with self.progress.move_on_after(timeout_s):
            try:
                answer = handler(self.node_id, request)
                if isinstance(answer, Future):
                    return await answer.wait()
                return await answer if inspect.iscoroutine(answer) else answer
            except CrateError, Condition:
                raise
            except Exception as error:  # treat a bug in the handler as a remote node would
                raise report_bug(name, error) from error
        raise RequestTimeout(f"{name} was not answered by this node within {timeout_s:g} s")

    def notify(self, node_id: str, action: str, request: msgspec.Struct) -> bool:
        """Send a one-way request without blocking. Return False if the node is not reachable.

        One-way requests to a node arrive in the order they were sent, or are lost with the connection. Those of
        coordination have an order of their own. If they were waiting for a first connection that cannot be opened, that
        is reported as a disconnect too.
        """
        assert node_id != self.node_id
        peer = self._peers.get(node_id)
        if peer is None:
            return False
        if peer.connection is not None:
            return peer.connection.notify(action, _encode(request))
        if not peer.is_untried or len(peer.unsent) >= TRANSPORT_UNSENT_MAX:
            return False
        peer.unsent.append((action, _encode(request)))
        self.keep_connected(node_id)
        return True

    async def _get_connection(self, node_id: str, timeout_s: float) -> OutgoingConnection:
        """Return the connection to a peer, opening it if that was never tried.

        Raise PeerUnavailable if there is none.
        """
        peer = self._peers.get(node_id)
        if peer is not None:
            self.keep_connected(node_id)
            with trio.move_on_after(timeout_s):
                await peer.was_tried.wait()
        if peer is None or peer.connection is None:
            raise PeerUnavailable(node_id, sent=False)
        return peer.connection

    # --- streams -----------------------------------------------------------------------------------------------------

    async def open_stream(self, node_id: str, key: str) -> StreamSender:
        """Open a stream to the receiver for ``key`` on the node, and return its sending end.

        Raise PeerUnavailable if the node is unreachable. If the receiver refuses the stream, the error comes from a
        later send.
        """
        if node_id == self.node_id:
            receiver = self._streams.open(key, now=self._clock.monotonic())
            return refused_stream() if receiver is None else local_stream(receiver)
        if (peer := self._peers.get(node_id)) is not None and peer.connection is not None:
            return peer.connection.open_stream(key)
        return (await self._get_connection(node_id, limits.REQUEST_TIMEOUT_S)).open_stream(key)

    def accept_stream(self, key: str) -> StreamReceiver:
        """Return the receiving end of the stream ``key``, whether or not the sender has opened it yet.

        The caller must close it.
        """
        return self._streams.claim(key)

    async def _sweep(self) -> None:
        """Periodically expire streams and requests, confirm ended streams, send heartbeats, and note legacy nodes."""
        while True:
            await trio.sleep(_SWEEP_S)
            self._streams.expire(now=self._clock.monotonic(), progress=self.progress)
            if any(peer.connection is not None and peer.connection.is_legacy for peer in self._peers.values()):
                self._legacy_nodes.record_sighting(None)
            for peer in self._peers.values():
                if peer.connection is not None:
                    peer.connection.expire()
                    peer.connection.confirm_streams()
                    peer.connection.wires.exchange_heartbeats()
            for incoming in self._incoming:
                incoming.wires.exchange_heartbeats()

    # --- slow transfers ----------------------------------------------------------------------------------------------

    def measure_silence(self, node_id: str, waited_s: float, *, is_coordination: bool = False) -> float:
        """Return how many seconds of a wait for a peer count towards its timeout: those since a slow transfer advanced.

        A message of coordination can only be delayed by another one, such as a large cluster state.
        """
        peer = self._peers.get(node_id)
        if peer is None or peer.connection is None:
            return waited_s
        progress = peer.connection.coordination_progress if is_coordination else peer.connection.progress
        return progress.measure_silence(waited_s)

    def measure_silence_of_all(self, waited_s: float) -> float:
        """Do what :meth:`measure_silence` does for a wait that may depend on any node, including this one."""
        of_peers = (self.measure_silence(node_id, waited_s) for node_id in self._peers)
        return min([self.progress.measure_silence(waited_s), *of_peers])

    def report_delay(self) -> None:
        """Restart the timeouts of all that waits for this node, here and on its peers, because it is slow but works."""
        self.progress.restart_timeouts()
        for incoming in self._incoming:
            incoming.report_delay()

    def _on_progress(self, connection: IncomingConnection | OutgoingConnection, wire: Wire) -> None:
        """Extend the timeouts that may depend on a slow transfer, here and on the nodes that wait for this one."""
        peer = self._peers.get(connection.peer_id)
        if peer is not None and peer.connection is not None:
            peer.connection.progress.record()
            if wire is connection.wires.coordination:
                peer.connection.coordination_progress.record()
        if trio.current_time() - self._delay_reported_at >= PROGRESS_INTERVAL_S / 2:
            self._delay_reported_at = trio.current_time()
            self.progress.record()
            self.report_delay()

    # --- peers -------------------------------------------------------------------------------------------------------

    def is_connected(self, node_id: str) -> bool:
        """Return True if the node is this one or has an open connection."""
        peer = self._peers.get(node_id)
        return node_id == self.node_id or (peer is not None and peer.connection is not None)

    def is_untried(self, node_id: str) -> bool:
        """Return True if the node is a peer whose first connection attempt has not begun or has not ended."""
        peer = self._peers.get(node_id)
        return peer is not None and peer.is_untried

    def is_reachable(self, node_id: str) -> bool:
        """Return True if the node is connected, or is presumed to be reachable because no attempt has failed."""
        return self.is_connected(node_id) or self.is_untried(node_id)

    def is_connecting(self, node_id: str) -> bool:
        """Return True if the first connection to the node is being opened."""
        return self.is_untried(node_id) and self._peers[node_id].scope is not None

    def ping(self, node_id: str) -> int:
        """Ping a peer. Return how many earlier pings it has left unanswered; 0 if it is not connected."""
        peer = self._peers.get(node_id)
        return 0 if peer is None or peer.connection is None else peer.connection.ping()

    def disconnect(self, node_id: str, reason: str) -> None:
        """Close the connection to a peer, failing everything in flight on it. The transport then reconnects."""
        peer = self._peers.get(node_id)
        if peer is not None and peer.connection is not None:
            peer.connection.wires.close(reason)

    def message_version(self, node_id: str) -> int:
        """Return the protocol level that the node supports, or 1 if it is not reachable.

        See :mod:`cratepy.protocols.node.capabilities`.
        """
        peer = self._peers.get(node_id)
        if node_id == self.node_id:
            return PROTOCOL_LEVEL
        if peer is None:
            return 1
        if peer.connection is not None:
            return peer.connection.messages
        return max(1, peer.protocol_level) if peer.is_untried else 1

    async def wait_connected(self, node_id: str, *, timeout_s: float) -> bool:
        """Wait up to ``timeout_s`` for a connection to the node, and return True if there is one.

        A new node takes a moment to connect.
        """
        if self.is_connected(node_id):
            return True
        self.retry_now(node_id)
        with trio.move_on_after(timeout_s):
            while not self.is_connected(node_id):  # noqa: ASYNC110 - the node may not even be a peer yet
                await trio.sleep(_CONNECTED_POLL_S)
        return self.is_connected(node_id)

    def peer_ephemeral_id(self, node_id: str) -> str | None:
        """Return the ephemeral id of the connected process that has this node id, or None if it is not connected."""
        peer = self._peers.get(node_id)
        return peer.connection.ephemeral_id if peer is not None and peer.connection is not None else None

    @property
    def peers(self) -> dict[str, Address]:
        """The addresses of the nodes that the transport knows, by node id."""
        return {node_id: peer.address for node_id, peer in self._peers.items()}

    @property
    def connected_peers(self) -> list[str]:
        """The ids of the other nodes to which a connection is open."""
        return [node_id for node_id, peer in list(self._peers.items()) if peer.connection is not None]

    @property
    def connection_count(self) -> int:
        """The number of open connections to and from other nodes. It may be read on any thread."""
        return len(self._incoming) + len(self.connected_peers)

    def retain_peers(self, node_ids: Collection[str]) -> None:
        """Forget all peers except these."""
        for node_id in [known for known in self._peers if known not in node_ids]:
            self.forget_peer(node_id)

    def add_peer(self, node_id: str, address: Address, *, protocol_level: int = 0) -> None:
        """Record a node's address, which the next connection to it uses.

        If the node's ``protocol_level`` is given, the connection is opened on demand. Otherwise it is opened now,
        because plans depend on the level and only the handshake can tell it.
        """
        if node_id == self.node_id:
            return
        peer = self._peers.get(node_id)
        if peer is None:
            peer = self._peers[node_id] = Peer(node_id, address)
        peer.protocol_level = protocol_level
        has_moved, peer.address = peer.address != address, address
        if has_moved and peer.connection is None and peer.scope is not None:
            self._connector.start(peer)
        elif not protocol_level or node_id in self._incoming.values():
            self.keep_connected(node_id)

    def forget_peer(self, node_id: str) -> None:
        """Close the connection to a peer and stop reconnecting to it."""
        peer = self._peers.pop(node_id, None)
        if peer is not None:
            if peer.scope is not None:
                peer.scope.cancel()
            self._connector.report_unreachable(peer)

    async def resolve(self, host: str) -> Sequence[str]:
        """Return all IP addresses of a host name. Raise OSError on failure."""
        return await self._network.resolve(host)

    async def connect(self, address: Address) -> str:
        """Connect to the node at the address, keep it as a peer and return its id.

        Raise HandshakeRefused or OSError on failure.
        """
        for known in self._peers.values():
            if known.address == address and known.connection is not None:
                return known.node_id
        connection = await self.handshakes.open(address, target_id="")
        peer = self._peers.setdefault(connection.peer_id, Peer(connection.peer_id, address))
        if peer.connection is not None:
            connection.wires.close("already connected")
        else:
            peer.address = address
            self._connector.start(peer, connection)
        return peer.node_id

    def keep_connected(self, node_id: str) -> None:
        """Open a connection to the peer unless one was asked for before, and keep it open from now on."""
        peer = self._peers.get(node_id)
        if peer is not None and peer.scope is None:
            self._connector.start(peer)

    def retry_now(self, node_id: str) -> None:
        """Connect to the peer immediately if it is not connected, skipping any back-off."""
        self.keep_connected(node_id)
        if node_id in self._peers:
            self._peers[node_id].retry_now.set()

    # --- incoming connections----------------------------------------------------------------------------------------

    async def _accept(self, listener: Listener, nursery: trio.Nursery) -> None:
        """Accept connections until cancelled, and serve each in its own task."""
        while True:
            nursery.start_soon(self._serve_incoming, Wire(await listener.accept()))

    async def _serve_incoming(self, wire: Wire) -> None:
        """Serve an accepted connection. Any process can open one, so an error closes only that connection."""
        try:
            await self._accept_and_serve(wire)
        except Exception:
            logger.exception("a connection to the transport port ended unexpectedly")
            wire.close("an internal error")

    async def _accept_and_serve(self, wire: Wire) -> None:
        """Perform the TLS and protocol handshakes on an accepted connection, then serve it until it closes."""
        # The connection in the other direction opens while the further wires arrive.
        accepted = await self.handshakes.accept(wire, on_hello=self.keep_connected)
        if accepted is None:
            return
        peer_id, wires = accepted
        incoming = IncomingConnection(
            wires,
            peer_id=peer_id,
            actions=self._actions,
            streams=self._streams,
            progress=self.progress,
            now=self._clock.monotonic,
        )
        wires.on_progress = partial(self._on_progress, incoming)
        self._incoming[incoming] = peer_id
        self.retry_now(peer_id)  # Whatever the peer sends is likely to need a message in return.
        try:
            await incoming.run(partial(self._report_incoming_closed, peer_id))
        finally:
            del self._incoming[incoming]

    def _report_incoming_closed(self, node_id: str) -> None:
        # The end of a short-lived probe beside the peer's lasting connection means nothing.
        if all(incoming.wires.reason for incoming in self._incoming if incoming.peer_id == node_id):
            run_callbacks(self._on_incoming_closed, node_id)
