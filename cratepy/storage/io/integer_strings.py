"""Parses an Arrow array of strings as integers, for the ids of tables with an integer key.

Only the canonical form is accepted ("7", never "007" or "+7"). Strings of equal length are parsed one digit column at a
time, at 7 ns each; Arrow's casts take 25 ns to parse and 50 ns to format. It is used to compare ids, and by the encoder
to detect that ``_id`` repeats another column.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.types import lazy_compute as pc

#: More digits might not fit in 64 bits.
_DIGITS_MAX: Final = 18


def parse_canonical_integers(texts: pa.StringArray) -> np.ndarray | None:
    """Return the strings as int64, or None if any is not an integer in canonical form.

    The array must not contain NULLs.
    """
    assert texts.null_count == 0
    if not len(texts):
        return np.empty(0, dtype=np.int64)
    _, offsets_buffer, data_buffer = texts.buffers()
    offsets = np.frombuffer(offsets_buffer, dtype=np.int32, count=len(texts) + 1, offset=4 * texts.offset)
    data = np.frombuffer(data_buffer if data_buffer is not None else b"", dtype=np.uint8)[offsets[0] : offsets[-1]]
    if not len(data) or not _is_number(texts[0].as_py()) or int(data.max()) > ord("9"):
        return None
    starts, lengths = offsets[:-1] - offsets[0], np.diff(offsets)
    shortest, longest = int(lengths.min()), int(lengths.max())
    if int(data.min()) < ord("0") or longest > _DIGITS_MAX:
        return _parse_with_casts(texts)
    if not shortest:
        return None
    if shortest == longest:
        return _parse_digit_matrix(data.reshape(-1, longest))
    result: np.ndarray = np.empty(len(texts), dtype=np.int64)
    for length in range(shortest, longest + 1):
        chosen = np.flatnonzero(lengths == length)
        if len(chosen):
            numbers = _parse_digit_matrix(data[starts[chosen][:, None] + np.arange(length)])
            if numbers is None:
                return None
            result[chosen] = numbers
    return result


def _is_number(text: str) -> bool:
    """Return True if the string consists of digits, with an optional minus sign."""
    # Checking one string first rules out most non-numeric ids.
    return text.removeprefix("-").isdigit()


def _parse_digit_matrix(digits: np.ndarray) -> np.ndarray | None:
    """Convert a matrix of ASCII digits, one number per row, to int64. Return None if a number has a leading zero."""
    length = digits.shape[1]
    if length > 1 and bool((digits[:, 0] == ord("0")).any()):
        return None
    numbers: np.ndarray = digits[:, 0].astype(np.int64)
    for place in range(1, length):
        numbers *= 10
        numbers += digits[:, place]
    # Remove the ASCII offset of all digits in one step.
    numbers -= ord("0") * int("1" * length)
    return numbers


def _parse_with_casts(texts: pa.StringArray) -> np.ndarray | None:
    """Parse the strings with Arrow's cast, and return None unless they format back to the same strings."""
    try:
        numbers = pc.cast(texts, pa.int64())
    except pa.ArrowInvalid:
        return None
    found: np.ndarray = numbers.to_numpy()
    return found if numbers.cast(pa.string()).equals(texts) else None
