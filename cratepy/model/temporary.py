"""Names of the schemas that hold temporary tables. A name tells its node process, its session and its user, so nothing else has to be kept."""

from __future__ import annotations

import hashlib
import re
from typing import Final

#: What statements call the schema of their own session.
PG_TEMP: Final = "pg_temp"
DISCARD_TEMPORARY: Final = f"DROP SCHEMA IF EXISTS {PG_TEMP} CASCADE"
_NAME: Final = re.compile(r"pg_temp_[0-9a-f]{16}_[0-9]+_[0-9a-f]{16}")


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def process_prefix(ephemeral_id: str) -> str:
    """What the temporary schemas of one run of a node begin with."""
    return f"{PG_TEMP}_{_digest(ephemeral_id)}_"


def temporary_schema(ephemeral_id: str, session_id: int, user: str) -> str:
    return f"{process_prefix(ephemeral_id)}{session_id}_{_digest(user)}"


def is_temporary(schema: str) -> bool:
    return schema.startswith(PG_TEMP) and _NAME.fullmatch(schema) is not None


def belongs_to(schema: str, user: str) -> bool:
    return schema.endswith(_digest(user))
