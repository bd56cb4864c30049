"""Implements the functions that read or change the number of digits after the point of a numeric."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import numpy as np

from cratepy.functions.kernel_utils import as_large_string, constant_value_of
from cratepy.functions.scalar.numbers.decimal_kernels import numeric_kernel
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.decimal_arrays import DecimalArray, count_places
from cratepy.types.decimal_conversion import from_integers
from cratepy.types.display_scales import pad_number, pad_numbers

#: ``_pad_number(text, digits, digits of zero)`` appends zeros to the text of a numeric.
PAD_NUMBER: Final = "_pad_number"


def _pad_kernel(texts: Any, digits: Any, zero_digits: Any) -> Any:
    scale = constant_value_of(digits), constant_value_of(zero_digits)
    return None if None in scale else pad_numbers(as_large_string(texts), scale)


def _count_digits(text: str) -> int:
    """Return the digits after the point of a numeric, without trailing zeros."""
    return len(text.partition(".")[2].rstrip("0"))


def _count_array_digits(numbers: DecimalArray, declared: int | None = None) -> DecimalArray:
    """Apply :func:`_count_digits` to an array, unless its type declares a scale."""
    places = np.maximum(count_places(numbers), 0)
    return from_integers(np.full_like(places, declared) if declared else places, numbers.is_known)


#: PAD_NUMBER has no signature, so that no statement can call it with constants that are not valid.
DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="scale",
        signatures=signatures("numeric -> integer"),
        row_of=lambda arguments, _result: lambda text: arguments[0].scale or _count_digits(text),
        arrow=lambda types, result: numeric_kernel(partial(_count_array_digits, declared=types[0].scale))(
            types, result
        ),
    ),
    Declaration(
        name="min_scale",
        signatures=signatures("numeric -> integer"),
        row=_count_digits,
        arrow=numeric_kernel(_count_array_digits),
    ),
    Declaration(
        name="trim_scale",
        signatures=signatures("numeric -> numeric"),
        row=lambda text: text.rstrip("0").rstrip(".") if "." in text else text,
        arrow=numeric_kernel(lambda numbers: numbers),
    ),
    Declaration(
        name=PAD_NUMBER,
        signatures=(),
        row=lambda text, *scale: pad_number(text, (scale[0], scale[1])),
        arrow=lambda _arguments, _result: _pad_kernel,
    ),
)
