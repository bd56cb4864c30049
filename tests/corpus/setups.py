"""Rewrites setup statements into equivalent forms: other shard counts, one row at a time, or rows as parameters."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from cratepy.sql.parse.literal_rows import scan_insert

_TABLE = re.compile(r"\s*create\s+table\s+(?:if\s+not\s+exists\s+)?[\w.\"]+\s*(?=\()", re.IGNORECASE)
_INSERT_WITHOUT_COLUMNS = re.compile(r"\s*insert\s+into\s+(\S+)\s+(?=values|select|with)", re.IGNORECASE)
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
    end = _find_end_of_columns(sql)
    if end is None or re.search(r"\bclustered\b", sql, re.IGNORECASE):
        return sql
    return f"{sql[:end]} CLUSTERED INTO {shards} SHARDS{sql[end:]}"


def in_one_partition(setup: Sequence[str]) -> Iterator[str]:
    """Yield a setup in which each table is partitioned by a further, constant column, which no INSERT names."""
    names: dict[str, str] = {}
    for sql in setup:
        if (end := _find_end_of_columns(sql)) is not None:
            head, _, definitions = sql[: end - 1].partition("(")
            names[head.split()[-1].lower()] = ", ".join(_list_columns(definitions))
            columns, lists = re.subn(r"(?i)(primary\s+key\s*\()", r"\1only_part, ", sql[: end - 1])
            key = " PRIMARY KEY" if not lists and re.search(r"(?i)primary\s+key", columns) else ""
            yield f"{columns}, only_part INT DEFAULT 0{key}) PARTITIONED BY (only_part){sql[end:]}"
        elif (insert := _INSERT_WITHOUT_COLUMNS.match(sql)) and insert[1].lower() in names:
            yield f"{insert[0]}({names[insert[1].lower()]}) {sql[insert.end() :]}"
        else:
            yield sql


def _list_columns(definitions: str) -> Iterator[str]:
    depth, text = 0, ""
    for token in (*_TOKEN.findall(definitions), ","):
        depth += {"(": 1, "[": 1, ")": -1, "]": -1}.get(token, 0)
        if token != "," or depth:
            text += token
            continue
        if not re.match(r"(?i)\s*(primary|index|constraint|check|unique)\b", text):
            yield text.split()[0]
        text = ""


def _find_end_of_columns(sql: str) -> int | None:
    """Return the offset after the column definitions of a CREATE TABLE, or None if it is another statement."""
    head, depth = _TABLE.match(sql), 0
    for token in () if head is None else _TOKEN.finditer(sql, head.end()):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if depth == 0:
            return None if re.match(r"\s*as\b", sql[token.end() :], re.IGNORECASE) else token.end()
    return None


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
