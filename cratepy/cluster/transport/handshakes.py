"""Opens and accepts the connections between nodes, up to the point at which they can carry requests.

The opening side sends a Hello (protocol version, cluster name, node ids), and gets a Welcome or a refusal. Both sides
log the reason for a refusal. With a :class:`TransportSecurity`, TLS comes first, so an unauthenticated peer can send
nothing else. Both sides also ask the :class:`Network` whether it admits the other's system user. Once the first socket
is welcomed, the connection's other sockets follow, each with its own handshake.

Each socket is a *wire*, and has a position in its connection, from 0 (:mod:`.wire_set`). A Hello gives that position as
``wire``, and the number that all wires of the connection share as ``connection``. That number is 0 from a node of an
earlier version, which has only one wire.

An *ephemeral id* identifies one run of a node's process. A *legacy* node knows only the transport key of earlier
versions, and is admitted only for a while after the last one was seen. So both sides tell each other how long ago that
was (``earlier_node_age_s``), and a legacy node itself sends None.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.transport.cluster_secret import LegacyNodeTracker
from cratepy.cluster.transport.connections import Action, OutgoingConnection
from cratepy.cluster.transport.handshake_slots import HandshakeSlots
from cratepy.cluster.transport.network import Address, Network
from cratepy.cluster.transport.security import SecureChannel, TransportSecurity
from cratepy.cluster.transport.unauthenticated import UnauthenticatedConnections
from cratepy.cluster.transport.wire import Wire, WireBroken
from cratepy.cluster.transport.wire_set import WIRE_COUNT, ArrivingWires, WireSet
from cratepy.errors import Condition
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.protocols.node.frames import FrameError, Kind
from cratepy.protocols.node.messages import Hello, Refused, Welcome, decode_body, rejection_reason
from cratepy.runtime.tasks import run_in_turns

logger = logging.getLogger(__name__)

#: The time for connecting to another node, and for the handshake with it.
TRANSPORT_CONNECT_TIMEOUT_S: Final = 3.0
TRANSPORT_HANDSHAKE_TIMEOUT_S: Final = 10.0
#: Unauthenticated transport connections. Above this number the oldest is closed.
TRANSPORT_STRANGERS_MAX: Final = 256
#: A connection is dropped if sent bytes stay unacknowledged for this long.
TRANSPORT_SILENCE_S: Final = 10.0
#: The reason with which a process refuses its own connection.
REACHED_ITSELF = "it is this node's own address"
_SECRET_HINT: Final = (
    "if a node there has a [cluster.secret] or runs as another system user, both need the same [cluster.secret]"
)
_encode = msgspec.msgpack.Encoder().encode


class HandshakeRefused(Condition):
    """Raised when either side refuses a connection during the handshake. The message gives the reason."""


class Handshakes:
    """Performs both sides of the handshake for one node."""

    def __init__(
        self,
        *,
        node_id: str,
        ephemeral_id: str,
        cluster_name: str,
        cluster_uuid: Callable[[], str],
        security: TransportSecurity | None,
        network: Network,
        legacy_nodes: LegacyNodeTracker,
        batched_actions: dict[str, Action],
    ) -> None:
        self._node_id = node_id
        self._ephemeral_id = ephemeral_id
        self._cluster_name = cluster_name
        #: Nodes of another cluster are refused, so that their votes and states cannot affect this one.
        self._cluster_uuid = cluster_uuid
        #: Secures new connections. It is replaced when the certificate is renewed.
        self.security = security
        self._network = network
        self._legacy_nodes = legacy_nodes
        self._batched_actions = batched_actions
        #: Connections that have not finished their handshake.
        self._unauthenticated = UnauthenticatedConnections()
        # Limits the handshakes that this node opens at a time.
        self._slots = HandshakeSlots()
        self._arriving = ArrivingWires()
        self._last_connection = 0

    # --- the opening side --------------------------------------------------------------------------------------------

    async def open(self, address: Address, *, target_id: str) -> OutgoingConnection:
        """Open a connection to the address and perform the handshake. Raise OSError or HandshakeRefused on failure."""
        number = self._number_connection()
        wires = {0: await self._connect_wire(address)}
        try:
            async with self._slots.acquire():
                with _fail_after(TRANSPORT_HANDSHAKE_TIMEOUT_S, address):
                    welcome = await self._initiate_handshake(wires[0], target_id, number, 0)
                    if welcome.has_separate_wires:
                        await self._open_other_wires(wires, address, welcome.node_id, number)
        except BaseException as error:
            for wire in wires.values():
                wire.close("handshake failed")
            if not isinstance(error, (WireBroken, FrameError)):
                raise
            hint = "" if self.security else f"; {_SECRET_HINT}"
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
            cluster_name=self._cluster_name,
            node_id=self._node_id,
            ephemeral_id=self._ephemeral_id,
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
        # Otherwise any user could listen at the address of a node that is down, and be sent its rows.
        if not await self._network.admits(wire.stream):
            raise HandshakeRefused(f"no program of this system user answers there; {_SECRET_HINT}")
        welcome = decode_body(frames[0].body, Welcome)
        wire.decoder.body_bytes_max = limits.TRANSPORT_FRAME_BYTES_MAX
        wire.detect_silence(TRANSPORT_SILENCE_S)
        return welcome

    # --- the accepting side ------------------------------------------------------------------------------------------

    async def accept(self, wire: Wire, *, on_hello: Callable[[str], None]) -> tuple[str, WireSet] | None:
        """Perform the TLS and protocol handshakes on an accepted socket. Return the peer's id and all its wires.

        Return None if the handshake fails, or if the socket is a further wire of another call's connection.
        ``on_hello`` gets the peer's id before the wait for those further wires.
        """
        hello: Hello | None = None
        wires: WireSet | None = None
        with trio.move_on_after(TRANSPORT_HANDSHAKE_TIMEOUT_S) as scope:
            # If too many handshakes are pending, the scope of the oldest is cancelled.
            forget = self._unauthenticated.add(scope, at_most=TRANSPORT_STRANGERS_MAX)
            try:
                if not await self._network.admits(wire.stream):
                    raise WireBroken("the peer is no program of this system user")
                if self.security is not None:
                    context = self.security.select_server_context(allow_legacy=self._legacy_nodes.are_expected)
                    await wire.start_tls(SecureChannel(context, is_server=True))
                hello = await self._accept_handshake(wire)
                if hello is not None and not hello.wire:  # The task of the first wire serves all of them.
                    wires = await self._collect_wires(hello, wire, on_hello)
            except (WireBroken, FrameError) as error:
                hello = None
                logger.debug("a connection ended in the handshake: %s", error)
            finally:
                forget()
                if hello is None:
                    wire.close("no handshake")
        if hello is None or wires is None:
            return None
        return hello.node_id, wires

    async def _collect_wires(self, hello: Hello, first: Wire, on_hello: Callable[[str], None]) -> WireSet:
        """Return all wires of an accepted connection, once they have arrived."""
        if not hello.connection:
            return WireSet([first], is_opener=False)
        on_hello(hello.node_id)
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
            hello, cluster_name=self._cluster_name, node_id=self._node_id, cluster_uuid=self._cluster_uuid()
        )
        if reason is not None:
            if hello.ephemeral_id == self._ephemeral_id:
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
            cluster_name=self._cluster_name,
            node_id=self._node_id,
            ephemeral_id=self._ephemeral_id,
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
