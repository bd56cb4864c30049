"""Defines named tokens: random secrets that stand for a user's password, and that can be revoked one by one.

A secret has 256 random bits, so a plain SHA-256 digest protects it and is cheap to look up. PostgreSQL's clients never
send the secret, so a SCRAM verifier is stored as well. The server names the salt before it knows which secret the
client has, and therefore all verifiers of one user share their salt.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from typing import Final

import msgspec

#: The tokens of one user. A login over PostgreSQL's protocol tries each of them.
TOKENS_PER_USER_MAX: Final = 1_000
#: The length of a token's name.
TOKEN_NAME_CHARS_MAX: Final = 128
#: The start of every secret. It tells a secret from a password or a JSON Web Token, and lets scanners find it.
TOKEN_PREFIX: Final = "cratepy_token_"
#: Matches a secret, or the start of one.
TOKEN_SECRET: Final = re.compile(rf"{TOKEN_PREFIX}[0-9a-f]{{8,}}")


class NamedToken(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A token as the cluster state stores it. Neither ``digest`` nor ``verifier`` can be used to log in."""

    name: str
    digest: str = ""
    verifier: str = ""
    created_ms: int = 0
    created_by: str = ""
    valid_until_ms: int | None = None


def make_secret() -> str:
    """Return a new secret. It needs no quoting in a URL, a header or a shell."""
    return TOKEN_PREFIX + secrets.token_hex(32)


def digest_secret(secret: str) -> str:
    """Return the digest by which a secret's token is found."""
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()
