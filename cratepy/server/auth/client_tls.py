"""Loads the TLS certificate of both client ports from PEM or PKCS12 files, and reloads it when the files change.

TLS is enabled by ``ssl.http.*`` and ``ssl.psql.*``, and needs version 1.2 or newer. New connections use the newest
certificate that could be loaded. An invalid file is logged and the previous certificate stays in use.
"""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Final

from cratepy.model.settings.node_settings import NodeConfig
from cratepy.runtime.background import TaskSupervisor
from cratepy.runtime.portability import private_file
from cratepy.server.auth.certificate_files import CertificateFiles, TlsError
from cratepy.support.records import dataclass

#: The ALPN names of each protocol, the preferred one first. HTTP/2 serves only gRPC, whose clients offer nothing else.
_PROTOCOLS: Final = {"psql": ("postgresql",), "http": ("http/1.1", "h2")}


@dataclass(frozen=True, slots=True)
class Certificate:
    """A loaded server certificate.

    ``chain`` holds the certificate, its intermediates and its key, in PEM. ``authority`` holds the CA that signs client
    certificates.
    """

    chain: bytes
    authority: str
    #: The hash for SCRAM channel binding (``tls-server-end-point``).
    binding: bytes


def read_certificate(config: NodeConfig) -> Certificate:
    """Read and validate the certificate files that the settings name. Raises TlsError."""
    try:
        if config.ssl_keystore is not None:
            chain = _read_pkcs12(config.ssl_keystore, config.ssl_keystore_password)
        elif config.ssl_certificate is not None and config.ssl_key is not None:
            chain = config.ssl_certificate.read_bytes() + b"\n" + config.ssl_key.read_bytes()
        else:
            raise TlsError(
                "[ssl.http.enabled] and [ssl.psql.enabled] need [ssl.certificate_filepath] and [ssl.key_filepath] "
                "(PEM), or "
                "[ssl.keystore_filepath] (PKCS12)"
            )
        authority = "" if config.ssl_authority is None else config.ssl_authority.read_text()
        certificate = Certificate(chain, authority, _compute_channel_binding(chain))
        _make_context(certificate, "http")
    except (OSError, ssl.SSLError, ValueError) as error:
        raise TlsError(f"cannot use the certificate for clients: {error}") from error
    return certificate


def _read_pkcs12(path: Path, password: str) -> bytes:
    """Return the certificates and the private key of a PKCS12 keystore as PEM."""
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.serialization.pkcs12 import load_pkcs12

    data = path.read_bytes()
    if data.startswith(b"\xfe\xed\xfe\xed"):
        raise TlsError(
            f"{path} is a JKS keystore: convert it to PKCS12 with keytool -importkeystore -deststoretype pkcs12"
        )
    found = load_pkcs12(data, password.encode() or None)
    if found.cert is None or found.key is None:
        raise TlsError(f"{path} has no certificate with a key")
    certificates = [found.cert, *found.additional_certs]
    chain = b"".join(each.certificate.public_bytes(serialization.Encoding.PEM) for each in certificates)
    plain = serialization.NoEncryption()
    return chain + found.key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)


def _compute_channel_binding(chain: bytes) -> bytes:
    """Return the certificate's channel binding hash (RFC 5929 §4.1).

    It uses the signature's hash algorithm, or SHA-256 if that is weak or unknown.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes

    certificate = x509.load_pem_x509_certificate(chain)
    used = certificate.signature_hash_algorithm
    weak = used is None or isinstance(used, hashes.MD5 | hashes.SHA1)
    return certificate.fingerprint(hashes.SHA256() if weak or used is None else used)


def _make_context(certificate: Certificate, protocol: str) -> ssl.SSLContext:
    """Build the server TLS context for one client protocol. With an authority, clients may present certificates."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(_PROTOCOLS[protocol])
    with private_file(certificate.chain) as path:
        context.load_cert_chain(path)
    if certificate.authority:
        context.load_verify_locations(cadata=certificate.authority)
        context.verify_mode = ssl.CERT_OPTIONAL  # a client may authenticate with a certificate
    return context


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The TLS context and the channel binding hash for a new connection."""

    context: ssl.SSLContext
    binding: bytes


class ClientCertificates:
    """Holds the node's current TLS contexts for clients, and reloads them when the certificate files change."""

    def __init__(self, config: NodeConfig) -> None:
        """Load the certificate. Raises TlsError."""
        self._config = config
        self._files = CertificateFiles(config, used_for="clients")
        self._load()

    def for_protocol(self, protocol: str) -> ClientTls:
        """Return the current TLS configuration for the protocol ``http`` or ``psql``."""
        return self._tls_by_protocol[protocol]

    async def watch(self, tasks: TaskSupervisor) -> None:
        """Poll the certificate files and reload them when they change, until cancelled."""
        await self._files.watch(tasks, self._load)

    def _load(self) -> None:
        """Read the certificate files, and replace the TLS setup of both client protocols. Raises TlsError."""
        certificate = read_certificate(self._config)
        self._tls_by_protocol = {
            protocol: ClientTls(_make_context(certificate, protocol), certificate.binding) for protocol in _PROTOCOLS
        }
