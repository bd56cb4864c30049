"""Finds the array bounds and the long fractions in the parameters of Bind messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.protocols.postgres.repeated_binds import RepeatedColumn
from cratepy.types.data_types import DataType
from cratepy.types.input_losses import IGNORED_BOUNDS, SEARCHED_BYTES_MAX, SEARCHED_ROWS_MAX, describe_loss

#: A binary array begins with its number of dimensions, its flags, its type, and its first length and lower bound.
_LOWER_BOUND: Final = slice(16, 20)
_JSONB_VERSION: Final = b"\x01"


def find_parameter_loss(
    column: Sequence[bytes | None] | RepeatedColumn, target: DataType, *, is_binary_array: bool
) -> str | None:
    """Return a warning if one of the first values of a parameter says more than its target type keeps."""
    items = column.items(SEARCHED_ROWS_MAX) if isinstance(column, RepeatedColumn) else column
    left_bytes = SEARCHED_BYTES_MAX
    for item in filter(None, items[:SEARCHED_ROWS_MAX]):
        if is_binary_array and item[0] == 0:  # A nested array may be sent as JSON instead.
            if item[_LOWER_BOUND] not in (b"", b"\0\0\0\1"):
                return IGNORED_BOUNDS
        elif loss := describe_loss(item[:left_bytes].removeprefix(_JSONB_VERSION).decode(errors="replace"), target):
            return loss
        left_bytes = max(left_bytes - len(item), 0)
    return None
