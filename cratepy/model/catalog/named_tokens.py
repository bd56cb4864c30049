"""Defines named tokens: random secrets that stand for a user's password, and that can be revoked one by one.

A secret has 256 random bits, so a plain SHA-256 digest protects it and is cheap to look up. PostgreSQL's clients never
send the secret, so a SCRAM verifier is stored as well. The server names the salt before it knows which secret the
client has, and therefore all verifiers of one user share their salt.
"""

from __future__ import annotations

import msgspec


class NamedToken(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A token as the cluster state stores it. Neither ``digest`` nor ``verifier`` can be used to log in."""

    name: str
    digest: str = ""
    verifier: str = ""
    created_ms: int = 0
    created_by: str = ""
    valid_until_ms: int | None = None


class ConsoleLogin(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A login of the console. It is listed and dropped like a token, but ends with the secret that it was made from."""

    name: str
    digest: str
    created_ms: int
    valid_until_ms: int
    #: The named token that the user has entered, or None if it was the password.
    token_name: str | None = None
