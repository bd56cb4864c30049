"""Implements the functions that measure, cut, join and change binary strings (PostgreSQL's manual, section 9.5)."""

from __future__ import annotations

from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.scalar.binary import binary_kernels as kernels
from cratepy.functions.scalar.binary.bit_strings import check_bit, check_index
from cratepy.functions.scalar.decoded_values import declare_on_decoded_values
from cratepy.functions.scalar.text.substrings import overlay
from cratepy.functions.signatures import Declaration


def _substring(data: bytes, start: int, count: int | None = None) -> bytes:
    """Return ``count`` bytes from the 1-based position ``start``, or all remaining bytes if it is None."""
    if count is not None and count < 0:
        raise BadRequest("negative substring length not allowed")
    return data[max(start - 1, 0) : None if count is None else max(start - 1 + count, 0)]


def _get_byte(data: bytes, index: int) -> int:
    """Return the byte at the 0-based index. Raises BadRequest if the index is out of range."""
    return data[check_index(index, len(data))]


def _set_byte(data: bytes, index: int, byte: int) -> bytes:
    """Replace the byte at the 0-based index with the lowest eight bits of ``byte``."""
    return data[: check_index(index, len(data))] + bytes([byte & 0xFF]) + data[index + 1 :]


def _get_bit(data: bytes, index: int) -> int:
    """Return the bit at the 0-based index. The bits of each byte are counted from the lowest."""
    return data[check_index(index, 8 * len(data)) // 8] >> index % 8 & 1


def _set_bit(data: bytes, index: int, bit: int) -> bytes:
    change = (_get_bit(data, index) ^ check_bit(bit)) << index % 8
    return _set_byte(data, index // 8, data[index // 8] ^ change)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *(
        declare_on_decoded_values(f"_bytea_{name}", "bytea -> integer", len, kernel=kernels.count_bytes)
        for name in ("length", "octet_length")
    ),
    *(
        declare_on_decoded_values(
            f"_bytea_{name}", "bytea,integer -> bytea; bytea,integer,integer -> bytea", _substring
        )
        for name in ("substr", "substring")
    ),
    declare_on_decoded_values("_bytea_op_||", "bytea,bytea -> bytea", bytes.__add__, kernel=kernels.join),
    *(
        declare_on_decoded_values(f"_bytea_{name}", "bytea,bytea -> bytea", strip, protocol_level=13)
        for name, strip in (("btrim", bytes.strip), ("ltrim", bytes.lstrip), ("rtrim", bytes.rstrip))
    ),
    declare_on_decoded_values(
        "_bytea_strpos", "bytea,bytea -> integer", lambda data, part: data.find(part) + 1, protocol_level=13
    ),
    declare_on_decoded_values("_bytea_bit_length", "bytea -> integer", lambda data: 8 * len(data), protocol_level=13),
    declare_on_decoded_values(
        "_bytea_overlay", "bytea,bytea,integer -> bytea; bytea,bytea,integer,integer -> bytea", overlay
    ),
    declare_on_decoded_values("bit_count", "bytea -> bigint", lambda data: int.from_bytes(data).bit_count()),
    declare_on_decoded_values("get_bit", "bytea,bigint -> integer", _get_bit),
    declare_on_decoded_values("set_bit", "bytea,bigint,integer -> bytea", _set_bit),
    declare_on_decoded_values("set_byte", "bytea,integer,integer -> bytea", _set_byte),
    declare_on_decoded_values("get_byte", "bytea,integer -> integer", _get_byte),
)
