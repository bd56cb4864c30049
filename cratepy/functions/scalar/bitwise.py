"""Implements the bitwise operators on integers and bit strings: ``&``, ``|``, ``#`` (exclusive or), ``~`` and shifts.

A bit string is represented as a string of its digits.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import BadRequest
from cratepy.functions.kernel_utils import null_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind

_COMPUTE: Final[dict[str, Callable[[int, int], int]]] = {"&": operator.and_, "|": operator.or_, "#": operator.xor}
_NAMES: Final = {"&": "AND", "|": "OR", "#": "XOR"}
_WIDTHS: Final = {TypeKind.BYTE: 8, TypeKind.SMALLINT: 16, TypeKind.INTEGER: 32, TypeKind.BIGINT: 64}
_TYPES: Final = ("bigint", "integer", "smallint", "byte", "bit")
_INVERTED: Final = str.maketrans("01", "10")


def _bitwise_row(symbol: str) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a factory that picks the row function of a bitwise operator for integers or for bit strings."""
    compute = _COMPUTE[symbol]

    def bit_strings(left: str, right: str) -> str:
        if len(left) != len(right):
            raise BadRequest(f"Cannot {_NAMES[symbol]} bit strings of different sizes")
        return format(compute(int(left, 2), int(right, 2)), f"0{len(left)}b") if left else ""

    return lambda arguments, _result: bit_strings if arguments[0].kind == TypeKind.BIT else compute


def _bitwise_arrow(symbol: str) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any] | None]:
    """Return a factory of the Arrow kernel for a bitwise operator on integers.

    The engine's own operators are not used, because it simplifies ``x # x`` to 0 even if ``x`` is NULL.
    """

    def kernel(left: Any, right: Any) -> Any:
        return getattr(pc, f"bit_wise_{_NAMES[symbol].lower()}")(left, right)

    return lambda arguments, _result: kernel if arguments[0].is_integer else None


def _declare_shift(name: str, *, is_left: bool) -> Declaration:
    """Declare a shift. As in PostgreSQL, the count wraps around at 32, or at 64 for a bigint, and nothing overflows."""
    shift = operator.lshift if is_left else operator.rshift

    def shift_string(bits: str, count: int) -> str:
        zeros = "0" * min(abs(count), len(bits))
        return bits[len(zeros) :] + zeros if is_left == (count > 0) else zeros + bits[: len(bits) - len(zeros)]

    def row_of(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
        if (width := _WIDTHS.get(arguments[0].kind)) is None:
            return shift_string
        half = 1 << (width - 1)
        return lambda value, count: (shift(value, count % max(width, 32)) + half) % (2 * half) - half

    def kernel(values: pa.Array, counts: pa.Array) -> pa.Array:
        numbers = to_numbers(values)
        shifted = shift(numbers.astype(np.int64), to_numbers(counts) % max(8 * numbers.itemsize, 32))
        return pa.array(shifted.astype(numbers.dtype), mask=null_mask(values, counts))

    return Declaration(
        name=name,
        signatures=signatures(*(f"{kind},integer -> {kind}" for kind in _TYPES)),
        row_of=row_of,
        arrow=lambda arguments, _result: kernel if arguments[0].is_integer else None,
        can_raise=False,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *(
        Declaration(
            name=f"op_{symbol}",
            signatures=signatures(*(f"{kind},{kind} -> {kind}" for kind in _TYPES)),
            row_of=_bitwise_row(symbol),
            arrow=_bitwise_arrow(symbol),
            can_raise=False,
        )
        for symbol in _COMPUTE
    ),
    _declare_shift("_shift_left", is_left=True),
    _declare_shift("_shift_right", is_left=False),
    Declaration(
        name="_invert_bits",
        signatures=signatures(*(f"{kind} -> {kind}" for kind in _TYPES), is_strict=True),
        row=lambda value: value.translate(_INVERTED) if isinstance(value, str) else ~value,
        arrow=lambda arguments, _result: pc.bit_wise_not if arguments[0].is_integer else None,
        can_raise=False,
    ),
)
