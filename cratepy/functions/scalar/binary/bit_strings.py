"""Implements PostgreSQL's functions on bit strings, whose values are strings of digits (its manual, section 9.6).

A declaration named ``_bit_<function>`` replaces that function when an argument is a bit string.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import BadRequest, NumericOverflow
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.size_prediction import check_text_length
from cratepy.types.memory_checks import reserve


def check_index(index: int, count: int) -> int:
    """Return a 0-based index, or raise BadRequest if it is not that of one of ``count`` bits or bytes."""
    if not 0 <= index < count:
        raise BadRequest(f"index {index} out of valid range, 0..{count - 1}")
    return index


def check_bit(bit: int) -> int:
    """Return the new value of a bit, or raise BadRequest if it is neither 0 nor 1."""
    if bit not in (0, 1):
        raise BadRequest("new bit must be 0 or 1")
    return bit


def _set_bit(bits: str, index: int, bit: int) -> str:
    return f"{bits[: check_index(index, len(bits))]}{check_bit(bit)}{bits[index + 1 :]}"


def _to_integer(bits: str, width: int) -> int:
    """Return the signed integer of this width whose lowest bits these are."""
    if width not in (32, 64) or len(bits) > width:
        raise NumericOverflow("integer out of range")
    number = int(bits or "0", 2)
    return number - (1 << width) if number >> (width - 1) else number


def _from_integer(number: int, length: int) -> str:
    """Return the lowest bits of an integer, and repeat its sign if there are more than it has."""
    check_text_length("bit", length)
    reserve("bit", length)
    return f"{number % 2**64:064b}"[-length:].rjust(length, "1" if number < 0 else "0")


def _declare(name: str, types: str, row: Callable[..., Any], *, can_raise: bool = False) -> Declaration:
    declared = signatures(types, protocol_level=13)
    return Declaration(name=f"_bit_{name}", signatures=declared, row=row, can_raise=can_raise)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare("length", "bit -> integer", len),
    _declare("bit_length", "bit -> integer", len),
    _declare("octet_length", "bit -> integer", lambda bits: (len(bits) + 7) // 8),
    _declare("bit_count", "bit -> bigint", lambda bits: bits.count("1")),
    _declare("strpos", "bit,bit -> integer", lambda bits, part: bits.find(part) + 1 if bits else 0),
    _declare(
        "get_bit", "bit,integer -> integer", lambda bits, at: int(bits[check_index(at, len(bits))]), can_raise=True
    ),
    _declare("set_bit", "bit,integer,integer -> bit", _set_bit, can_raise=True),
    Declaration(
        name="_bits_to_integer", signatures=signatures("bit,integer -> bigint", protocol_level=31), row=_to_integer
    ),
    Declaration(
        name="_integer_to_bits", signatures=signatures("bigint,integer -> bit", protocol_level=31), row=_from_integer
    ),
)
