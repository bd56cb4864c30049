"""Quotes strings for SQL text, and removes the line comments from SQL that is about to be stored."""

from __future__ import annotations

import re
from typing import Final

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
    """Return SQL without ``--`` comments. One at its end would swallow what is put after it."""
    if "--" not in sql:
        return sql
    return _QUOTED_OR_COMMENT.sub(lambda piece: "" if piece["comment"] else piece[0], sql).rstrip()
