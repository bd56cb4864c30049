"""Builds and recognizes the names of the schemas that hold temporary tables.

A name encodes the node process, the session and the user, so no other state is needed.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

#: The name by which statements refer to their own session's temporary schema.
PG_TEMP: Final = "pg_temp"
_NAME: Final = re.compile(r"pg_temp_[0-9a-f]{16}_[0-9]+_[0-9a-f]{16}")


def _digest(text: str) -> str:
    """Return the first 16 hex digits of the text's SHA-256 hash."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def process_prefix(ephemeral_id: str) -> str:
    """Return the common prefix of all temporary schemas of one node process."""
    return f"{PG_TEMP}_{_digest(ephemeral_id)}_"


def temporary_schema(ephemeral_id: str, session_id: int, user: str) -> str:
    """Return the name of a session's temporary schema."""
    return f"{process_prefix(ephemeral_id)}{session_id}_{_digest(user)}"


def is_temporary(schema: str) -> bool:
    """Return True if this is the name of a schema for temporary tables."""
    return schema.startswith(PG_TEMP) and _NAME.fullmatch(schema) is not None


def belongs_to(schema: str, user: str) -> bool:
    """Return True if the temporary schema belongs to a session of this user."""
    return schema.endswith(_digest(user))
