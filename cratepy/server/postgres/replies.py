"""Adds to the replies of a statement what only PostgreSQL's protocol has: its command tags, and names in errors."""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import CheckViolation, CrateError, DuplicateKey, NotNullViolation
from cratepy.model.catalog.schema import primary_key_name
from cratepy.model.plan.plans import CompiledStatement, CreateTableAsPlan
from cratepy.model.settings.session_settings import POSTGRES, PROFILE
from cratepy.protocols.postgres import encoder
from cratepy.statements.session.postgres_states import as_postgres_error
from cratepy.statements.session.session import Session, command_tag

#: The verb of a statement and the kind of its object, after any comments.
_OBJECT_STATEMENT: Final = re.compile(
    r"(?>\s|--[^\n]*|/\*.*?\*/)*+(create|alter|drop|refresh)\s+"
    r"(?>(?:or\s+replace|temp|temporary|local|global|unlogged|unique|recursive)\s+)*+"
    r"((?:materialized|foreign|blob)\s+\w+|user\s+mapping|\w+)",
    re.IGNORECASE | re.DOTALL,
)
_COUNTED_TAGS: Final = frozenset({"SELECT", "INSERT 0", "UPDATE", "DELETE", "MERGE", "COPY", "FETCH", "MOVE"})
_POSTGRES_TAGS: Final = {"DECLARE": "DECLARE CURSOR", "CLOSE": "CLOSE CURSOR"}


def format_command_tag(session: Session, compiled: CompiledStatement, count: int, status: str) -> str:
    """Return the tag of a completed statement. It is PostgreSQL's ``CREATE TABLE`` or CrateDB's ``CREATE 1``.

    ``status`` is the transaction status before the statement ran.
    """
    if not session.settings.is_postgres or compiled.tag in _COUNTED_TAGS:
        return command_tag(compiled, count, status)
    if isinstance(compiled.plan, CreateTableAsPlan):
        return f"SELECT {max(count, 0)}"
    if words := _OBJECT_STATEMENT.match(compiled.text):
        kind = " ".join(words[2].upper().split())
        return f"{words[1].upper()} {'ROLE' if kind == 'USER' else kind}"
    return _POSTGRES_TAGS.get(compiled.tag) or command_tag(compiled, -1, status)


def encode_error(session: Session, error: CrateError) -> bytes:
    """Encode the error of the session's statement. A violated constraint comes with its table and name or column."""
    encoding = session.settings.encoding
    if session.settings.show(PROFILE) == POSTGRES:
        error = as_postgres_error(error)
    if error.table is not None and error.sqlstate.startswith("23"):
        # A MERGE, a WITH query or a cascade has no single target.
        names = {"s": error.table[0], "t": error.table[1]}
        if error.subject is not None:
            names["c" if isinstance(error, NotNullViolation) else "n"] = error.subject
        return encoder.error_response(error, names=names, encoding=encoding)
    table = session.services.cluster.state.tables.get(session.target_uuid)
    if table is None or not isinstance(error, CheckViolation | DuplicateKey | NotNullViolation):
        return encoder.error_response(error, encoding=encoding)
    definition = table.definition
    names = {"s": definition.name.schema, "t": definition.name.name}
    if isinstance(error, DuplicateKey):
        names["n"] = error.subject or primary_key_name(definition)
    elif error.subject is not None:
        names["n" if isinstance(error, CheckViolation) else "c"] = error.subject
    return encoder.error_response(error, names=names, encoding=encoding)
