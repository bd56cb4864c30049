"""Compares an answer with a record's expectation: numbers by value, and rows as a multiset unless they are ordered."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from cratepy.errors import CLIENT_ERRORS
from tests.corpus.records import Record

_TOLERANCE = Decimal("1e-9")
#: Numbers in this range are seconds or milliseconds since 1970, in which a billionth would hide the fraction.
_TIMES = (10**9, 10**13)
_TIME_TOLERANCE = Decimal("2e-16")
_QUOTED = re.compile(r"'(?:[^']|'')*'|\"(?:[^\"]|\"\")*\"|--[^\n]*|/\*.*?\*/", re.DOTALL)
_INNERMOST = re.compile(r"\([^()]*\)")


@dataclass(frozen=True)
class Rows:
    """Result rows with values in their HTTP form, whichever protocol returned them."""

    rows: list[list[Any]]


@dataclass(frozen=True)
class Failure:
    """An error reply. ``code`` is CrateDB's error code (HTTP) or PostgreSQL's SQLSTATE."""

    message: str
    code: str


Answer = Rows | Failure


def problem(record: Record, answer: Answer) -> str | None:
    """Return a one-line description of what is wrong with the answer, or None if it is correct."""
    if "error" in record.expect:
        if isinstance(answer, Rows):
            return f"no error, but {_text(answer.rows)}"
        wanted = str(record.expect["error"])
        is_right = wanted.lower() in answer.message.lower() or answer.code in _codes(wanted)
        return None if is_right else f"another error: {answer.message} ({answer.code})"
    if isinstance(answer, Failure):
        return f"error: {answer.message} ({answer.code})"
    wanted_rows = record.expect["rows"]
    is_same = _same_rows_in_order if is_ordered(record.sql) else _same_rows
    return None if is_same(answer.rows, wanted_rows) else f"got {_text(answer.rows)}, right is {_text(wanted_rows)}"


def is_ordered(sql: str) -> bool:
    """Return True if the query has an ORDER BY at the top level, outside all parentheses."""
    sql, before = _QUOTED.sub(" ", sql), ""
    while sql != before:
        sql, before = _INNERMOST.sub(" ", sql), sql
    return re.search(r"\border\s+by\b", sql, re.IGNORECASE) is not None


def same(got: Any, wanted: Any) -> bool:
    """Return True if two JSON values are equal: integers and times exactly, and other numbers within 1e-9."""
    if isinstance(got, bool) or isinstance(wanted, bool):
        return got is wanted
    if isinstance(got, int) and isinstance(wanted, int):
        return got == wanted
    if isinstance(got, int | Decimal) and isinstance(wanted, int | Decimal):
        tolerance = _TIME_TOLERANCE if _TIMES[0] <= abs(wanted) < _TIMES[1] else _TOLERANCE
        return abs(Decimal(got) - Decimal(wanted)) <= tolerance * max(1, abs(Decimal(wanted)))
    if isinstance(got, list) and isinstance(wanted, list):
        return len(got) == len(wanted) and all(map(same, got, wanted))
    if isinstance(got, dict) and isinstance(wanted, dict):
        return got.keys() == wanted.keys() and all(same(got[key], wanted[key]) for key in wanted)
    return bool(got == wanted)


def _same_rows_in_order(got: Sequence[Any], wanted: Sequence[Any]) -> bool:
    return same(list(got), list(wanted))


def _same_rows(got: Sequence[Any], wanted: Sequence[Any]) -> bool:
    left = list(wanted)
    for row in got:
        place = next((place for place, other in enumerate(left) if same(row, other)), None)
        if place is None:
            return False
        del left[place]
    return not left


def _codes(wanted: str) -> set[str]:
    """Return the code and, if it is a CrateDB code, the SQLSTATEs that PostgreSQL clients get for the same error."""
    return {wanted} | {error.sqlstate for error in CLIENT_ERRORS.values() if str(error.code) == wanted}


def _text(value: Any) -> str:
    text = json.dumps(value, default=float, ensure_ascii=False)
    return text if len(text) <= 2000 else text[:2000] + " …"
