"""Secrets in the texts of statements: replaced before a text is kept, shown or logged.

In: a statement as it was written, right or wrong. Out: the same with ``********`` for passwords, keys and tokens. A module of its own because
texts are kept in several places (running statements, their log, sessions), and none may have its own idea of a secret.
"""

from __future__ import annotations

import re
from typing import Final

MASK: Final = "'********'"
_QUOTED: Final = r"(?:'(?:[^']|'')*(?:'|\Z)|\$\$.*?(?:\$\$|\Z))"
#: ``password = '…'``, ``PASSWORD '…'``, ``"secret_key" = '…'``. Blanks are bounded: a text may consist of them.
_NAMED: Final = re.compile(
    r"(\b(?:password|access_key|secret_key|account_key|sas_token|private_key|key|token)\"?\s{0,20}(?:[=:]>?\s{0,20})?)"
    rf"[eE]?{_QUOTED}",
    re.IGNORECASE | re.DOTALL,
)
#: What sys.repositories does not show either, and other statements may name.
_OF_REPOSITORIES: Final = re.compile(
    rf"(\b(?:private_key_id|client_id|client_email|account)\"?\s{{0,20}}=\s{{0,20}}){_QUOTED}",
    re.IGNORECASE | re.DOTALL,
)
#: The connection string of a subscription, whatever is in it.
_CONNECTION: Final = re.compile(rf"(\bconnection\s{{0,200}})[eE]?{_QUOTED}", re.IGNORECASE | re.DOTALL)
_IN_PARAMETERS: Final = re.compile(r"([?&]password=)(?:[^']|'')+", re.IGNORECASE)
#: What signs an address.
_SIGNATURES: Final = re.compile(r"([?&][\w-]{0,30}(?:password|sig|signature|token|key)=)[^&\s']+", re.IGNORECASE)
#: Who knows the address of an upload can read it.
_UPLOADS: Final = re.compile(r"upload://[\w-]+")
#: One of these is in every text with a secret.
_WORDS: Final = ("password", "key", "token", "://")
#: ``s3://key:secret@host``.
_IN_ADDRESSES: Final = re.compile(r"://[^/@\s']+@")


def masked(text: str) -> str:
    """The text without its secrets. Cost: linear, and next to nothing for a text that names none."""
    lowered = text.lower()
    if not any(word in lowered for word in _WORDS):
        return text
    if "subscription" in lowered:
        text = _IN_PARAMETERS.sub(r"\g<1>********", _CONNECTION.sub(rf"\g<1>{MASK}", text))
    if "repository" in lowered:
        text = _OF_REPOSITORIES.sub(rf"\g<1>{MASK}", text)
    text = _UPLOADS.sub("upload://********", text)
    text = _SIGNATURES.sub(r"\g<1>********", text)
    return _IN_ADDRESSES.sub("://********@", _NAMED.sub(rf"\g<1>{MASK}", text))
