"""Declares the function that prepares strings of digits for a cast to a time with PostgreSQL's meaning."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType
from cratepy.types.digit_times import may_have_digit_times, spell_digit_times

#: The second argument is a NULL of the type that the first is going to be cast to.
SPELL_DIGITS: Final = "_spell_digits"


def _spell_kernel(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any, Any], Any] | None:
    """Return the kernel for strings, which rewrites each distinct one, and none if no string is of digits."""
    source, target = arguments

    def kernel(texts: Any, _target: Any) -> Any:
        strings = as_large_string(texts)
        if not may_have_digit_times(strings, target):
            return texts
        encoded = pc.dictionary_encode(strings)
        spelled = [spell_digit_times(text, target) for text in encoded.dictionary.to_pylist()]
        return pa.array(spelled, strings.type).take(encoded.indices).cast(texts.type)

    return kernel if source.element is None else None


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=SPELL_DIGITS,
        signatures=signatures("text,timestamp -> text", "text[],timestamp[] -> text[]"),
        row_of=lambda arguments, _result: lambda value, _target: spell_digit_times(value, arguments[1]),
        arrow=_spell_kernel,
        takes_null=True,
        can_raise=False,
    ),
)
