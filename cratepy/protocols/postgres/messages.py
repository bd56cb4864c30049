"""Defines the messages that a client sends, named as in PostgreSQL's "Message Formats".

They are ``msgspec.Struct`` types that the garbage collector does not track, because a message lives for microseconds
and there are hundreds of thousands per second.
"""

from __future__ import annotations

import msgspec

from cratepy.errors import CrateError


class SSLRequest(msgspec.Struct, frozen=True, gc=False):
    pass


class GSSENCRequest(msgspec.Struct, frozen=True, gc=False):
    pass


class CancelRequest(msgspec.Struct, frozen=True, gc=False):
    process_id: int
    secret: int


class StartupMessage(msgspec.Struct, frozen=True):
    """The message that starts a session.

    ``minor`` is the version of protocol 3, and ``unrecognized`` lists ``_pq_.`` options.
    """

    minor: int
    parameters: dict[str, str]
    unrecognized: tuple[str, ...]


class Query(msgspec.Struct, frozen=True, gc=False):
    """A simple query, whose text may contain several statements."""

    text: str


class Parse(msgspec.Struct, frozen=True, gc=False):
    """A request to prepare a statement, with the declared types of its parameters."""

    name: str
    text: str
    type_oids: tuple[int, ...]


class Bind(msgspec.Struct, frozen=True, gc=False):
    """Binds parameter values to a prepared statement, creating a portal.

    ``head`` is the payload before the first value and ``tail`` the payload after the last. Binds with equal heads and
    tails are for the same statement and formats (see ``FrontendDecoder.take_repeats``).
    """

    portal: str
    statement: str
    parameter_formats: tuple[int, ...]
    parameters: list[bytes | None]
    result_formats: tuple[int, ...]
    head: bytes
    tail: bytes


class Describe(msgspec.Struct, frozen=True, gc=False):
    """Requests the description of a prepared statement (``kind`` S) or a portal (P)."""

    kind: str
    name: str


class Execute(msgspec.Struct, frozen=True, gc=False):
    """Runs a portal. A ``row_limit`` of 0 means no limit."""

    portal: str
    row_limit: int


class Close(msgspec.Struct, frozen=True, gc=False):
    """A request to close a prepared statement (kind "S") or a portal (kind "P")."""

    kind: str
    name: str


class Flush(msgspec.Struct, frozen=True, gc=False):
    pass


class Sync(msgspec.Struct, frozen=True, gc=False):
    pass


class Terminate(msgspec.Struct, frozen=True, gc=False):
    pass


class PasswordMessage(msgspec.Struct, frozen=True, gc=False):
    """A password or SASL response, not yet decoded."""

    data: bytes


class FunctionCall(msgspec.Struct, frozen=True, gc=False):
    """A call of the legacy fast-path function interface. Its payload is discarded."""


class CopyMessage(msgspec.Struct, frozen=True, gc=False):
    """CopyData, CopyDone or CopyFail (``kind`` d, c, f).

    Outside of a COPY they are dropped, as the protocol says for such messages after an error: a client may have sent
    them before it saw that its COPY has failed.
    """

    kind: str
    data: bytes = b""


class UnreadableMessage(msgspec.Struct, frozen=True):
    """A message that is invalid in the client's encoding, or was discarded. Only its statement fails."""

    error: CrateError
    is_simple_query: bool


StartupPhaseMessage = SSLRequest | GSSENCRequest | CancelRequest | StartupMessage
FrontendMessage = (
    Query
    | Parse
    | Bind
    | Describe
    | Execute
    | Close
    | Flush
    | Sync
    | Terminate
    | PasswordMessage
    | FunctionCall
    | CopyMessage
    | UnreadableMessage
)
