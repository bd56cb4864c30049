"""Casts floats and strings to numerics for a comparison, in which an infinity or NaN must not be an error.

A numeric has no such values, so they become numbers beyond every double. Those are only compared, and never returned.
"""

from __future__ import annotations

import math
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.functions.scalar.cast_kernels import find_cast_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import DOUBLE, DataType

EXTENDED_NUMERIC: Final = "_extended_numeric"
#: The doubles that are no numerics, and numerics that sort as they do. No finite double has more than 309 digits.
NUMERICS_BEYOND_DOUBLES: Final = ((-math.inf, str(-(10**309))), (math.inf, str(10**309)), (math.nan, str(10**310)))
_BY_TEXT: Final = {repr(special): number for special, number in NUMERICS_BEYOND_DOUBLES}


def extend(value: Any, source: DataType, target: DataType) -> Any:
    """Cast a float, a string or an array of them to numerics. Raise a CrateError if a string is no number."""
    if value is not None and source.element is not None and target.element is not None:
        return [extend(item, source.element, target.element) for item in value]
    try:
        return convert(value, source, target, is_implicit=True)
    except CrateError:
        if (number := _BY_TEXT.get(repr(try_convert(value, source, DOUBLE)))) is None:
            raise
        return number


def try_extend(value: Any, source: DataType, target: DataType) -> Any:
    """Return the result of :func:`extend`, or None if it fails."""
    try:
        return extend(value, source, target)
    except CrateError:
        return None


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=EXTENDED_NUMERIC,
        signatures=signatures("double -> numeric", "real -> numeric", "text -> numeric", "double[] -> numeric[]"),
        row_of=lambda arguments, result: lambda value: extend(value, arguments[0], result),
        arrow=lambda arguments, result: None if result.element else find_cast_kernel(arguments[0], result),
    ),
)
