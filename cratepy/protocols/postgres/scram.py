"""Implements the server side of SCRAM-SHA-256, in which a client proves that it knows a password without sending it.

The exchange has four messages, and this module does no I/O::

  client  n,,n=,r=<nonce>
  server  r=<extended nonce>,s=<salt>,i=<iterations>
  client  c=<header of the first message>,r=<extended nonce>,p=<proof>
  server  v=<signature>, which proves that the server knows the verifier

Sources: RFC 5802, RFC 7677; PostgreSQL docs, "SASL Authentication". The user name comes from the startup packet, not
from these messages.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Iterable
from typing import Final

from cratepy.errors import Unauthorized
from cratepy.model.catalog.passwords import Verifier

#: The client's first message. Its channel binding flag is n (client lacks support), y (client believes the server lacks
#: it) or p (required). The user name after it is ignored.
_FIRST: Final = re.compile(
    r"((?:[ny]|p=tls-server-end-point),(?:a=[^,]*)?,)(n=[^,]*,r=([\x21-\x2b\x2d-\x7e]+)(?:,[a-zA-Z]=[^,]*)*)"
)
_FINAL: Final = re.compile(r"(c=([^,]+),r=([^,]+)(?:,[a-zA-Z]=[^,]*)*),p=([^,]+)")


class ScramServer:
    """The server's state for one SCRAM exchange.

    ``nonce`` is the server's share of the nonce and must be unpredictable printable characters. ``binding`` is the hash
    of the connection's TLS certificate, or None without TLS. A proof for another certificate reveals a man in the
    middle.
    """

    def __init__(self, verifier: Verifier, nonce: str, binding: bytes | None = None) -> None:
        self._verifier = verifier
        self._binding = binding
        self._nonce = nonce
        self._header = self._client_first = self._server_first = ""
        #: The verifier that the client's proof has matched.
        self.proven: Verifier | None = None

    def first(self, message: str) -> str:
        """Process the client's first message and return the server's.

        Raise Unauthorized if it is malformed or its channel binding is wrong.
        """
        match = _FIRST.fullmatch(message)
        if match is None:
            raise Unauthorized("malformed SCRAM message, or one that wants another channel binding")
        self._header, self._client_first, nonce = match.groups()
        if self._binding is None and self._header.startswith("p"):
            raise Unauthorized("channel binding needs TLS")
        if self._binding is not None and self._header.startswith("y"):
            raise Unauthorized(
                "the client believes that this server has no channel binding: the connection may be intercepted"
            )
        self._nonce = nonce + self._nonce
        salt = base64.b64encode(self._verifier.salt).decode()
        self._server_first = f"r={self._nonce},s={salt},i={self._verifier.iterations}"
        return self._server_first

    def final(self, message: str, others: Iterable[Verifier] = ()) -> str | None:
        """Verify the client's proof and return the server's final message, or None if the password is wrong.

        ``others`` are further verifiers with the same salt that the proof may match. Raises Unauthorized if the message
        is malformed.
        """
        match = _FINAL.fullmatch(message)
        bound = self._binding if self._binding is not None and self._header.startswith("p") else b""
        if match is None or match[3] != self._nonce or _decode_base64(match[2]) != self._header.encode() + bound:
            raise Unauthorized("malformed SCRAM message")
        signed = f"{self._client_first},{self._server_first},{match[1]}".encode()
        proof = _decode_base64(match[4])
        if len(proof) != hashlib.sha256().digest_size:
            raise Unauthorized("malformed SCRAM message")
        for verifier in (self._verifier, *others):
            signature = hmac.digest(verifier.stored_key, signed, "sha256")
            client_key = (int.from_bytes(proof) ^ int.from_bytes(signature)).to_bytes(len(proof))
            if hmac.compare_digest(hashlib.sha256(client_key).digest(), verifier.stored_key):
                self.proven = verifier
                return f"v={base64.b64encode(hmac.digest(verifier.server_key, signed, 'sha256')).decode()}"
        return None


def _decode_base64(text: str) -> bytes:
    """Decode base64 strictly. Raise Unauthorized if it is malformed."""
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise Unauthorized("malformed SCRAM message") from error
