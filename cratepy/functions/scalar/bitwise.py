"""Implements CrateDB's bitwise operators on integers and bit strings: ``op_&``, ``op_|`` and ``op_#`` (exclusive or).

A bit string is represented as a string of its digits.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import BadRequest
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind

_COMPUTE: Final[dict[str, Callable[[int, int], int]]] = {"&": operator.and_, "|": operator.or_, "#": operator.xor}
_NAMES: Final = {"&": "AND", "|": "OR", "#": "XOR"}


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


DECLARATIONS: Final[tuple[Declaration, ...]] = tuple(
    Declaration(
        name=f"op_{symbol}",
        signatures=signatures(
            "bigint,bigint -> bigint",
            "integer,integer -> integer",
            "smallint,smallint -> smallint",
            "byte,byte -> byte",
            "bit,bit -> bit",
        ),
        row_of=_bitwise_row(symbol),
        arrow=_bitwise_arrow(symbol),
        can_raise=False,
    )
    for symbol in _COMPUTE
)
