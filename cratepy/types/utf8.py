"""Detects, reports and repairs invalid UTF-8 in Arrow string arrays.

Arrow accepts any bytes as a string (its JSON and Parquet readers do not validate), and later code trusts them: Python
cannot decode such a string, and the engine's behaviour is undefined. Arrays from outside are therefore checked when
their rows are completed, and again before they are written to the translog. Checking an ASCII column costs 0.05 ns per
byte.
"""

from __future__ import annotations

import struct
from typing import Any, Final

import numpy as np
import pyarrow as pa

#: Up to this size, copying the characters for Python's check is faster than starting NumPy.
_COPIED_BYTES_MAX: Final = 256 * 1024
#: Arrow's type ids. Asking the type itself takes ten times as long, for each column of each batch.
_LIST: Final = pa.list_(pa.null()).id
_TEXTS: Final = frozenset([pa.string().id, pa.string_view().id, pa.large_string().id])
_read_offset: Final = struct.Struct("=i").unpack_from


def holds_text(arrow_type: pa.DataType) -> bool:
    """Return True if the Arrow type is a string type, or a list of strings of any depth."""
    while arrow_type.id == _LIST:
        arrow_type = arrow_type.value_type
    return arrow_type.id in _TEXTS


def is_utf8(array: pa.Array) -> bool:
    """Return True if every string in the array is valid UTF-8, or if it has no strings."""
    if not holds_text(array.type) or _is_ascii(array):
        return True
    try:
        array.validate(full=True)
    except pa.ArrowInvalid:
        return not _find_invalid_rows(array)
    return True


def _is_ascii(array: pa.Array) -> bool:
    """Return True if a quick check shows that a ``string`` array is all ASCII. False is inconclusive."""
    if not pa.types.is_string(array.type):
        return False
    _, offsets, characters = array.buffers()
    if characters is None or not len(array):
        return True
    (first,), (end,) = _read_offset(offsets, 4 * array.offset), _read_offset(offsets, 4 * (array.offset + len(array)))
    if end - first <= _COPIED_BYTES_MAX:
        return memoryview(characters)[first:end].tobytes().isascii()
    return bool(np.frombuffer(characters, np.uint8, end - first, first).max() < 0x80)


def find_invalid_utf8(array: pa.Array) -> dict[int, str]:
    """Return an error description by row index, for each row whose string (or list of strings) is invalid UTF-8.

    This is slow only if there is such a row.
    """
    if is_utf8(array):
        return {}
    return _find_invalid_rows(array)


def _find_invalid_rows(array: pa.Array) -> dict[int, str]:
    """Decode every string of the array, and return an error description by row index for the invalid ones."""
    values = array.cast(_as_binary(array.type)).to_pylist()
    return {row: why for row, value in enumerate(values) if (why := _describe_invalid_byte(value)) is not None}


def _as_binary(arrow_type: pa.DataType) -> pa.DataType:
    """Return the type with ``large_binary`` in place of its innermost element type."""
    return pa.list_(_as_binary(arrow_type.value_type)) if pa.types.is_list(arrow_type) else pa.large_binary()


def _describe_invalid_byte(value: Any) -> str | None:
    """Describe the first invalid UTF-8 byte in a bytes value or nested list of them, or return None if it is valid."""
    if isinstance(value, list):
        return next((why for item in value if (why := _describe_invalid_byte(item)) is not None), None)
    try:
        if value is not None:
            str(value, "utf-8")
    except UnicodeDecodeError as error:
        return f"byte {error.start + 1} (0x{value[error.start]:02x}) is not UTF-8"
    return None


def escape_invalid_utf8(array: pa.Array) -> pa.Array:
    r"""Return the array with each invalid UTF-8 byte written as an escape such as ``\xe9``, so that no information is
    lost.
    """
    return pa.array(
        [_decode_with_escapes(value) for value in array.cast(_as_binary(array.type)).to_pylist()], array.type
    )


def _decode_with_escapes(value: Any) -> Any:
    """Decode a bytes value, or a nested list of them, escaping each invalid UTF-8 byte."""
    if isinstance(value, list):
        return [_decode_with_escapes(item) for item in value]
    return None if value is None else str(value, "utf-8", "backslashreplace")
