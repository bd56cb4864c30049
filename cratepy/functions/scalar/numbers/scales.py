"""Implements the functions that read or change the number of digits after the point of a numeric."""

from __future__ import annotations

from typing import Any, Final

from cratepy.functions.kernel_utils import as_large_string, constant_value_of
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.display_scales import pad_number, pad_numbers

#: ``_pad_number(text, digits, digits of zero)`` appends zeros to the text of a numeric.
PAD_NUMBER: Final = "_pad_number"


def _pad_kernel(texts: Any, digits: Any, zero_digits: Any) -> Any:
    scale = constant_value_of(digits), constant_value_of(zero_digits)
    return None if None in scale else pad_numbers(as_large_string(texts), scale)


def _count_digits(text: str) -> int:
    """Return the digits after the point of a numeric, without trailing zeros."""
    return len(text.partition(".")[2].rstrip("0"))


#: PAD_NUMBER has no signature, so that no statement can call it with constants that are not valid.
DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="scale",
        signatures=signatures("numeric -> integer"),
        row_of=lambda arguments, _result: lambda text: arguments[0].scale or _count_digits(text),
    ),
    Declaration(name="min_scale", signatures=signatures("numeric -> integer"), row=_count_digits),
    Declaration(
        name="trim_scale",
        signatures=signatures("numeric -> numeric"),
        row=lambda text: text.rstrip("0").rstrip(".") if "." in text else text,
    ),
    Declaration(
        name=PAD_NUMBER,
        signatures=(),
        row=lambda text, *scale: pad_number(text, (scale[0], scale[1])),
        arrow=lambda _arguments, _result: _pad_kernel,
    ),
)
