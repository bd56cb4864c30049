"""Rewrites setup statements into equivalent forms: other shard counts, one row at a time, or rows as parameters."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from cratepy.sql.parse.literal_rows import scan_insert

_TABLE = re.compile(r"\s*create\s+table\s+(?:if\s+not\s+exists\s+)?[\w.\"]+\s*(?=\()", re.IGNORECASE)
_VALUES = re.compile(r"\bvalues\s*(?=\()", re.IGNORECASE)
_TOKEN = re.compile(r"'(?:[^']|'')*'|\"(?:[^\"]|\"\")*\"|.", re.DOTALL)
#: A VALUES list of literals of at least this length is read without building a syntax tree.
_LONG = 400


@dataclass(frozen=True)
class Statement:
    """A statement with the parameter values for each execution. ``rows`` is empty if it has no parameters."""

    sql: str
    rows: tuple[tuple[Any, ...], ...] = ()


def in_shards(sql: str, shards: int) -> str:
    """Add a shard count to a CREATE TABLE that does not specify one. Return other statements unchanged."""
    head = _TABLE.match(sql)
    if head is None or re.search(r"\bclustered\b", sql, re.IGNORECASE):
        return sql
    depth = 0
    for token in _TOKEN.finditer(sql, head.end()):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if depth == 0:
            rest = sql[token.end() :]
            return (
                sql
                if re.match(r"\s*as\b", rest, re.IGNORECASE)
                else f"{sql[: token.end()]} CLUSTERED INTO {shards} SHARDS{rest}"
            )
    return sql


def rewrite_insert(sql: str, form: str, *, is_dynamic: bool) -> Iterator[Statement]:
    """Yield an INSERT of literals in the requested form, and any other statement unchanged.

    ``long`` pads it with spaces so that it takes the fast path for long statements. ``rows`` executes it once per row,
    and ``bulk`` once for all rows. ``is_dynamic`` keeps the literals, because unlike parameters they can determine the
    types of new columns.
    """
    start = _VALUES.search(sql)
    padded = "" if start is None else sql[: start.end()] + " " * _LONG + sql[start.end() :]
    node = scan_insert(padded)
    if node is None or node.rows is None or form == "as-it-is" or start is None:
        yield Statement(sql)
    elif form == "long" or is_dynamic:
        yield Statement(padded)
    else:
        rows = tuple(zip(*node.rows.columns, strict=True))
        parameters = ", ".join(f"${place}" for place in range(1, len(node.rows.columns) + 1))
        text = f"{sql[: start.end()]}({parameters})"
        if form == "bulk":
            yield Statement(text, rows)
        else:
            yield from (Statement(text, (row,)) for row in rows)
