"""Makes, recognizes and hashes the secrets of named tokens (:mod:`cratepy.model.catalog.named_tokens`)."""

from __future__ import annotations

import hashlib
import re
import secrets
from typing import Final

#: The start of every secret. It tells a secret from a password or a JSON Web Token, and lets scanners find it.
TOKEN_PREFIX: Final = "cratepy_token_"
#: Matches a secret, or the start of one.
TOKEN_SECRET: Final = re.compile(rf"{TOKEN_PREFIX}[0-9a-f]{{8,}}")


def make_secret() -> str:
    """Return a new secret. It needs no quoting in a URL, a header or a shell."""
    return TOKEN_PREFIX + secrets.token_hex(32)


def digest_secret(secret: str) -> str:
    """Return the digest by which a secret's token is found."""
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()
