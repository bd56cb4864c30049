"""Implements the startup phase of a PostgreSQL connection: TLS negotiation, authentication, session settings and the
greeting.

A FATAL error always closes the connection (CrateDB leaves some open).
"""

from __future__ import annotations

import re
from typing import assert_never

from cratepy import CRATEDB_VERSION
from cratepy.errors import CrateError, NotJoined, ProtocolViolation, Unauthorized
from cratepy.execution.results import Result
from cratepy.model.catalog.names import CATALOG_NAME, quoted_name
from cratepy.model.catalog.passwords import MECHANISM
from cratepy.model.masking import mask_secrets
from cratepy.model.settings.session_settings import COMPATIBILITY, POSTGRES, SERVER_VERSION, TIME_ZONE
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import (
    CancelRequest,
    GSSENCRequest,
    PasswordMessage,
    SSLRequest,
    StartupMessage,
)
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.client_tls import ClientTls
from cratepy.server.auth.host_based import Client
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.postgres.results import write_notices
from cratepy.statements.logins import Login
from cratepy.statements.session.session import Session, SessionServices
from cratepy.statements.session.unrefreshed_writes import UnrefreshedWrites
from cratepy.support.records import dataclass

#: The first bytes of a TLS handshake record.
_TLS_HELLO = b"\x16\x03"
_NAMES_OF_UTC = ("UTC", "GMT", "ETC/UTC", "ETC/GMT")
_OPTION = re.compile(r"(?:-c\s*|--)([A-Za-z_][\w.\-]*)=((?:\\.|[^\s\\])*)\s*")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackendKey:
    """The pid and secret with which a client identifies its connection in a cancel request."""

    process_id: int
    secret: int


async def read_startup(
    client: ClientSocket, decoder: FrontendDecoder, tls: ClientTls | None
) -> StartupMessage | CancelRequest:
    """Read the client's startup message or cancel request. Negotiate TLS first if the client asks for it and there is a
    certificate.

    Other encryption requests are declined, twice at most. Raises ProtocolViolation.
    """
    first = await client.receive()
    if tls is not None and first.startswith(_TLS_HELLO):
        await client.start_tls(tls.context, first)  # direct TLS, as in libpq 17
        if client.alpn_protocol != "postgresql":
            raise ProtocolViolation("a client that begins with TLS must say that it speaks postgresql (ALPN)")
    else:
        decoder.feed(first)
    refusals = 0
    while True:
        message = decoder.next_startup()
        match message:
            case None:
                decoder.feed(await client.receive())
            case SSLRequest() if tls is not None and not client.is_encrypted:
                if decoder.buffered_bytes:
                    raise ProtocolViolation("received unencrypted data after SSL request")
                client.write(encoder.ENCRYPTED)
                await client.flush()
                await client.start_tls(tls.context)
            case SSLRequest() | GSSENCRequest():
                refusals += 1
                if refusals > 2:
                    raise ProtocolViolation("too many encryption requests")
                client.write(encoder.REFUSED)
                await client.flush()
            case StartupMessage() | CancelRequest():
                return message
            case _:
                assert_never(message)


async def authenticate(
    client: ClientSocket,
    decoder: FrontendDecoder,
    message: StartupMessage,
    services: SessionServices,
    authenticator: Authenticator,
    tls: ClientTls | None,
) -> Login:
    """Authenticate the client and return its login.

    Raises Unauthorized or ProtocolViolation, and NotJoined while the node does not know the users yet.
    """
    name = message.parameters.get("user", "")
    if not name:
        raise Unauthorized("no PostgreSQL user name specified in startup packet")
    if not services.cluster.is_joined:
        raise NotJoined("node has not joined the cluster yet")
    claim = Client(
        user=name,
        address=client.peer_address,
        protocol="pg",
        is_encrypted=client.is_encrypted,
        is_other_user=client.is_other_user,
    )
    match await authenticator.select_method(claim):
        case "trust":
            return await authenticator.trust(claim)
        case "cert":
            return await authenticator.check_certificate(claim, client.certified_name)
        case "password":
            binding = tls.binding if tls is not None and client.is_encrypted else None
            exchange = authenticator.start_scram(claim, binding)
            mechanisms = (MECHANISM,) if binding is None else (f"{MECHANISM}-PLUS", MECHANISM)
            client.write(encoder.authentication_sasl(mechanisms))
            mechanism, _, response = (await _read_password(client, decoder)).partition(b"\0")
            if mechanism.decode("latin-1") not in mechanisms or len(response) < 4:
                raise Unauthorized(f"client selected another SASL mechanism than {' or '.join(mechanisms)}")
            client.write(encoder.authentication_sasl_continue(exchange.first(_decode_scram_message(response[4:]))))
            proof = _decode_scram_message(await _read_password(client, decoder))
            login, last = await authenticator.finish_scram(claim, exchange, proof)
            client.write(encoder.authentication_sasl_final(last))
            return login
        case method:
            raise Unauthorized(f'User "{name}" has to log in by {method}, which works over HTTP only')


async def _read_password(client: ClientSocket, decoder: FrontendDecoder) -> bytes:
    """Flush the authentication request and return the data of the client's password message."""
    await client.flush()
    while (message := decoder.next_message()) is None:
        decoder.feed(await client.receive())
    if not isinstance(message, PasswordMessage):
        raise ProtocolViolation("expected a password response")
    return message.data


def _decode_scram_message(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise Unauthorized("malformed SCRAM message: it is not UTF-8") from error


def open_session(message: StartupMessage, services: SessionServices, login: Login, client: ClientSocket) -> Session:
    """Create a session with the settings of the startup message. Raises a CrateError for an invalid setting."""
    session = Session(
        services,
        user=login.user,
        aborts_transactions=True,
        client_address=client.peer_address,
        is_encrypted=client.is_encrypted,
    )
    session.token = login.token
    # A pool hands each statement of its client to any of its connections, and opens all of them in the same way.
    pool = client.peer_address, frozenset(message.parameters.items())
    session.own_writes = services.pools.setdefault(pool, UnrefreshedWrites())
    try:
        _apply_parameters(message, session)
    except BaseException:
        services.sessions.remove(session.id)
        raise
    return session


def _apply_parameters(message: StartupMessage, session: Session) -> None:
    """Apply the settings of the startup message. A database name other than ``crate`` becomes the search path."""
    parameters = dict(message.parameters)
    parameters.pop("user")
    database = parameters.pop("database", "")
    # CrateDB uses the database name as the default schema. The name ``crate`` is an exception: current_database()
    # returns it and psql sends it by default, so it means the catalog and not a schema.
    if database and database != CATALOG_NAME:
        session.settings.set("search_path", [quoted_name(database)])
    if database in session.services.cluster.state.databases:
        session.settings.use_database(database)
    parameters.pop("replication", None)
    if parameters.get("application_name") == "postgres_fdw":
        # It sends parts of PostgreSQL's own queries, and does not check the rows that it gets.
        session.change_setting(COMPATIBILITY, POSTGRES)
    _apply_options(parameters.pop("options", ""), session)
    # The time zone comes last, because it depends on the compatibility.
    for name, value in sorted(parameters.items(), key=lambda pair: pair[0].lower() == TIME_ZONE):
        if name.lower() != TIME_ZONE or _uses_client_zone(session):
            session.change_setting(name, value)
    session.settings.keep_as_defaults()
    session.roles.keep_as_default()


def _uses_client_zone(session: Session) -> bool:
    """Return True if the startup message may set the time zone.

    pgjdbc sends the zone of its JVM without being asked, and programs for CrateDB must keep their answers.
    """
    state = session.services.cluster.state
    return session.settings.is_postgres or state.setting("cluster.use_client_time_zone") is True


def _apply_options(options: str, session: Session) -> None:
    """Apply the ``-c name=value`` and ``--name=value`` settings of the ``options`` parameter.

    A backslash escapes a space or a backslash.
    """
    position = 0
    text = options.strip()
    while position < len(text):
        match = _OPTION.match(text, position)
        if match is None:
            raise Unauthorized(f"{mask_secrets(text[position:])} is not a recognized option")
        session.change_setting(match.group(1).replace("-", "_"), re.sub(r"\\(.)", r"\1", match.group(2)))
        position = match.end()


def write_greeting(client: ClientSocket, message: StartupMessage, session: Session, key: BackendKey) -> None:
    """Write the messages that follow a successful login, from AuthenticationOk to ReadyForQuery."""
    if message.minor > 0 or message.unrecognized:
        client.write(encoder.negotiate_protocol_version(message.unrecognized))
    client.write(encoder.AUTHENTICATION_OK)
    for name, value in (
        ("crate_version", CRATEDB_VERSION),
        (SERVER_VERSION, session.settings.server_version),
        ("server_encoding", "UTF8"),
        ("datestyle", "ISO"),  # CrateDB's spelling
        ("integer_datetimes", "on"),
        ("standard_conforming_strings", "on"),
        ("in_hot_standby", "off"),
        *session.take_unreported_settings().items(),
    ):
        client.write(encoder.parameter_status(name, value, session.settings.encoding))
    write_notices(client, Result(warnings=_warn_of_ignored_settings(message, session)), session.settings)
    client.write(encoder.backend_key_data(key.process_id, key.secret))
    client.write(encoder.READY_FOR_QUERY["I"])


def _warn_of_ignored_settings(message: StartupMessage, session: Session) -> tuple[str, ...]:
    """Return the warnings about the settings of the connection and of its user that the session does not obey."""
    warnings = session.settings.list_ignored()
    for name, value in message.parameters.items():
        if name.lower() == TIME_ZONE and not _uses_client_zone(session) and value.upper() not in _NAMES_OF_UTC:
            warnings.append("The client's time zone has no effect. Use SET TIME ZONE or cluster.use_client_time_zone")
    return tuple(warnings)


async def send_fatal_error(client: ClientSocket, error: CrateError) -> None:
    """Send a FATAL error to the client. The caller closes the connection."""
    client.write(encoder.error_response(error, severity="FATAL"))
    await client.flush()
    await client.linger()
