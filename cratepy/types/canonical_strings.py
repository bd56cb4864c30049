"""Parses and formats values of ``bytea``, ``time`` and ``jsonb``, which are represented by the strings PostgreSQL
prints.

The strings of ``bytea`` and ``time`` sort in the order of their values, so storage and the engine treat them like any
other string. All parsers raise ValueError. Formats: PostgreSQL's manual, sections 8.4, 8.5.1.2 and 8.14.
"""

from __future__ import annotations

import math
import re
from decimal import Decimal
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import StatementTooComplex
from cratepy.types.temporal import MICROS_PER_DAY

#: A jsonb number with a larger exponent keeps it, instead of being written out.
JSONB_PLAIN_EXPONENT_MAX: Final = 400

_ESCAPE: Final = re.compile(rb"\\(\\|[0-3][0-7]{2}|)")
_TIME: Final = re.compile(
    (
        r"(?:\d{4}-\d\d-\d\d[ T])?(\d\d?):([0-5]?\d)(?::([0-5]?\d(?:\.\d{0,20})?))? ?([AP]M)? ?(?:Z|UTC|"
        r"[+-]\d\d?(?::?\d\d)?)?(?: BC)?"
    ),
    re.ASCII,
)
#: Numbers keep all their digits.
_DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)
_ENCODER: Final = msgspec.json.Encoder(decimal_format="number")


def bytea_text(data: bytes) -> str:
    """Return the canonical string of a ``bytea`` value, in PostgreSQL's hex format."""
    return "\\x" + data.hex()


def bytea_bytes(text: str) -> bytes:
    """Decode a ``bytea`` string in the hex format or the escape format to bytes."""
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    return _ESCAPE.sub(lambda found: b"\\" if found[1] == b"\\" else bytes([int(found[1], 8)]), text.encode())


def parse_bytea(text: str) -> str:
    """Return the canonical string of a ``bytea`` value given in the hex or escape format."""
    return bytea_text(bytea_bytes(text))


def time_text(micros: int) -> str:
    """Format microseconds since midnight as a time of day, such as ``13:05:00.25``."""
    if not 0 <= micros <= MICROS_PER_DAY:
        raise ValueError(micros)
    seconds, fraction = divmod(micros, 1_000_000)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}" + f".{fraction:06}".rstrip(".0")


def time_micros(text: str) -> int:
    """Parse a time of day and return the microseconds since midnight. A date and a time zone are ignored."""
    found = _TIME.fullmatch(text.strip().upper())
    if found is None or (found[4] and int(found[1]) > 12):
        raise ValueError(text)
    hours = int(found[1]) % 12 + 12 * (found[4] == "PM") if found[4] else int(found[1])
    return (hours * 60 + int(found[2])) * 60_000_000 + round(Decimal(found[3] or 0) * 1_000_000)


def parse_time_of_day(text: str) -> str:
    """Return the canonical string of a time of day given in any accepted format."""
    return time_text(time_micros(text))


def json_document(text: str) -> Any:
    """Parse a JSON string into a Python value, with Decimals for numbers that are not integers."""
    try:
        return _DECODER.decode(text)
    except (msgspec.DecodeError, RecursionError, ArithmeticError) as error:
        raise ValueError(text) from error


def document_text(document: Any) -> str:
    """Serialize a Python value as ``json``, keeping the order of keys."""
    return _ENCODER.encode(document).decode()


def json_text(value: Any) -> str:
    """Return the JSON text of an object's value, in which NaN and the infinities are strings, as they are on disk."""
    text = msgspec.json.encode(value).decode()
    # The encoder writes null for non-finite floats.
    return msgspec.json.encode(spell_non_finite(value)).decode() if "null" in text else text


def spell_non_finite(value: Any) -> Any:
    """Replace NaN and the infinities, which JSON cannot represent, with strings that cast back to the same floats."""
    if type(value) is float and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if type(value) is list:
        return [spell_non_finite(item) for item in value]
    if type(value) is dict:
        return {key: spell_non_finite(item) for key, item in value.items()}
    return value


def jsonb_text(document: Any, *, indent: int = 0) -> str:
    """Serialize a Python value as ``jsonb``: shorter keys first, and a space after each comma and colon.

    A positive ``indent`` spreads the text over lines indented by that many spaces. Raises StatementTooComplex if the
    value is nested too deeply.
    """
    return msgspec.json.format(_ENCODER.encode(_normalize_jsonb(document, 0)), indent=indent).decode()


def _normalize_jsonb(document: Any, depth: int) -> Any:
    """Return the document with its keys in ``jsonb`` order and its numbers, unless extreme, without exponents."""
    if depth > limits.JSONB_DEPTH_MAX:
        raise StatementTooComplex(f"A jsonb value is nested deeper than {limits.JSONB_DEPTH_MAX} levels")
    if isinstance(document, dict):
        keys = sorted(document, key=lambda key: (len(key.encode()), key))
        return {key: _normalize_jsonb(document[key], depth + 1) for key in keys}
    if isinstance(document, list):
        return [_normalize_jsonb(item, depth + 1) for item in document]
    return spell_jsonb_number(document) if isinstance(document, Decimal) else document


def spell_jsonb_number(number: Decimal) -> Decimal | msgspec.Raw:
    """Prepare a number for the encoder, so that it has no exponent unless that is extreme."""
    return msgspec.Raw(format(number, "f")) if abs(number.adjusted()) <= JSONB_PLAIN_EXPONENT_MAX else number


def parse_jsonb(text: str) -> str:
    """Return the canonical ``jsonb`` string of a JSON string."""
    return jsonb_text(json_document(text))


def parse_json(text: str) -> str:
    """Return the string unchanged if it is valid JSON. Raises ValueError otherwise."""
    json_document(text)
    return text
