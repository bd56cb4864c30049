"""Reads the fields of a body that is a JSON object or logfmt, and the head of any other.

A body that is malformed, too long or too deeply nested has no fields. Nothing in a body can get its record refused.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.protocols.ingest.log_reader.fields import Fields, flatten, is_deeper, spell_long_integers
from cratepy.protocols.ingest.log_reader.line_heads import LineHead, read_head

_KEY: Final = r"[A-Za-z_@][\w./@-]*+"
_VALUE: Final = r'"(?:[^"\\]++|\\.)*+"|[^\s"]*+'
_PAIR: Final = re.compile(rf"({_KEY})=({_VALUE})")
#: A single pair is as likely the beginning of a sentence.
_PAIRS: Final = re.compile(rf"(?>{_KEY}=(?:{_VALUE})(?:[ \t]++|(?=[\r\n])|\Z)){{2,}}+")
#: Longer numbers and those with leading zeros are usually ids, and stay strings.
_NUMBER: Final = re.compile(r"(?!-0\Z)-?(?:0|[1-9][0-9]{0,14})(\.[0-9]{1,17})?")
_LONG_NUMBER: Final = re.compile(r"[0-9]{19}")
_BOOLEANS: Final = {"true": True, "false": False}
_NO_HEAD: Final = LineHead(None, None, None, "", 0)
_decode: Final = msgspec.json.Decoder().decode
#: Returns a match if a body begins like JSON or logfmt.
begins_with_fields: Final = re.compile(rf"\{{|{_KEY}=").match


def split_body(body: str) -> tuple[LineHead, Fields]:
    """Return the head of a body, and its fields with dotted names in place of nested objects."""
    if fields := _read_fields(body):
        return _NO_HEAD, fields
    head = read_head(body)
    rest = head.payload[head.time_end :].lstrip(" \t]:")
    return head, _read_fields(rest) if len(rest) < len(body) else {}


def _read_fields(text: str) -> Fields:
    if len(text) > limits.LOG_BODY_CHARS_MAX:
        return {}
    if text.startswith("{"):
        return _read_json(text)
    if (pairs := _PAIRS.match(text)) is None:
        return {}
    # Of equal keys the first counts, because loggers write their own fields before those of the application.
    return {key: _read_value(value) for key, value in reversed(_PAIR.findall(text, 0, pairs.end()))}


def _read_json(text: str) -> Fields:
    try:
        document = _decode(text)
    except (ValueError, RecursionError):
        return {}
    objects, depth_max = text.count("{"), limits.LOG_BODY_DEPTH_MAX
    if objects + text.count("[") > depth_max and is_deeper(document, depth_max):
        return {}
    fields: Fields = spell_long_integers(document) if _LONG_NUMBER.search(text) else document
    return flatten(fields) if objects > 1 else fields


def _read_value(text: str) -> Any:
    """Return a value of logfmt. One in quotes is a string, whose escapes stay unless they are all those of JSON."""
    if text.startswith('"'):
        try:
            return _decode(text)
        except ValueError:
            return text[1:-1]
    if (number := _NUMBER.fullmatch(text)) is None:
        return _BOOLEANS.get(text, text)
    if number[1] is None:
        return int(text)
    return fraction if repr(fraction := float(text)).rstrip("0") == text.rstrip("0") else text
