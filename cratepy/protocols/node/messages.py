"""Defines the bodies of the transport's own frames: the handshake, the request header and errors.

The payload of a request is defined by the code that registers its action. Bodies are msgpack and are decoded into typed
Structs, so malformed bytes raise an error and never give a half-filled object.
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from cratepy.protocols.node.frames import PROTOCOL_VERSION, FrameError
from cratepy.support.decoders import make_msgpack_decoder

_REQUEST_HEAD: Final = struct.Struct(">IB")


class Hello(msgspec.Struct, frozen=True, kw_only=True):
    """The first frame from the connecting node.

    ``target_id`` is the node it wants, or empty if it only knows an address.
    """

    protocol_version: int = PROTOCOL_VERSION
    cluster_name: str
    node_id: str
    ephemeral_id: str
    target_id: str = ""
    #: The cluster that the node permanently belongs to, or empty if it has not joined one.
    cluster_uuid: str = ""
    #: Seconds since the sender last saw a node that only knows the transport key of earlier versions. Such nodes omit
    #: this.
    earlier_node_age_s: float | None = None
    #: The sender's number for a connection of separate wires, or 0 if it has one wire, and the position of this wire.
    connection: int = 0
    wire: int = 0


class Welcome(msgspec.Struct, frozen=True, kw_only=True):
    """The accepting node's reply to a :class:`Hello`."""

    protocol_version: int = PROTOCOL_VERSION
    cluster_name: str
    node_id: str
    ephemeral_id: str
    earlier_node_age_s: float | None = None
    #: The node's protocol level (see ``capabilities.py``). Nodes that omit it are at level 1.
    messages: int = 1
    #: True if the node waits for the other wires of the connection. Earlier versions use one for everything.
    has_separate_wires: bool = False


class Refused(msgspec.Struct, frozen=True):
    """The reason why a connection is rejected, for the other node's log."""

    reason: str


class WireError(msgspec.Struct, frozen=True, array_like=True):
    """An error class of :mod:`cratepy.errors` by name, and its message."""

    name: str
    message: str


class StreamOpen(msgspec.Struct, frozen=True, array_like=True):
    """The body of the frame that opens a stream to the receiver identified by ``key``."""

    key: str


class StreamEnd(msgspec.Struct, frozen=True, array_like=True):
    """The body of the frame that ends a stream. ``error`` is None if the stream is complete."""

    error: WireError | None = None


def rejection_reason(hello: Hello, *, cluster_name: str, node_id: str, cluster_uuid: str = "") -> str | None:
    """Return the reason to reject a connecting node's Hello, or None to accept it."""
    if hello.protocol_version != PROTOCOL_VERSION:
        return f"protocol version {hello.protocol_version} is not {PROTOCOL_VERSION}, the one of this node"
    if hello.cluster_name != cluster_name:
        return f"cluster name [{hello.cluster_name}] is not [{cluster_name}], the one of this node"
    if hello.node_id == node_id:
        return f"node id {node_id} is this node's own: a node that reached itself, or a copied data directory"
    if hello.target_id and hello.target_id != node_id:
        return f"this is node {node_id}, not {hello.target_id}"
    if hello.cluster_uuid and cluster_uuid and hello.cluster_uuid != cluster_uuid:
        return (
            f"it is a node of cluster {cluster_uuid}, but this node belongs to cluster {hello.cluster_uuid} and "
            "never joins "
            "another; to move it, stop it and run `cratepy node detach-cluster`, or give it an empty data directory"
        )
    return None


def encode_request(action: str, timeout_ms: float, payload: bytes) -> bytes:
    """Encode a request body as ``u32 timeout_ms, u8 length, action, payload``.

    The layout is fixed instead of msgpack because every request has to be decoded. An infinite timeout is sent as the
    longest one, about 50 days.
    """
    name = action.encode()
    assert 0 < len(name) < 256
    return _REQUEST_HEAD.pack(round(min(timeout_ms, 0xFFFFFFFF)), len(name)) + name + payload


def decode_request(body: bytes) -> tuple[str, int, memoryview]:
    """Decode a request body into its action, timeout in milliseconds and payload.

    Raise FrameError if it is malformed.
    """
    if len(body) < _REQUEST_HEAD.size:
        raise FrameError("a request frame is shorter than its header")
    timeout_ms, length = _REQUEST_HEAD.unpack_from(body)
    end = _REQUEST_HEAD.size + length
    if len(body) < end:
        raise FrameError("a request frame ends within its action name")
    try:
        action = body[_REQUEST_HEAD.size : end].decode()
    except UnicodeDecodeError as error:
        raise FrameError("the action name of a request frame is not valid UTF-8") from error
    return action, timeout_ms, memoryview(body)[end:]


def decode_body[T](body: bytes, message_type: type[T]) -> T:
    """Decode a msgpack body into the given Struct type. Raise FrameError if it does not match."""
    try:
        return make_msgpack_decoder(message_type).decode(body)
    except msgspec.MsgspecError as error:
        raise FrameError(f"not a {message_type.__name__}: {error}") from error
