"""Defines, validates and quotes the names of relations and columns, and lists the built-in schemas."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from cratepy.errors import InvalidColumnName, InvalidRelationName, Obstacle, SQLParseError
from cratepy.limits import IDENTIFIER_BYTES_MAX

DEFAULT_SCHEMA: Final = "doc"
#: The default schema of PostgreSQL.
PUBLIC_SCHEMA: Final = "public"
SYSTEM_SCHEMAS: Final = frozenset({"sys", "information_schema", "pg_catalog", "blob"})
#: The default of ``SHOW search_path``. As in PostgreSQL, pg_catalog implicitly comes first.
DEFAULT_SEARCH_PATH: Final = ("pg_catalog", "doc")
CATALOG_NAME: Final = "crate"
#: The user who has all privileges.
SUPERUSER: Final = "crate"
#: PostgreSQL cuts longer names, so two indexes of a dump could get the same one.
POSTGRES_NAME_BYTES_MAX: Final = 63


class RelationName(msgspec.Struct, frozen=True, gc=False, order=True):
    """A schema-qualified name. It is case-sensitive; the parser has already folded unquoted identifiers."""

    schema: str
    name: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"


#: The one stored table of ``sys``. No statement of any version can create a relation there.
AUDIT_LOG: Final = RelationName("sys", "audit_log")
COMMIT_TABLE: Final = RelationName("sys", "commit_records")

_FORBIDDEN: Final = frozenset('\\/*?"<>| ,#')
_SUBSCRIPT: Final = re.compile(r"\['.*'\]|\[\d+\]", re.DOTALL)


BLOB_SCHEMA: Final = "blob"


def check_relation_name(name: RelationName) -> None:
    """Raise InvalidRelationName or SQLParseError if no relation may be created with this name."""
    if name.schema in SYSTEM_SCHEMAS:
        raise SQLParseError(f"Cannot create relation in read-only schema: {name.schema}")
    for part in (name.schema, name.name):
        if set(part) & _FORBIDDEN:
            raise InvalidRelationName(
                f"Relation name '{part}' is invalid. Must not contain the following characters "
                '[>, |, ,, /, \\,  , ", <, *, ?]'
            )
        if "." in part:
            raise InvalidRelationName(f"Relation name '{name}' is invalid. Name can't contain '.'")
        if not part:
            raise InvalidRelationName(f"Relation name '{name}' is invalid. Name cannot be empty")
    if len(str(name).encode()) > IDENTIFIER_BYTES_MAX:
        raise InvalidRelationName(
            f"Relation name '{name}' is invalid. Full name must be no longer than {IDENTIFIER_BYTES_MAX} bytes"
        )


def check_column_name(name: str) -> None:
    """Raise InvalidColumnName if a column may not have this name. Clashes with system columns are not checked here."""
    if "." in name:
        raise InvalidColumnName(f'"{name}" contains a dot')
    if _SUBSCRIPT.search(name):
        raise InvalidColumnName(f'"{name}" conflicts with subscript pattern, square brackets are not allowed')
    _check_length(name)


def check_key_name(name: str, *, has_older_nodes: bool = False) -> None:
    """Raise InvalidColumnName if a key of a dynamic object cannot become a sub-column because it is too long.

    A key may hold any character, because a path quotes each of its keys. With ``has_older_nodes``, however, dots and
    square brackets are refused.
    """
    if has_older_nodes and not set(name).isdisjoint(".[]"):
        raise InvalidColumnName(
            f'"{name}" contains a dot or a square bracket, and the cluster still has nodes of an older version',
            obstacle=Obstacle.UPGRADE,
        )
    _check_length(name)


def _check_length(name: str) -> None:
    """Raise InvalidColumnName if the name has more UTF-8 bytes than an identifier may have."""
    if len(name) > IDENTIFIER_BYTES_MAX // 4 and len(name.encode()) > IDENTIFIER_BYTES_MAX:
        raise InvalidColumnName(f'"{name}" is longer than {IDENTIFIER_BYTES_MAX} bytes')


def quote_identifier(name: str) -> str:
    """Return an identifier as SQL text, quoted only if its characters require it. Keywords are not quoted."""
    if name.isascii() and name.replace("_", "a").isalnum() and name == name.lower() and not name[0].isdigit():
        return name
    return quoted_name(name)


def quoted_name(*parts: str) -> str:
    """Return a qualified name as SQL text with every component quoted, such as ``"doc"."select"``."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)


def truncate_name(name: str) -> str:
    """Return the part of a name that PostgreSQL would keep. A character is never split."""
    return name.encode()[:POSTGRES_NAME_BYTES_MAX].decode(errors="ignore")
