"""Parses the kinds of values that settings have: booleans, integers, durations, sizes and the like.

Error messages are CrateDB's. The results are in the form in which CrateDB shows them: durations in milliseconds and
sizes in bytes. Every parser accepts its own results, and raises only SQLParseError.
"""

from __future__ import annotations

import math
import re
from typing import Any, Final

from cratepy.errors import SQLParseError

#: The replicas of one shard. The cluster state lists each of them, even if no node is left for it.
SHARD_REPLICAS_MAX: Final = 10_000
#: The integers that MessagePack can hold, and so the cluster state and the messages between nodes.
STORABLE_MIN: Final = -(2**63)
STORABLE_MAX: Final = 2**64 - 1
#: Python converts no longer text to an integer.
_DIGITS_MAX: Final = 4_300

_TIME: Final = re.compile(r"(-?\d+(?:\.\d+)?)\s*(ms|s|m|h|d|micros|nanos)?\Z")
_TIME_MS: Final = {
    None: 1.0,
    "ms": 1.0,
    "s": 1_000.0,
    "m": 60_000.0,
    "h": 3_600_000.0,
    "d": 86_400_000.0,
    "micros": 0.001,
    "nanos": 1e-6,
}
_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?)\s*(b|kb|mb|gb|tb)?\Z")
_SIZE_BYTES: Final = {None: 1, "b": 1, "kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30, "tb": 1 << 40}
_REPLICAS: Final = re.compile(r"(\d+)(?:-(\d+|all)?)?\Z")


def text_value(value: Any) -> str:
    """Return an option's value as a string, with booleans in lower case."""
    if isinstance(value, bool):
        return str(value).lower()
    return str(value)


def boolean_value(value: Any) -> bool:
    """Return an option's value as a boolean. Raises SQLParseError unless it is true, t, false or f."""
    if isinstance(value, bool):
        return value
    text = text_value(value).lower()
    if text in ("true", "t"):
        return True
    if text in ("false", "f"):
        return False
    raise SQLParseError(f"Failed to parse value [{value}] as only [true] or [false] are allowed.")


def integer_value(name: str, value: Any, *, minimum: int | None = None, maximum: int | None = None) -> int:
    """Convert a setting's value to a 32-bit integer within the given bounds, or raise SQLParseError.

    A number with a fraction is truncated.
    """
    try:
        number = int(value)
    except TypeError, ValueError, OverflowError:
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}]") from None
    return _check_range(name, value, number, -(2**31) if minimum is None else minimum, maximum or 2**31 - 1)


def _check_range(name: str, value: Any, number: float, minimum: int, maximum: int) -> int:
    """Return the number that ``value`` stands for as an integer. Raise SQLParseError if it is out of range."""
    if isinstance(number, float) and math.isnan(number):
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}]")
    if number < minimum:
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be >= {minimum}")
    if number > maximum:
        raise SQLParseError(f"Failed to parse value [{value}] for setting [{name}] must be <= {maximum}")
    return int(number)


def parse_active_shards(value: Any) -> str:
    """Validate a ``wait_for_active_shards`` value, which is ``all`` or a number of shard copies, and
    return it as text.
    """
    text = text_value(value)
    if text.lower() != "all" and not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
        raise SQLParseError(f"cannot parse ActiveShardCount[{text}]")
    return text.lower()


def parse_replicas(value: Any) -> str:
    """Validate ``number_of_replicas``, a count or a range such as ``0-1`` or ``0-all``, and return its text."""
    text = text_value(value)
    found = _REPLICAS.match(text) if len(text) <= _DIGITS_MAX else None
    if found is None or (found[2] not in (None, "all") and int(found[2]) < int(found[1])):
        raise SQLParseError(f'The "number_of_replicas" range "{text}" isn\'t valid')
    _check_range("number_of_replicas", text, int(found[1]), 0, SHARD_REPLICAS_MAX)
    return text


def time_ms(name: str, value: Any, *, minimum: int | None = None, maximum: int = STORABLE_MAX) -> int:
    """Parse a duration to milliseconds. It is a number of milliseconds, or a string with a unit such as ``5s``."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        number = value
    elif found := _TIME.match(text_value(value).strip().lower()):
        number = float(found[1]) * _TIME_MS[found[2]]
    else:
        raise SQLParseError(f"failed to parse [{value}] as a time value")
    return _check_range(name, value, number, STORABLE_MIN if minimum is None else minimum, maximum)


def size_bytes(name: str, value: Any, *, maximum: int = STORABLE_MAX) -> int:
    """Convert a setting's value, a number or a string such as ``10mb``, to bytes."""
    if isinstance(value, int | float) and not isinstance(value, bool):
        number = value
    elif found := _SIZE.match(text_value(value).strip().lower()):
        number = float(found[1]) * _SIZE_BYTES[found[2]]
    else:
        raise SQLParseError(f"failed to parse setting [{name}] with value [{value}] as a size in bytes")
    return _check_range(name, value, number, STORABLE_MIN, maximum)


def parse_share(name: str, value: Any) -> tuple[float, bool]:
    """Parse a share (``85%``, ``0.85``) or a size (``5gb``). Return percent and True, or bytes and False."""
    text = text_value(value).strip().lower()
    if text.endswith("%"):
        try:
            percent = float(text[:-1])
        except ValueError:
            raise SQLParseError(f"failed to parse [{text}] as a double") from None
        if not 0 <= percent <= 100:
            raise SQLParseError(f"percentage should be in [0-100], got [{text[:-1]}]")
        return percent, True
    found = _SIZE.match(text)
    if found is None:
        raise SQLParseError(f"failed to parse setting [{name}] with value [{value}] as a size in bytes")
    number = float(found[1])
    return (100 * number, True) if found[2] is None and number <= 1 else (number * _SIZE_BYTES[found[2]], False)
