"""Takes columns from lines with a regular expression, which is the user's own or that of a well-known log."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.protocols.log_reader.known_logs import ACCESS_LOG, FACILITIES, RFC_3164, RFC_5424
from cratepy.protocols.log_reader.usual_fields import ACCESS_FIELDS, SYSLOG_FIELDS
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import BIGINT, TEXT, TIMESTAMPTZ, DataType, with_micros

LINE_NUMBER: Final = "line_number"
MESSAGE: Final = "message"
TIME: Final = "time"
TIME_TYPE: Final = with_micros(TIMESTAMPTZ)

_LEVEL: Final = "(?:TRACE|DEBUG|INFO|NOTICE|WARN|WARNING|ERROR|SEVERE|CRITICAL|FATAL)"
_CLOCK: Final = r"\d{1,2}:\d\d:\d\d"
#: The beginnings of lines that a program has logged. They cannot be a cell of CSV that holds only a time. Python and
#: RE2 both read this expression.
LOG_LINE: Final = "^(?:{})".format(
    "|".join(
        (
            rf'[^,;|\t"]{{0,60}}?{_CLOCK}(?:[.,:]\d+)?(?:Z| ?[+-]\d\d:?\d\d)?(?:\]|:? +[^\s,;|]+ +[^\s,;|]|, \w+  )',
            rf'[^,;|\t"]{{0,60}}?\d(?:Z|,\d{{3}})?\t? ?\[?{_LEVEL}\b[^,;|]',
            rf"\[?{_LEVEL}(?:\]|:| +[^\s,;|]*[\d:\[])",
            r"\x1b\[[\d;]*m",  # The colors of a terminal.
            r"\[ *\d+\.\d+\] ",  # The kernel's seconds since the boot.
            r"(?:[\w.-]+ ){0,5}1\d{9}(?:\.\d+)? +\S+ ",  # Seconds since 1970.
            rf"[\d :.T-]+(?: \| {_LEVEL} |:\d+:\d+:\d+\|)",
            r"[\w.]+=(?:\"[^\"]*\"|[^\s,;|]*) [\w.]+=",  # logfmt
        )
    )
)

#: The expressions of each name that the option ``pattern`` takes. The first that matches a line is used.
KNOWN_PATTERNS: Final = {"access_log": (ACCESS_LOG,), "syslog": (RFC_5424, RFC_3164)}
_KNOWN_COLUMNS: Final = {
    "access_log": (TIME, *ACCESS_FIELDS),
    "syslog": (TIME, "facility", "severity", *SYSLOG_FIELDS, MESSAGE),
}
_KNOWN_TYPES: Final = {TIME: TIME_TYPE, "status": BIGINT, "bytes": BIGINT}
_SEVERITIES: Final = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")
#: The tokens of a regular expression in which a parenthesis can occur: a quotation, an escape, a class or a group.
_TOKEN: Final = re.compile(
    r"\\Q.*?(?:\\E|\Z)|\\.|\[\^?\]?(?>\[:\^?\w+:\]|\\.|[^\]])*+\]|\(\?P?<(?P<name>\w+)>|\((?!\?)", re.DOTALL
)


def expand_pattern(pattern: str) -> tuple[str, ...]:
    """Return the regular expressions of the option ``pattern`` as Arrow takes them, with no unnamed groups."""
    return KNOWN_PATTERNS.get(pattern) or (_TOKEN.sub(lambda token: "(?:" if token[0] == "(" else token[0], pattern),)


def list_groups(pattern: str | None) -> tuple[str, ...]:
    """Return the names of the columns that the option ``pattern`` takes from a line."""
    if pattern in _KNOWN_COLUMNS:
        return _KNOWN_COLUMNS[pattern]
    return tuple(token["name"] for token in _TOKEN.finditer(pattern or "") if token["name"])


def list_columns(pattern: str | None, *, keeps_unmatched: bool) -> dict[str, DataType | None]:
    """Return the columns of a file of lines with their types. None stands for a type that is inferred."""
    groups, is_known = list_groups(pattern), pattern in KNOWN_PATTERNS
    columns: dict[str, DataType | None] = {LINE_NUMBER: BIGINT}
    columns |= {name: _KNOWN_TYPES.get(name, TEXT) if is_known else None for name in groups}
    if keeps_unmatched or not groups or MESSAGE in groups:
        columns[MESSAGE] = TEXT
    return columns


def extract_groups(lines: pa.Array, pattern: str) -> tuple[dict[str, pa.Array], pa.Array]:
    """Return the columns that the option ``pattern`` takes from the lines, and which lines match it.

    An empty group is NULL, and so is a dash in a well-known log. This does not apply to the message.
    """
    found: dict[str, pa.Array] = {}
    is_matched = pa.array(np.zeros(len(lines), bool))
    nulls = pa.array(("", "-") if pattern in KNOWN_PATTERNS else ("",))
    for expression in expand_pattern(pattern):
        groups = pc.extract_regex(pc.if_else(is_matched, None, lines) if is_matched.true_count else lines, expression)
        is_matched = pc.or_(is_matched, groups.is_valid())
        for field, texts in zip(groups.type, groups.flatten(), strict=True):
            values = texts if field.name == MESSAGE else pc.if_else(pc.is_in(texts, nulls), None, texts)
            found[field.name] = pc.coalesce(found[field.name], values) if field.name in found else values
    if pattern == "syslog":
        found.update(_split_priorities(found.pop("priority")))
    return found, is_matched


def _split_priorities(priorities: pa.Array) -> Iterator[tuple[str, pa.Array]]:
    """Yield the names of the facilities and of the severities that syslog's priorities combine (RFC 5424, 6.2.1)."""
    numbers = priorities.cast(pa.int64())
    yield "facility", pa.array(FACILITIES).take(pc.shift_right(numbers, 3))
    yield "severity", pa.array(_SEVERITIES).take(pc.bit_wise_and(numbers, 7))


def recognize_pattern(lines: pa.Array) -> str | None:
    """Return the name of the well-known log that more than half of the unindented lines belong to, or None."""
    lines = lines.filter(pc.match_substring_regex(lines, r"^\S"))
    for name in KNOWN_PATTERNS:
        columns, is_typical = extract_groups(lines, name)
        if name == "syslog":
            # Many programs begin their lines with a time and a word, such as a level or the name of a stream.
            is_word = pc.match_substring_regex(columns["host"], rf"(?i)^(?:{_LEVEL}|stdout|stderr|\W.*)$")
            has_tag = pc.and_(columns["program"].is_valid(), pc.invert(is_word).fill_null(False))
            is_typical = pc.or_(columns["facility"].is_valid(), has_tag)
        if 2 * is_typical.true_count > len(lines):
            return name
    return None
