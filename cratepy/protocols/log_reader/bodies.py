"""Reads the fields of a body that is a JSON object or logfmt, and the head of any other.

A body that is malformed, too long or too deeply nested has no fields. Nothing in a body can get its record refused.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

import msgspec

from cratepy.limits import KIB
from cratepy.protocols.log_reader.fields import Fields, flatten, has_long_number, is_deeper, spell_long_integers
from cratepy.protocols.log_reader.line_heads import LineHead, read_head

#: The length and the nesting of a body of JSON or logfmt whose fields become attributes.
LOG_BODY_CHARS_MAX: Final = 128 * KIB
LOG_BODY_DEPTH_MAX: Final = 16

_KEY: Final = r"[A-Za-z_@][\w./@-]*+"
_VALUE: Final = r'"(?>[^"\\]++|\\.)*+"|[^\s"]*+'
_PAIR: Final = re.compile(rf"({_KEY})=({_VALUE})")
#: A single pair is as likely the beginning of a sentence, unless it is the line that Fluent Bit has read.
_PAIRS: Final = re.compile(rf"(?>{_KEY}=(?:{_VALUE})(?:[ \t]++|(?=[\r\n])|\Z)){{2,}}+|log=(?=\")(?:{_VALUE})\Z")
#: Only a number that prints as it was written becomes one, so that ids and versions keep their digits.
_NUMBER: Final = re.compile(r"(?!-0\Z)-?(?:0|[1-9][0-9]{0,14})(\.[0-9]{1,17})?")
_BOOLEANS: Final = {"true": True, "false": False}
_NO_HEAD: Final = LineHead(None, None, None, "", 0)
_decode: Final = msgspec.json.Decoder().decode
#: Returns a match if a body begins like JSON or logfmt.
begins_with_fields: Final = re.compile(rf"\{{|{_KEY}=").match


def split_body(body: str) -> tuple[LineHead, Fields]:
    """Return the head of a body, and its fields with dotted names in place of nested objects.

    For example, ``10:00:00 level=warn took=5`` has a head with a time, and the fields ``level`` and ``took``.
    """
    if fields := _read_fields(body):
        # Docker, Fluent Bit and Vector put a program's line into an envelope.
        line = fields.get("log") or fields.get("message")
        if type(line) is str and begins_with_fields(line):
            fields = _read_fields(line) | fields
        return _NO_HEAD, fields
    head = read_head(body)
    rest = head.payload[head.time_end :].lstrip(" \t]:")
    return head, _read_fields(rest) if len(rest) < len(body) else {}


def _read_fields(text: str) -> Fields:
    if len(text) > LOG_BODY_CHARS_MAX:
        return {}
    if text.startswith("{"):
        document = decode_object(text) or {}
        return flatten(document) if text.find("{", 1) > 0 else document
    if (pairs := _PAIRS.match(text)) is None:
        return {}
    # Of equal keys the first counts, because loggers write their own fields before those of the application.
    return {key: _read_value(value) for key, value in reversed(_PAIR.findall(text, 0, pairs.end()))}


def decode_object(text: str) -> Fields | None:
    """Return the JSON object that a text is, or None if it is none or is too deeply nested."""
    if not text.lstrip().startswith("{"):
        return None
    try:
        document: Fields = _decode_leniently(text)
    except ValueError, RecursionError:
        return None
    if text.count("{") + text.count("[") > LOG_BODY_DEPTH_MAX and is_deeper(document, LOG_BODY_DEPTH_MAX):
        return None
    return spell_long_integers(document) if has_long_number(text.encode()) else document


def _decode_leniently(text: str) -> Any:
    """Decode JSON, with strings for NaN and the infinities, which Python's loggers write."""
    try:
        return _decode(text)
    except ValueError:
        if "NaN" not in text and "Infinity" not in text:
            raise
    # The second decoder refuses half of a surrogate pair, which no column can hold.
    return _decode(json.dumps(json.loads(text, parse_constant=str)))


def _read_value(text: str) -> Any:
    """Return a value of logfmt. One in quotes is a string, whose escapes stay unless they are all those of JSON."""
    if text.startswith('"'):
        try:
            return _decode(text)
        except ValueError:
            return text[1:-1]
    return read_scalar(text)


def read_scalar(text: str) -> Any:
    """Return the number or the boolean that a text spells, or else the text."""
    if (number := _NUMBER.fullmatch(text)) is None:
        return _BOOLEANS.get(text, text)
    if number[1] is None:
        return int(text)
    fraction = float(text)
    return fraction if repr(fraction) == text else text
