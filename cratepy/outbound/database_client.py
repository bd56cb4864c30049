"""Opens asyncpg connections to foreign servers and publishers. This code runs on an asyncio loop, separate from trio.

asyncpg fills in missing arguments from the node's environment and home directory, so every argument that could supply a
host, a password or a certificate is passed explicitly.

Foreign tables avoid asyncpg's cursors and codecs, which CrateDB does not support reliably. That takes the undocumented
``add_python_codec``, so its version is pinned.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator, Callable
from dataclasses import field
from pathlib import Path
from typing import Any, Final

import asyncpg

from cratepy.model.plan.external import SSL_MODES
from cratepy.support.records import dataclass
from cratepy.support.tls import create_client_context

_OPTIONAL_TLS: Final = ("allow", "prefer")


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseAddress:
    """The address, credentials and TLS mode for connecting to another database."""

    host: str
    port: int
    database: str
    user: str
    password: str = field(repr=False)
    sslmode: str


class _HostnameSslContext(ssl.SSLContext):
    """A TLS context that verifies the certificate against the host name, although asyncpg connects to an IP address."""

    host: str

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *_: Any, **__: Any) -> ssl.SSLObject:
        """Start client TLS for this context's host name, ignoring the name that the caller passes."""
        return super().wrap_bio(incoming, outgoing, server_hostname=self.host)


async def connect(
    address: DatabaseAddress,
    resolve: Callable[[str], list[str]],
    *,
    timeout_s: float,
    is_in_utc: bool = True,
    cached_statements: int = 0,
) -> Any:
    """Open and return an asyncpg connection. ``resolve`` applies the policy for outgoing connections.

    If ``sslmode`` makes TLS optional, retry without it when the server lacks TLS or rejects this client over TLS. Raise
    ValueError for an unknown ``sslmode``.

    Cache statements only if the server cannot be a pool, in whose server connections they would stay behind.
    """
    if address.sslmode not in SSL_MODES:
        raise ValueError(f"sslmode must be one of {', '.join(SSL_MODES)}")
    addresses = await asyncio.to_thread(resolve, address.host)
    settings = {"application_name": "cratepy", "datestyle": "ISO"} | ({"timezone": "UTC"} if is_in_utc else {})

    async def attempt(tls: ssl.SSLContext | bool) -> Any:
        return await asyncpg.connect(
            host=addresses,
            port=address.port,
            database=address.database,
            user=address.user,
            password=address.password,
            passfile=os.devnull,
            ssl=tls,
            direct_tls=False,
            target_session_attrs="any",
            timeout=timeout_s,
            server_settings=settings,
            statement_cache_size=cached_statements,
        )

    if address.sslmode == "disable":
        return await attempt(False)
    try:
        return await attempt(await asyncio.to_thread(_tls_context, address))
    except (ConnectionError, asyncpg.InvalidAuthorizationSpecificationError) as error:
        # As in libpq, retry without TLS if the server does not support it or rejects this client over TLS.
        if address.sslmode not in _OPTIONAL_TLS or isinstance(error, asyncpg.InvalidPasswordError):
            raise
        if not isinstance(error, ConnectionError):
            with contextlib.suppress(OSError, asyncpg.PostgresError):
                return await attempt(False)
            raise
    return await attempt(False)


def _tls_context(address: DatabaseAddress) -> ssl.SSLContext:
    """Build the TLS context for the address's ``sslmode``.

    The verifying modes trust libpq's root certificate file, and ``verify-full`` also trusts the system's certificate
    authorities.
    """
    context = create_client_context(trusts_system=address.sslmode == "verify-full", kind=_HostnameSslContext)
    assert isinstance(context, _HostnameSslContext)
    context.host = address.host
    context.check_hostname = address.sslmode == "verify-full"
    if not address.sslmode.startswith("verify"):
        context.verify_mode = ssl.CERT_NONE
        return context
    authorities = Path(os.environ.get("PGSSLROOTCERT") or os.path.expanduser("~/.postgresql/root.crt"))
    if address.sslmode == "verify-ca" or authorities.exists():
        context.load_verify_locations(authorities)
    return context


@contextlib.asynccontextmanager
async def limit_silence(connection: Any, timeout_s: float) -> AsyncIterator[None]:
    """Raise TimeoutError if the server sends nothing for ``timeout_s``, however long its whole reply takes.

    The connection must be closed after any error.
    """
    transport = connection._transport  # asyncpg has no public way to tell that bytes arrive.
    protocol = transport.get_protocol()
    async with asyncio.timeout(timeout_s) as timeout:
        transport.set_protocol(_WatchedProtocol(protocol, timeout, timeout_s))
        yield
        transport.set_protocol(protocol)


class _WatchedProtocol:
    """Wraps an asyncio protocol, and starts a timeout again whenever bytes arrive."""

    def __init__(self, protocol: asyncio.Protocol, timeout: asyncio.Timeout, timeout_s: float) -> None:
        self._protocol, self._timeout, self._timeout_s = protocol, timeout, timeout_s

    def __getattr__(self, name: str) -> Any:
        return getattr(self._protocol, name)

    def data_received(self, data: bytes) -> None:
        with contextlib.suppress(RuntimeError):  # The timeout has expired, or its block has ended with an error.
            self._timeout.reschedule(asyncio.get_running_loop().time() + self._timeout_s)
        self._protocol.data_received(data)
