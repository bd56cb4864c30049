"""Carries the character U+0000 through pg_dump and psql, which end every string at it.

The results that pg_dump reads have an escape sequence in its place, wherever it is: in a value, a name, a comment or a
definition. pg_dump copies the sequence into its own queries and into the dump, and a session that serves or restores a
dump turns it back before it parses a statement. The data of COPY has ``\\000`` instead.

See docs/architecture/clients.md#dumps.
"""

from __future__ import annotations

from typing import Final

#: U+FDD0 is a noncharacter, which Unicode reserves for such uses. The sequences are a stored format.
_PREFIX: Final = "\ufdd0cratepy"
#: Each text that is escaped and its escape sequence, in the order in which they are replaced.
DUMP_ESCAPES: Final = ((_PREFIX, f"{_PREFIX}1"), ("\0", f"{_PREFIX}0"))
_ENCODED_ESCAPES: Final = tuple((text.encode(), sequence.encode()) for text, sequence in DUMP_ESCAPES)


def escape_for_dump(value: bytes) -> bytes:
    """Return UTF-8 text with an escape sequence for each U+0000."""
    for text, sequence in _ENCODED_ESCAPES:
        value = value.replace(text, sequence)
    return value


def unescape_dumped(sql: str) -> str:
    """Return a statement from pg_dump or from a dump with the characters that its escape sequences stand for."""
    for text, sequence in reversed(DUMP_ESCAPES):
        sql = sql.replace(sequence, text)
    return sql
