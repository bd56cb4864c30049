"""Sets up mutual TLS from ``cluster.secret``: each node derives the same keys from it and trusts no others.

Any client that reaches the transport port receives a certificate and can test guesses of the secret offline. The key is
therefore derived with scrypt, so that each guess costs as much as the derivation at node start.

Earlier versions derived the key with HKDF, which can be guessed thousands of times faster. Such legacy nodes are still
supported (docs/architecture/clients.md#authentication-between-nodes). A server presents the legacy certificate only
while the cluster has legacy nodes (:class:`LegacyNodeTracker`). A client speaks only after the server has proven that
it knows the secret, so it trusts both certificates and presents one that both versions trust.
"""

from __future__ import annotations

import datetime
import hashlib
import itertools
import logging
import re
import ssl
from typing import TYPE_CHECKING, Final

from cratepy.cluster.transport.security import SecurityError, TransportSecurity, tls_context
from cratepy.limits import MIB
from cratepy.runtime.clock import Clock
from cratepy.runtime.portability import private_file

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.x509 import Certificate

logger = logging.getLogger(__name__)

#: How long after the last one was seen a node that only knows the transport key of earlier versions may still rejoin.
EARLIER_NODES_S: Final = 86_400.0

SECRET_CHARS_MIN: Final = 16
#: What a strong secret needs: this many distinct characters, and this many characters outside well-known words,
#: sequences and repetitions.
_DISTINCT_CHARS_MIN: Final = 6
_UNPREDICTABLE_CHARS_MIN: Final = 8
_CHECKED_CHARS_MAX: Final = 200
_WELL_KNOWN: Final = re.compile(
    (
        r"password|passwort|passwd|secret|cratepy|cratedb|crate|cluster|change|welcome|default|example|admin|login|"
        r"letmein|test|node|root|user|pass|key|my|me"
    ),
    re.IGNORECASE,
)
_CHARACTER_SEQUENCES: Final = (
    "0123456789abcdefghijklmnopqrstuvwxyz",
    "1234567890",
    "qwertyuiop",
    "asdfghjkl",
    "zxcvbnm",
    "qwertzuiop",
)

#: All nodes must derive the same key, so the salt is public and fixed.
_SALT: Final = b"cratepy transport key 2"
#: This cost takes 16 MiB and about 60 ms on one core.
_SCRYPT_COST: Final = 2**14
_LEGACY_KEY_INFO: Final = b"cratepy transport key 1"


def find_weakness(secret: str) -> str:
    """Return the reason why the secret is easy to guess, or an empty string if it is strong enough."""
    if len(set(secret)) < _DISTINCT_CHARS_MIN:
        return f"it has less than {_DISTINCT_CHARS_MIN} different characters"
    rest = re.sub(
        r"(.+?)\1+", r"\1", _WELL_KNOWN.sub("", secret[:_CHECKED_CHARS_MAX])
    )  # a repeated substring counts once
    unknown = len(rest) - sum(_are_adjacent(first, second) for first, second in itertools.pairwise(rest))
    if unknown < _UNPREDICTABLE_CHARS_MIN:
        return "it is made of well-known words, repetitions and sequences like 1234"
    return ""


def _are_adjacent(first: str, second: str) -> bool:
    """Return True if the two characters are adjacent in the alphabet, among the digits or on a keyboard."""
    pair = (first + second).lower()
    return any(pair in row or pair in row[::-1] for row in _CHARACTER_SEQUENCES)


def from_secret(secret: str) -> TransportSecurity:
    """Derive the transport's TLS contexts from the cluster secret. Raise SecurityError if the secret is too short."""
    if len(secret) < SECRET_CHARS_MIN:
        raise SecurityError(f"[cluster.secret] must have at least {SECRET_CHARS_MIN} characters")
    # Imported here because only nodes with a secret need it; the import costs 60 ms and 10 MiB at start.
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    text = secret.encode("utf-8", "surrogateescape")
    key = Ed25519PrivateKey.from_private_bytes(
        hashlib.scrypt(text, salt=_SALT, n=_SCRYPT_COST, r=8, p=1, maxmem=64 * MIB, dklen=32)
    )
    earlier_key = Ed25519PrivateKey.from_private_bytes(
        HKDF(algorithm=hashes.SHA256(), length=32, salt=None, info=_LEGACY_KEY_INFO).derive(text)
    )
    server = _build_certificate("cratepy cluster secret 2", key)
    earlier = _build_certificate("cratepy cluster secret", earlier_key)
    client = _build_certificate("cratepy node", key, issuer=earlier, issuer_key=earlier_key)
    return TransportSecurity(
        server=_build_tls_context(ssl.PROTOCOL_TLS_SERVER, server, key, trusted=(client,)),
        client=_build_tls_context(ssl.PROTOCOL_TLS_CLIENT, client, key, trusted=(server, earlier)),
        name="TLS from the cluster secret",
        legacy_server=_build_tls_context(ssl.PROTOCOL_TLS_SERVER, earlier, earlier_key, trusted=(earlier,)),
        weakness=find_weakness(secret),
    )


def _build_certificate(
    name: str, key: Ed25519PrivateKey, *, issuer: Certificate | None = None, issuer_key: Ed25519PrivateKey | None = None
) -> Certificate:
    """Build an X.509 certificate for the key, self-signed unless an issuer is given.

    All fields are fixed and Ed25519 signatures are deterministic, so every node builds the same certificate.
    """
    from cryptography import x509

    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    is_issuer = issuer is None
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject if issuer is None else issuer.subject)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(datetime.datetime(2000, 1, 1))
        .not_valid_after(datetime.datetime(9999, 12, 31))
        .add_extension(x509.BasicConstraints(ca=is_issuer, path_length=0 if is_issuer else None), critical=True)
        .sign(issuer_key or key, None)
    )


def _build_tls_context(
    side: int, certificate: Certificate, key: Ed25519PrivateKey, *, trusted: tuple[Certificate, ...]
) -> ssl.SSLContext:
    """Build the TLS context for one side of a connection, presenting ``certificate`` and trusting only ``trusted``."""
    from cryptography.hazmat.primitives import serialization

    pem = certificate.public_bytes(serialization.Encoding.PEM) + key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    with private_file(pem) as path:
        context = tls_context(
            side,
            certificate=path,
            key=path,
            trusted="".join(each.public_bytes(serialization.Encoding.PEM).decode() for each in trusted),
        )
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust a listed certificate regardless of its issuer
    return context


class LegacyNodeTracker:
    """Tracks how long ago the cluster last had a legacy node, which knows only the HKDF key of earlier versions.

    A legacy node may reconnect for a limited time after that. Nodes exchange this age in the handshake; a legacy node
    sends none.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_at = float("-inf")

    @property
    def age_s(self) -> float:
        """Return the seconds since a legacy node was last seen, or infinity if none was."""
        return self._clock.monotonic() - self._last_at

    @property
    def are_expected(self) -> bool:
        """True if a legacy node was seen recently enough that legacy nodes may still connect."""
        return self.age_s < EARLIER_NODES_S

    def record_sighting(self, age_s: float | None) -> None:
        """Record that an authenticated peer saw a legacy node ``age_s`` seconds ago.

        None means the peer itself is a legacy node.
        """
        were_expected = self.are_expected
        self._last_at = max(self._last_at, self._clock.monotonic() - max(age_s or 0.0, 0.0))
        if self.are_expected and not were_expected:
            logger.info(
                "the cluster has nodes of an earlier version: they may connect until a day after the last one has left"
            )
