"""Splits SQL text into its statements, with the offset of each.

Each statement must be compiled against the state that the previous ones left (``CREATE TABLE t …; INSERT INTO t …``),
so the session splits the text before the compiler sees it. Boundaries follow PostgreSQL's lexical structure: a ``;``
outside strings, quoted names, dollar quotes and comments.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import StatementTooComplex
from cratepy.support.nested_comments import blank_nested_comments, find_comment_end

#: Statements of one simple query.
PG_QUERY_STATEMENTS_MAX: Final = 10_000

_TOKEN: Final = re.compile(
    r"""(?<![\w$])[eE]'(?>[^'\\]++|\\.|'')*+'|'[^']*+'|"[^"]*+"|--[^\r\n]*|/\*|\$(?:[^\W\d]\w*)?\$|;"""
    # Without this, a search would keep the GIL throughout a long list of numbers.
    r"|\)[^'\"$;/-]{1000}(?<![eE])",
    re.DOTALL,
)
_BLANK: Final = re.compile(r"(?>\s|;|--[^\r\n]*|/\*.*?\*/)*+", re.DOTALL)


def is_blank(text: str) -> bool:
    """Return True if the text holds only whitespace, comments and semicolons."""
    leading = _BLANK.match(text)
    assert leading is not None
    if leading.end() == len(text):
        return True
    return leading[0].count("/*") > 1 and _BLANK.fullmatch(blank_nested_comments(text)) is not None


def split_statements(text: str, *, do_comments_nest: bool = True) -> list[tuple[int, str]]:
    """Return the non-blank statements of the text as (offset, statement) pairs."""
    if ";" not in text or ";" not in text.rstrip().removesuffix(";"):
        return [] if is_blank(text) else [(0, text)]
    found: list[tuple[int, str]] = []
    start = position = 0
    while (match := _TOKEN.search(text, position)) is not None:
        token = match.group()
        position = match.end()
        if token == ";":
            _append_statement(found, text, start, match.start())
            start = position
        elif token == "/*":
            # After a comment such as ``/* logs/*.txt */``, which would never end, comments end as in CrateDB.
            nested_end = find_comment_end(text, match.start()) if do_comments_nest else None
            do_comments_nest = nested_end is not None
            position = nested_end or text.find("*/", position) + 2
            if position < match.end():
                break
        elif token[0] == "$" and (
            match.start() == 0 or not (text[match.start() - 1].isalnum() or text[match.start() - 1] == "_")
        ):
            closing = text.find(token, position)
            # ``$1,$2`` is not a dollar quote, and an unclosed one is left for the parser to report.
            position = closing + len(token) if closing >= 0 else position
    _append_statement(found, text, start, len(text))
    return found


def _append_statement(found: list[tuple[int, str]], text: str, start: int, end: int) -> None:
    """Append ``text[start:end]`` and its offset to ``found`` without leading space, unless it is blank."""
    piece = text[start:end]
    if is_blank(piece):
        return
    if len(found) >= PG_QUERY_STATEMENTS_MAX:
        raise StatementTooComplex(f"A query has at most {PG_QUERY_STATEMENTS_MAX} statements")
    lead = len(piece) - len(piece.lstrip())
    found.append((start + lead, piece[lead:]))
