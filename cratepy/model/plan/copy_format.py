"""Defines the row format of COPY … FROM STDIN and COPY … TO STDOUT, following PostgreSQL's options."""

from __future__ import annotations

import msgspec


class CopyFormat(msgspec.Struct, frozen=True, kw_only=True):
    """The format options of a COPY statement.

    ``name`` is ``text``, ``csv`` or ``binary``; only the first two have delimiters, headers and quotes. In a list of
    columns, ``*`` means all columns.
    """

    name: str = "text"
    delimiter: str = "\t"
    null: str = "\\N"
    #: The first line holds column names. With ``checks_header`` they must match the statement's columns.
    has_header: bool = False
    checks_header: bool = False
    quote: str = '"'
    escape: str = '"'
    #: The encoding of the rows. In the binary format it is the client's, and applies to the strings among the values.
    encoding: str = "utf-8"
    #: Columns whose values are always quoted, are never read as NULL, or are read as NULL even when quoted.
    force_quote: tuple[str, ...] = ()
    force_not_null: tuple[str, ...] = ()
    force_null: tuple[str, ...] = ()
    #: Invalid rows are skipped.
    skips_errors: bool = False
