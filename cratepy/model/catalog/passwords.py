"""Stores passwords as SCRAM-SHA-256 verifiers, which can check a password but cannot be used to log in.

A verifier has PostgreSQL's format, ``SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey``. The SCRAM exchange uses its
components, while HTTP receives the password itself and compares it. Creating a verifier and checking a password each
take milliseconds, so run them on a worker thread. Sources: RFC 5802, RFC 7677, RFC 4013 (SASLprep), and PostgreSQL's
``rolpassword``.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import stringprep
import unicodedata
from typing import Final

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.support.records import dataclass
from cratepy.types.normal_forms import normalize

#: The longest password.
PASSWORD_CHARS_MAX: Final = 1_024

MECHANISM: Final = "SCRAM-SHA-256"
_SALT_BYTES: Final = 16
_PROHIBITED: Final = (
    stringprep.in_table_c12,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
    stringprep.in_table_a1,
)


@dataclass(frozen=True, slots=True)
class Verifier:
    """The components of a SCRAM-SHA-256 verifier. ``str()`` gives the stored form."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int

    def __str__(self) -> str:
        salt, stored, server = (
            base64.b64encode(part).decode() for part in (self.salt, self.stored_key, self.server_key)
        )
        return f"{MECHANISM}${self.iterations}:{salt}${stored}:{server}"


def parse_verifier(text: str) -> Verifier:
    """Parse the stored string form of a SCRAM password verifier into its salt, keys and iteration count."""
    _, costs, keys = text.split("$")
    iterations, salt = costs.split(":")
    stored, server = keys.split(":")
    return Verifier(base64.b64decode(salt), base64.b64decode(stored), base64.b64decode(server), int(iterations))


def make_verifier(password: str, like: str | None = None) -> Verifier:
    """Create a verifier for a password, with a random salt or with the salt and cost of the stored verifier ``like``.

    Raises BadRequest if the password is empty or too long.
    """
    if not password:
        raise BadRequest("A password must not be empty")
    if len(password) > PASSWORD_CHARS_MAX:
        raise BadRequest(f"A password has at most {PASSWORD_CHARS_MAX} characters, this one has {len(password)}")
    if like is not None:
        model = parse_verifier(like)
        return _derive_verifier(_saslprep(password), model.salt, model.iterations)
    return _derive_verifier(_saslprep(password), secrets.token_bytes(_SALT_BYTES), limits.PASSWORD_ITERATIONS)


def verify_password(password: str, verifier: Verifier) -> bool:
    """Return True if the password matches the verifier. The comparison takes constant time."""
    given = password[:PASSWORD_CHARS_MAX]
    # A verifier from an earlier version may be of the other form. Nearly all passwords have only one.
    forms = {_saslprep(given), _saslprep(given, is_as_postgres=False)}
    found = [_derive_verifier(form, verifier.salt, verifier.iterations) for form in forms]
    is_right = any(hmac.compare_digest(known.stored_key, verifier.stored_key) for known in found)
    return is_right and len(password) <= PASSWORD_CHARS_MAX


def _derive_verifier(prepared: bytes, salt: bytes, iterations: int) -> Verifier:
    """Derive the SCRAM verifier of a prepared password for the given salt and number of iterations."""
    salted = hashlib.pbkdf2_hmac("sha256", prepared, salt, iterations)
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    return Verifier(salt, hashlib.sha256(client_key).digest(), hmac.digest(salted, b"Server Key", "sha256"), iterations)


def _saslprep(password: str, *, is_as_postgres: bool = True) -> bytes:
    """Normalize a password with SASLprep and encode it as UTF-8, so that equivalent spellings match.

    A password that SASLprep prohibits is used unchanged. libpq departs from RFC 4013 in three ways: U+200B becomes a
    space, NFKC is that of a recent Unicode, and characters are checked before they are normalized. Earlier versions
    followed the RFC, which ``is_as_postgres=False`` does.
    """
    raw = password.encode("utf-8", "surrogatepass")
    if password.isascii():
        return raw
    kept = password.replace("\u200b", " ") if is_as_postgres else password
    mapped = "".join(" " if stringprep.in_table_c12(c) else c for c in kept if not stringprep.in_table_b1(c))
    text = normalize("NFKC", mapped, unicodedata.normalize if is_as_postgres else unicodedata.ucd_3_2_0.normalize)
    checked = mapped if is_as_postgres else text
    if not checked or any(prohibited(character) for prohibited in _PROHIBITED for character in checked):
        return raw
    if any(map(stringprep.in_table_d1, checked)) and (
        any(map(stringprep.in_table_d2, checked))
        or not (stringprep.in_table_d1(checked[0]) and stringprep.in_table_d1(checked[-1]))
    ):
        return raw
    return text.encode()
