"""Implements the functions that quote identifiers and literals of SQL, and ``parse_ident``, which reads a name."""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.text.declaring import declare_string_function
from cratepy.functions.scalar.text.format_kernels import quote_literals, quote_names
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import for_all_types, in_slices
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import truncate_name
from cratepy.model.catalog.sql_text import quote_escaped

#: Returns the part of a name that PostgreSQL would keep.
CUT_NAME: Final = "_cut_name"
_IDENTIFIER: Final = re.compile(r'\s*(?:"((?:[^"]|"")+)"|([A-Za-z_\x80-\U0010ffff][A-Za-z0-9_$\x80-\U0010ffff]*))\s*')


def _parse_ident(text: str, is_strict: bool = True) -> list[str]:
    """Split a qualified identifier into its names. Trailing text is an error if ``is_strict`` is set."""
    parts: list[str] = []
    position = 0
    while True:
        match = _IDENTIFIER.match(text, position)
        if match is None:
            raise SQLParseError(f'String is not a valid identifier: "{text}"')
        quoted, plain = match.groups()
        parts.append(quoted.replace('""', '"') if quoted is not None else plain.encode().lower().decode())
        position = match.end()
        if position < len(text) and text[position] == ".":
            position += 1
            continue
        if position < len(text) and is_strict:
            raise SQLParseError(f'String is not a valid identifier: "{text}"')
        return parts


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_string_function("quote_ident", "text -> text", format_identifier, arrow=in_slices(quote_names)),
    declare_string_function(
        "quote_literal", "text -> text", lambda text: quote_escaped(text).lstrip(), arrow=in_slices(quote_literals)
    ),
    Declaration(
        name="quote_nullable",
        signatures=signatures("text -> text"),
        row=lambda text: "NULL" if text is None else quote_escaped(text).lstrip(),
        arrow=for_all_types(lambda texts: quote_literals(texts).fill_null("NULL")),
        takes_null=True,
    ),
    declare_string_function("parse_ident", ("text -> text[]", "text,boolean -> text[]"), _parse_ident),
    Declaration(
        name=CUT_NAME, signatures=signatures("text -> text", protocol_level=31), row=truncate_name, can_raise=False
    ),
)
