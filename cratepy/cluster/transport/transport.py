"""Sends requests and streams from this node to any other node, addressed by node id.

A node opens at most one connection to each other node, and accepts one from it. A node's requests and their replies use
the connection that it opened. So its requests never queue behind a peer's, and its own connection shows whether it can
reach the peer (CrateDB: TransportService, ConnectionManager). A request fails immediately when the peer is gone.
Each connection has separate sockets for coordination, small requests and bulk data.

A connection is opened on demand: when the first message is sent to a peer, or when the peer connects to this node.
Until that attempt has ended the peer is presumed to be reachable, and messages wait. From then on the connection is
kept.

A connection starts with a handshake (protocol version, cluster name, node ids), and both sides log the reason for a
refusal. With a :class:`TransportSecurity`, TLS comes first, so an unauthenticated peer can send nothing else. Lost
connections to peers are reopened with bounded back-off. A request to the local node calls the handler directly.
"""

from __future__ import annotations

import errno
import inspect
import logging
import math
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from types import NoneType
from typing import Any, Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.transport.cluster_secret import LegacyNodeTracker
from cratepy.cluster.transport.connections import Action, Handler, IncomingConnection, OutgoingConnection, report_bug
from cratepy.cluster.transport.handshake_slots import HandshakeSlots
from cratepy.cluster.transport.network import Address, Listener, Network, TcpNetwork
from cratepy.cluster.transport.progress import PROGRESS_INTERVAL_S, Progress
from cratepy.cluster.transport.security import SecureChannel, TransportSecurity
from cratepy.cluster.transport.streams import StreamReceiver as StreamReceiver
from cratepy.cluster.transport.streams import StreamRegistry, local_stream, refused_stream
from cratepy.cluster.transport.streams import StreamSender as StreamSender
from cratepy.cluster.transport.unauthenticated import UnauthenticatedConnections
from cratepy.cluster.transport.wire import Wire, WireBroken
from cratepy.cluster.transport.wire_set import WIRE_COUNT, ArrivingWires, WireSet
from cratepy.errors import Condition, CrateError, PeerUnavailable, RequestTimeout
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.protocols.node.frames import FrameError, Kind
from cratepy.protocols.node.messages import Hello, Refused, Welcome, decode_body, rejection_reason
from cratepy.runtime.clock import Clock
from cratepy.runtime.future import Future
from cratepy.runtime.tasks import run_in_turns
from cratepy.support.decoders import make_msgpack_decoder

logger = logging.getLogger(__name__)

#: The time for connecting to another node, and for the handshake with it.
TRANSPORT_CONNECT_TIMEOUT_S: Final = 3.0
TRANSPORT_HANDSHAKE_TIMEOUT_S: Final = 10.0
#: One-way requests that wait for the first connection to a peer.
TRANSPORT_UNSENT_MAX: Final = 256
#: Unauthenticated transport connections. Above this number the oldest is closed.
TRANSPORT_STRANGERS_MAX: Final = 256
#: A connection is dropped if sent bytes stay unacknowledged for this long.
TRANSPORT_SILENCE_S: Final = 10.0
#: The first and the longest delay between attempts to reconnect to a peer.
RECONNECT_FIRST_S: Final = 0.05
RECONNECT_MAX_S: Final = 1.0
_encode = msgspec.msgpack.Encoder().encode
#: The polling interval while waiting for a peer to connect.
_CONNECTED_POLL_S = 0.01
#: The interval between heartbeats, and between checks for expired streams, expired requests and legacy nodes.
_SWEEP_S = 5.0
#: The reason with which a process refuses its own connection.
REACHED_ITSELF = "it is this node's own address"


class HandshakeRefused(Condition):
    """Raised when either side refuses a connection during the handshake. The message gives the reason."""


class _Peer:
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
        #: Secures new connections. It is replaced when the certificate is renewed.
        self.security = security
        self._legacy_nodes = LegacyNodeTracker(clock)
        #: Nodes of another cluster are refused, so that their votes and states cannot affect this one.
        self._cluster_uuid = cluster_uuid
        #: Connections that have not finished their handshake.
        self._unauthenticated = UnauthenticatedConnections()
        self._handshakes = HandshakeSlots()
        self._bind_ports = bind_ports
        self._clock = clock
        self._actions: dict[str, Action] = {}
        self._batched_actions: dict[str, Action] = {}
        self._decoders: dict[type, msgspec.msgpack.Decoder[Any]] = {}
        self._peers: dict[str, _Peer] = {}
        #: The open connections from other nodes, with the id of each node.
        self._incoming: dict[IncomingConnection, str] = {}
        self._arriving = ArrivingWires()
        self._last_connection = 0
        #: The slow transfers that this node takes part in.
        self.progress = Progress()
        self._delay_reported_at = -math.inf
        self._streams = StreamRegistry()
        self._on_connect: list[Callable[[str], None]] = []
        self._on_disconnect: list[Callable[[str], None]] = []
        self._on_incoming_closed: list[Callable[[str], None]] = []
        self._on_stream_lost: list[Callable[[str, str], None]] = []
        self._nursery: trio.Nursery | None = None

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
        self._on_connect.append(callback)

    def on_disconnect(self, callback: Callable[[str], None]) -> None:
        """Register a callback that gets the node id whenever the connection to a peer has broken.

        Requests in flight have failed by then.
        """
        self._on_disconnect.append(callback)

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
        self._on_stream_lost.append(callback)

    async def run(self, *, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept connections and keep peers connected until cancelled.

        The listening port is reported through ``task_status``.
        """
        listener = self._network.listen(self._bind_host, self._bind_ports)
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                self.port = listener.port
                for peer in self._peers.values():
                    if peer.scope is not None:
                        self._start_connecting(peer)
                nursery.start_soon(self._sweep)
                task_status.started(self.port)
                await self._accept(listener, nursery)
        finally:
            self._nursery = None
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
            except (CrateError, Condition):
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
            peer = self._peers[node_id] = _Peer(node_id, address)
        peer.protocol_level = protocol_level
        has_moved, peer.address = peer.address != address, address
        if has_moved and peer.connection is None and peer.scope is not None:
            self._start_connecting(peer)
        elif not protocol_level or node_id in self._incoming.values():
            self.keep_connected(node_id)

    def forget_peer(self, node_id: str) -> None:
        """Close the connection to a peer and stop reconnecting to it."""
        peer = self._peers.pop(node_id, None)
        if peer is not None:
            if peer.scope is not None:
                peer.scope.cancel()
            self._on_unreachable(peer)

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
        connection = await self._open(address, target_id="")
        peer = self._peers.setdefault(connection.peer_id, _Peer(connection.peer_id, address))
        if peer.connection is not None:
            connection.wires.close("already connected")
        else:
            peer.address = address
            self._start_connecting(peer, connection)
        return peer.node_id

    def keep_connected(self, node_id: str) -> None:
        """Open a connection to the peer unless one was asked for before, and keep it open from now on."""
        peer = self._peers.get(node_id)
        if peer is not None and peer.scope is None:
            self._start_connecting(peer)

    def retry_now(self, node_id: str) -> None:
        """Connect to the peer immediately if it is not connected, skipping any back-off."""
        self.keep_connected(node_id)
        if node_id in self._peers:
            self._peers[node_id].retry_now.set()

    def _start_connecting(self, peer: _Peer, connection: OutgoingConnection | None = None) -> None:
        """Start the task that keeps a peer connected, beginning with ``connection`` if there is one.

        It replaces the peer's earlier task, and requests wait for its first attempt.
        """
        if peer.scope is not None:
            peer.scope.cancel()
        peer.scope = trio.CancelScope()
        if not peer.is_untried:
            peer.was_tried = trio.Event()
        if self._nursery is not None:
            self._nursery.start_soon(self._reconnect_until_cancelled, peer, peer.scope, connection)

    async def _reconnect_until_cancelled(
        self, peer: _Peer, scope: trio.CancelScope, connection: OutgoingConnection | None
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
                    self._on_unreachable(peer)
                else:
                    backoff_s = RECONNECT_FIRST_S
                    await self._serve(peer, connection)
                    connection = None
                peer.retry_now = trio.Event()
                with trio.move_on_after(backoff_s * (0.5 + self._clock.random())):
                    await peer.retry_now.wait()
                backoff_s = min(backoff_s * 2, RECONNECT_MAX_S)
        if connection is not None:
            connection.wires.close("the peer was removed")

    async def _serve(self, peer: _Peer, connection: OutgoingConnection) -> None:
        """Run an outgoing connection until it breaks, and call the connect and disconnect callbacks."""
        peer.connection = connection
        connection.wires.on_progress = partial(self._on_progress, connection)
        peer.was_tried.set()
        for action, payload in peer.unsent:
            connection.notify(action, payload)
        peer.unsent.clear()
        self._run_callbacks(self._on_connect, peer.node_id)
        try:
            await connection.run()
        finally:
            peer.connection = None
            logger.info("connection to node %s ended: %s", peer.node_id, connection.wires.reason)
            for key in connection.unconfirmed_streams:
                for callback in self._on_stream_lost:
                    callback(peer.node_id, key)
            self._run_callbacks(self._on_disconnect, peer.node_id)
            if self.is_connected(peer.node_id):
                # A new connection opened before this disconnect was reported. The last callback must reflect that.
                self._run_callbacks(self._on_connect, peer.node_id)

    @staticmethod
    def _run_callbacks(callbacks: Sequence[Callable[[str], None]], node_id: str) -> None:
        for callback in callbacks:
            callback(node_id)

    async def _try_open(self, peer: _Peer) -> OutgoingConnection | None:
        """Connect to a peer, or return None if it is unreachable or refuses the handshake."""
        try:
            connection = await self._open(peer.address, target_id=peer.node_id)
        except OSError:
            return None
        except HandshakeRefused as refused:
            if str(refused) != peer.refusal:  # log each reason once, since the attempt is repeated
                logger.warning("node %s at %s:%d: %s", peer.node_id, *peer.address, refused)
            peer.refusal = str(refused)
            return None
        peer.refusal = ""
        return connection

    def _on_unreachable(self, peer: _Peer) -> None:
        """Fail the requests that wait for the first connection to a peer, and report its unsent messages as lost."""
        peer.was_tried.set()
        if peer.unsent:
            peer.unsent.clear()
            self._run_callbacks(self._on_disconnect, peer.node_id)

    # --- handshakes --------------------------------------------------------------------------------------------------

    async def _open(self, address: Address, *, target_id: str) -> OutgoingConnection:
        """Open a connection to the address and perform the handshake. Raise OSError or HandshakeRefused on failure."""
        number = self._number_connection()
        wires = {0: await self._connect_wire(address)}
        try:
            async with self._handshakes.acquire():
                with _fail_after(TRANSPORT_HANDSHAKE_TIMEOUT_S, address):
                    welcome = await self._initiate_handshake(wires[0], target_id, number, 0)
                    if welcome.has_separate_wires:
                        await self._open_other_wires(wires, address, welcome.node_id, number)
        except BaseException as error:
            for wire in wires.values():
                wire.close("handshake failed")
            if not isinstance(error, (WireBroken, FrameError)):
                raise
            hint = "" if self.security else "; if there is a node with a [cluster.secret], this one needs the same"
            raise HandshakeRefused(f"no cratepy transport answers there: {error}{hint}") from error
        age_s = welcome.earlier_node_age_s
        self._legacy_nodes.record_sighting(age_s)
        return OutgoingConnection(
            WireSet([wires[position] for position in sorted(wires)], is_opener=True),
            peer_id=welcome.node_id,
            ephemeral_id=welcome.ephemeral_id,
            is_legacy=age_s is None,
            messages=welcome.messages,
            batched_actions=self._batched_actions,
        )

    def _number_connection(self) -> int:
        """Return a new number, by which the peer recognizes the wires that belong together."""
        self._last_connection += 1
        return self._last_connection

    async def _connect_wire(self, address: Address) -> Wire:
        with _fail_after(TRANSPORT_CONNECT_TIMEOUT_S, address):
            return Wire(await self._network.connect(address))

    async def _open_other_wires(self, wires: dict[int, Wire], address: Address, target_id: str, number: int) -> None:
        """Open the remaining wires of a connection concurrently, add them to ``wires``, and raise the first error."""

        async def open_wire(position: int) -> None:
            wires[position] = await self._connect_wire(address)
            await self._initiate_handshake(wires[position], target_id, number, position)

        await run_in_turns(range(1, WIRE_COUNT), open_wire, tasks=WIRE_COUNT - 1)

    async def _initiate_handshake(self, wire: Wire, target_id: str, number: int, position: int) -> Welcome:
        """Perform the opening side of the handshake and return the peer's Welcome.

        Raise HandshakeRefused if it refuses.
        """
        if self.security is not None:
            await wire.start_tls(SecureChannel(self.security.client, is_server=False))
        hello = Hello(
            cluster_name=self.cluster_name,
            node_id=self.node_id,
            ephemeral_id=self.ephemeral_id,
            target_id=target_id,
            cluster_uuid=self._cluster_uuid(),
            earlier_node_age_s=self._legacy_nodes.age_s,
            connection=number,
            wire=position,
        )
        wire.send(Kind.HELLO, 0, _encode(hello))
        frames = await wire.read()
        if frames[0].kind is Kind.REFUSED:
            raise HandshakeRefused(f"refused: {decode_body(frames[0].body, Refused).reason}")
        if len(frames) != 1 or frames[0].kind is not Kind.WELCOME:
            raise FrameError(f"unexpected {frames[0].kind.name} frame in reply to the handshake")
        welcome = decode_body(frames[0].body, Welcome)
        wire.decoder.body_bytes_max = limits.TRANSPORT_FRAME_BYTES_MAX
        wire.detect_silence(TRANSPORT_SILENCE_S)
        return welcome

    async def _accept(self, listener: Listener, nursery: trio.Nursery) -> None:
        """Accept connections until cancelled, and serve each in its own task."""
        while True:
            nursery.start_soon(self._serve_incoming, Wire(await listener.accept()))

    async def _serve_incoming(self, wire: Wire) -> None:
        """Serve an accepted connection. Any process can open one, so an error closes only that connection."""
        try:
            await self._shake_hands_and_serve(wire)
        except Exception:
            logger.exception("a connection to the transport port ended unexpectedly")
            wire.close("an internal error")

    async def _shake_hands_and_serve(self, wire: Wire) -> None:
        """Perform the TLS and protocol handshakes on an accepted connection, then serve it until it closes."""
        hello: Hello | None = None
        wires: WireSet | None = None
        with trio.move_on_after(TRANSPORT_HANDSHAKE_TIMEOUT_S) as scope:
            forget = self._unauthenticated.add(scope, at_most=TRANSPORT_STRANGERS_MAX)
            try:
                if self.security is not None:
                    context = self.security.select_server_context(allow_legacy=self._legacy_nodes.are_expected)
                    await wire.start_tls(SecureChannel(context, is_server=True))
                hello = await self._accept_handshake(wire)
                if hello is not None and not hello.wire:  # The task of the first wire serves all of them.
                    wires = await self._collect_wires(hello, wire)
            except (WireBroken, FrameError) as error:
                hello = None
                logger.debug("a connection ended in the handshake: %s", error)
            finally:
                forget()
                if hello is None:
                    wire.close("no handshake")
        if hello is not None and wires is not None:
            incoming = IncomingConnection(
                wires,
                peer_id=hello.node_id,
                actions=self._actions,
                streams=self._streams,
                progress=self.progress,
                now=self._clock.monotonic,
            )
            wires.on_progress = partial(self._on_progress, incoming)
            self._incoming[incoming] = hello.node_id
            self.retry_now(hello.node_id)  # Whatever the peer sends is likely to need a message in return.
            try:
                await incoming.run(partial(self._report_incoming_closed, hello.node_id))
            finally:
                del self._incoming[incoming]

    def _report_incoming_closed(self, node_id: str) -> None:
        # The end of a short-lived probe beside the peer's lasting connection means nothing.
        if all(incoming.wires.reason for incoming in self._incoming if incoming.peer_id == node_id):
            self._run_callbacks(self._on_incoming_closed, node_id)

    async def _collect_wires(self, hello: Hello, first: Wire) -> WireSet:
        """Return all wires of an accepted connection, once they have arrived."""
        if not hello.connection:
            return WireSet([first], is_opener=False)
        self.keep_connected(hello.node_id)  # The connection in the other direction opens meanwhile.
        return await self._arriving.collect((hello.ephemeral_id, hello.connection), first)

    async def _accept_handshake(self, wire: Wire) -> Hello | None:
        """Perform the accepting side of the handshake. Return the peer's Hello, or None after refusing the peer.

        Raise WireBroken or FrameError on failure.
        """
        frames = await wire.read()
        if len(frames) != 1 or frames[0].kind is not Kind.HELLO:
            raise FrameError(f"expected a HELLO frame, got {frames[0].kind.name}")
        hello = decode_body(frames[0].body, Hello)
        reason = rejection_reason(
            hello, cluster_name=self.cluster_name, node_id=self.node_id, cluster_uuid=self._cluster_uuid()
        )
        if reason is not None:
            if hello.ephemeral_id == self.ephemeral_id:
                reason = REACHED_ITSELF
            else:
                logger.warning("refused a connection from node %s: %s", hello.node_id, reason)
            wire.send(Kind.REFUSED, 0, _encode(Refused(reason)))
            return None
        wire.decoder.body_bytes_max = limits.TRANSPORT_FRAME_BYTES_MAX
        wire.detect_silence(TRANSPORT_SILENCE_S)
        self._legacy_nodes.record_sighting(hello.earlier_node_age_s)
        if hello.wire:
            self._arriving.add((hello.ephemeral_id, hello.connection), hello.wire, wire)
        welcome = Welcome(
            cluster_name=self.cluster_name,
            node_id=self.node_id,
            ephemeral_id=self.ephemeral_id,
            earlier_node_age_s=self._legacy_nodes.age_s,
            messages=PROTOCOL_LEVEL,
            has_separate_wires=bool(hello.connection),
        )
        wire.send(Kind.WELCOME, 0, _encode(welcome))
        return hello


@contextmanager
def _fail_after(timeout_s: float, address: Address) -> Iterator[None]:
    """Cancel a step of connecting to the address after the timeout, and raise TimeoutError."""
    with trio.move_on_after(timeout_s) as scope:
        yield
    if scope.cancelled_caught:
        raise TimeoutError(errno.ETIMEDOUT, f"no connection to {address[0]}:{address[1]} in time")
