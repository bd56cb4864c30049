"""Authenticates nodes on the transport port with mutual TLS, based on certificate files or a shared secret.

With files (``ssl.transport.mode: on``), every node presents a certificate from the cluster's own authority. With a
secret, it proves that it knows the secret (:mod:`cratepy.cluster.transport.cluster_secret`). A peer with neither cannot
finish the handshake in either direction. Both use TLS 1.3, with fresh keys per connection and no replay or downgrade.
Plaintext is used on loopback or on request (``transport.insecure``).

:class:`SecureChannel` holds the TLS state of one connection and does no I/O.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.support.records import dataclass

_READ_BYTES: Final = 256 * 1024


class SecurityError(CrateError):
    """Raised when the transport cannot be secured as configured. The node then refuses to start."""

    code, sqlstate, label = 4000, "22023", "SettingsException"


@dataclass(frozen=True, slots=True)
class TransportSecurity:
    """The server and client contexts for mutual TLS between nodes."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    #: For the log: ``TLS with certificates`` or ``TLS from the cluster secret``.
    name: str
    #: The server context for nodes of earlier versions, used while the cluster has any.
    legacy_server: ssl.SSLContext | None = None
    #: The reason why the secret is easy to guess; empty if it is strong enough.
    weakness: str = ""

    def select_server_context(self, *, allow_legacy: bool) -> ssl.SSLContext:
        """Return the TLS context for an incoming connection.

        ``allow_legacy`` means that the client may be of an earlier version.
        """
        return self.legacy_server if allow_legacy and self.legacy_server is not None else self.server


def from_files(*, certificate: Path, key: Path, authority: Path) -> TransportSecurity:
    """Build the TLS contexts from PEM files: this node's certificate and key, and the authority that signed all nodes'
    certificates.

    Raise SecurityError if the files cannot be used.
    """
    try:
        trusted = authority.read_text()
        server, client = (
            tls_context(side, certificate=certificate, key=key, trusted=trusted)
            for side in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT)
        )
        return TransportSecurity(server, client, "TLS with certificates")
    except (OSError, ssl.SSLError, ValueError) as error:
        raise SecurityError(f"cannot use {certificate}, {key} and {authority} for the transport: {error}") from error


def explain_tls_error(error: ssl.SSLError) -> str:
    """Return a message for the operator that names the likely cause of a failed TLS handshake between nodes."""
    reason = error.reason or str(error)
    if "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
        return f"{reason}: the nodes have not the same [cluster.secret], or certificates of different authorities"
    if "WRONG_VERSION" in reason or "UNKNOWN_PROTOCOL" in reason:
        return f"{reason}: the other side does not speak TLS, a node there has no [cluster.secret]"
    return reason


def tls_context(side: int, *, certificate: Path, key: Path, trusted: str) -> ssl.SSLContext:
    """Build the TLS 1.3 context for one side of mutual TLS.

    ``trusted`` is PEM text. Raise OSError or ssl.SSLError on failure.
    """
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # nodes are identified by id and may have any address
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=trusted)
    context.load_cert_chain(certificate, key)
    return context


def is_loopback(host: str) -> bool:
    """Return True if the host is a loopback address or ``localhost``."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


class SecureChannel:
    """The TLS state of one connection.

    It converts between plaintext and socket bytes, does no I/O, and raises ssl.SSLError.
    """

    def __init__(self, context: ssl.SSLContext, *, is_server: bool) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)

    def handshake(self, received: bytes) -> tuple[bytes, bool]:
        """Advance the handshake with the received bytes.

        Return the bytes to send, and True if this side has finished.
        """
        self._incoming.write(received)
        try:
            self._tls.do_handshake()
            is_done = True
        except ssl.SSLWantReadError:
            is_done = False
        return self._outgoing.read(), is_done

    @property
    def alert(self) -> bytes:
        """The pending TLS alert to send to the peer after a failed handshake."""
        return self._outgoing.read()

    def encrypt(self, buffers: Iterable[memoryview]) -> bytes:
        """Encrypt the buffers and return all TLS bytes that are ready to be sent."""
        for buffer in buffers:
            if len(buffer):
                self._tls.write(buffer)
        return self._outgoing.read()

    def decrypt(self, received: bytes) -> bytes:
        """Feed in received bytes and return the plaintext of all complete records, which may be empty.

        An empty result does not signal a closed peer; the socket reports that.
        """
        self._incoming.write(received)
        parts = []
        while True:
            try:
                part = self._tls.read(_READ_BYTES)
            except ssl.SSLWantReadError, ssl.SSLZeroReturnError:
                break
            if not part:
                break
            parts.append(part)
        return b"".join(parts)

    @property
    def peer_name(self) -> str | None:
        """The common name in the peer's verified certificate, or None if there is no certificate or no such name."""
        subject: Any = (self._tls.getpeercert() or {}).get("subject", ())
        return next((str(value) for part in subject for key, value in part if key == "commonName"), None)

    @property
    def protocol(self) -> str | None:
        """The application protocol negotiated with ALPN, or None if none was."""
        return self._tls.selected_alpn_protocol()

    def take_pending_output(self) -> bytes:
        """Return and clear the bytes that TLS itself needs to send after a read, such as key updates."""
        return self._outgoing.read()
