"""Replaces ``-infinity`` and ``infinity`` in PostgreSQL's binary format, because our dates and timestamps are finite.

They become the first and the last moment of the years 1 to 9999. That is often what the sender had, because asyncpg
sends Python's ``datetime.min`` and ``datetime.max`` as the infinities.
"""

from __future__ import annotations

import struct
from typing import Final

from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.temporal import MICROS, TICKS_PER_DAY, YEAR_1, YEAR_10000
from cratepy.types.wire_formats import encode_date, encode_timestamp, pack_int4

REPLACED_INFINITY: Final = "-infinity and infinity became 0001-01-01 and 9999-12-31"


def replace_infinities(cells: list[bytes | None], data_type: DataType) -> list[bytes | None]:
    """Return dates, timestamps or arrays of them in binary format, with a finite value for each infinite one."""
    replacements = _map_infinities(innermost(data_type))
    if data_type.element is None:
        if set(replacements).isdisjoint(cells):
            return cells
        return [cell and replacements.get(cell, cell) for cell in cells]
    for infinite, finite in replacements.items():
        length = pack_int4(len(finite))  # It precedes each element.
        cells = [cell and cell.replace(length + infinite, length + finite) for cell in cells]
    return cells


def _map_infinities(data_type: DataType) -> dict[bytes, bytes]:
    """Return the finite value for each of the two infinities of a date or timestamp type."""
    if data_type.kind == TypeKind.DATE:
        first, last = encode_date(YEAR_1), encode_date(YEAR_10000 - TICKS_PER_DAY)
        return {struct.pack(">i", -(2**31)): first, struct.pack(">i", 2**31 - 1): last}
    # With more digits than the type keeps, the last moment would be rounded up into the year 10000.
    step = 10 ** (MICROS.digits - data_type.second_digits)
    first, last = encode_timestamp(MICROS.year_1, MICROS), encode_timestamp(MICROS.year_10000 - step, MICROS)
    return {struct.pack(">q", -(2**63)): first, struct.pack(">q", 2**63 - 1): last}
