"""Finds what the text of an array or an object says that its type cannot keep, and words the warnings about it.

An array loses its bounds, as in ``[0:1]={7,8}``. An undeclared key loses the digits that a double has no room for.
"""

from __future__ import annotations

import re
from typing import Any, Final

from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.numeric_keys import decode_exactly, find_rounded_fraction

#: How much of the parameters of one request or batch is searched, so that large loads do not pay for it.
SEARCHED_BYTES_MAX: Final = 16 * 1024
SEARCHED_ROWS_MAX: Final = 32
IGNORED_BOUNDS: Final = "The bounds of an array are ignored: its first index is always 1"
#: Matches the beginning of an array with a lower bound other than 1 in any dimension, such as ``[1:2][0:``.
OTHER_BOUNDS: Final = re.compile(r"\s*(?:\[1:\d+\])*\[(?!1:)-?\d+:")
_ROUNDED_FRACTION: Final = "A long fraction is rounded to a double. Declare its key as NUMERIC to keep all digits"
#: Turns digits and points into zeros. A search for 19 of those, 18 digits and a point, is cheaper than the pattern.
_AS_ZEROS: Final = bytes.maketrans(b"123456789.", b"0" * 10)
#: Matches 18 significant digits of a fraction: either they begin before its point, or after the point and any zeros.
_LONG_FRACTION: Final = re.compile(rb"[1-9](?=[0-9]{0,40}+\.)[0-9.]{18}|\.0*+[1-9][0-9]{17}")


def may_have_long_fraction(data: bytes) -> bool:
    """Return True if the beginning of a text has a fraction of over 17 significant digits."""
    start = data[:SEARCHED_BYTES_MAX]
    return b"0" * 19 in start.translate(_AS_ZEROS) and _LONG_FRACTION.search(start) is not None


def describe_loss(value: Any, target: DataType) -> str | None:
    """Return the warning, if any, for a parameter that is a text, or JSON with Decimals for its fractions."""
    if type(value) is str and target.element is not None and OTHER_BOUNDS.match(value):
        return IGNORED_BOUNDS
    if innermost(target).kind != TypeKind.OBJECT:
        return None
    if type(value) is str:
        data = value[:SEARCHED_BYTES_MAX].encode(errors="replace")
        value = decode_exactly(data) if may_have_long_fraction(data) else None
    return None if value is None or find_rounded_fraction(value, target) is None else _ROUNDED_FRACTION
