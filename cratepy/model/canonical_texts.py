"""Reads and writes the SQL values of ``bytea``, ``time`` and ``jsonb``: the texts that PostgreSQL prints for them.

Texts of ``bytea`` and ``time`` sort as their values do, so storage and the engine treat them as any other text. Every reader raises
ValueError. Formats: PostgreSQL's manual, sections 8.4, 8.5.1.2 and 8.14.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import StatementTooComplex

DAY_MICROS: Final = 86_400_000_000

_ESCAPE: Final = re.compile(rb"\\(\\|[0-3][0-7]{2}|)")
_TIME: Final = re.compile(
    r"(?:\d{4}-\d\d-\d\d[ T])?(\d\d?):([0-5]?\d)(?::([0-5]?\d(?:\.\d{0,20})?))? ?([AP]M)? ?(?:Z|UTC|[+-]\d\d?(?::?\d\d)?)?(?: BC)?",
    re.ASCII,
)
#: Numbers keep all their digits.
_DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)
_ENCODER: Final = msgspec.json.Encoder(decimal_format="number")


def bytea_text(data: bytes) -> str:
    return "\\x" + data.hex()


def bytea_bytes(text: str) -> bytes:
    """The bytes of the hex format or of the escape format."""
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    return _ESCAPE.sub(lambda found: b"\\" if found[1] == b"\\" else bytes([int(found[1], 8)]), text.encode())


def parse_bytea(text: str) -> str:
    return bytea_text(bytea_bytes(text))


def time_text(micros: int) -> str:
    """``13:05:00.25`` of the microseconds since midnight."""
    if not 0 <= micros <= DAY_MICROS:
        raise ValueError(micros)
    seconds, fraction = divmod(micros, 1_000_000)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}" + f".{fraction:06}".rstrip(".0")


def time_micros(text: str) -> int:
    """Microseconds since midnight. A date and a zone are ignored."""
    found = _TIME.fullmatch(text.strip().upper())
    if found is None or (found[4] and int(found[1]) > 12):
        raise ValueError(text)
    hours = int(found[1]) % 12 + 12 * (found[4] == "PM") if found[4] else int(found[1])
    return (hours * 60 + int(found[2])) * 60_000_000 + round(Decimal(found[3] or 0) * 1_000_000)


def parse_time_of_day(text: str) -> str:
    return time_text(time_micros(text))


def json_document(text: str) -> Any:
    """The Python value of a JSON text; fractions are Decimals."""
    try:
        return _DECODER.decode(text)
    except (msgspec.DecodeError, RecursionError, ArithmeticError) as error:
        raise ValueError(text) from error


def document_text(document: Any) -> str:
    """As ``json``: keys stay in their order."""
    return _ENCODER.encode(document).decode()


def jsonb_text(document: Any, *, indent: int = 0) -> str:
    """As ``jsonb``: shorter keys first, a blank behind commas and colons."""
    return msgspec.json.format(_ENCODER.encode(_sorted(document, 0)), indent=indent).decode()


def _sorted(document: Any, depth: int) -> Any:
    if depth > limits.JSONB_DEPTH_MAX:
        raise StatementTooComplex(f"A jsonb value is nested deeper than {limits.JSONB_DEPTH_MAX} levels")
    if isinstance(document, dict):
        keys = sorted(document, key=lambda key: (len(key.encode()), key))
        return {key: _sorted(document[key], depth + 1) for key in keys}
    if isinstance(document, list):
        return [_sorted(item, depth + 1) for item in document]
    if isinstance(document, Decimal) and abs(document.adjusted()) <= limits.JSONB_PLAIN_EXPONENT_MAX:
        return msgspec.Raw(format(document, "f"))
    return document


def parse_jsonb(text: str) -> str:
    return jsonb_text(json_document(text))


def parse_json(text: str) -> str:
    """The text as it is, if it is JSON."""
    json_document(text)
    return text


#: Kind → what makes its SQL value of any text that PostgreSQL reads.
PARSERS: Final = {
    "bytea": parse_bytea,
    "time without time zone": parse_time_of_day,
    "jsonb": parse_jsonb,
    "json": parse_json,
}
