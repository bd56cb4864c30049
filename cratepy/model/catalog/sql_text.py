"""Prepares stored SQL and values for being printed inside a statement that may be run again."""

from __future__ import annotations

import re
from typing import Final

from cratepy.model.masking import mask_secrets

_QUOTED_OR_COMMENT: Final = re.compile(
    r"""(?P<comment>--[^\r\n]*)|/\*.*?\*/|[eE]'(?>[^'\\]|\\.|'')*+'|'[^']*+'|"[^"]*+"|"""
    r"\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$|[\w$]+",
    re.DOTALL,
)


def quote_literal(text: str) -> str:
    """Quote a string as a SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


def quote_escaped(text: str) -> str:
    """Quote a string as a SQL literal. One with backslashes becomes an E string with the backslashes doubled."""
    quoted = "'" + text.replace("'", "''").replace("\\", "\\\\") + "'"
    return f" E{quoted}" if "\\" in text else quoted


def strip_line_comments(sql: str) -> str:
    """Return stored SQL without ``--`` comments. One at its end would swallow what is printed after it."""
    if "--" not in sql:
        return sql
    return _QUOTED_OR_COMMENT.sub(lambda piece: "" if piece["comment"] else piece[0], sql).rstrip()


def show_view_query(sql: str) -> str:
    """Return a view's query for display in the catalog, without line comments and with file credentials masked."""
    return strip_line_comments(mask_secrets(sql) if "read_" in sql.lower() else sql)
