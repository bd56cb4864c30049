"""Prepares the elements of an array for a cast with PostgreSQL's meaning, so that ``{2.7}`` becomes ``{3}``.

The function ``_postgres_elements`` changes each element of a possibly nested array, and the cast itself follows. As in
PostgreSQL, a numeric is rounded half away from zero, and a float half to even. A numeric is passed as its text.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.scalar.output import make_text_row
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.values import EXACT_CONTEXT, decimal_of, numeric_text

#: By the type of the call, this rounds numbers, turns integers into booleans, or writes values as text.
POSTGRES_ELEMENTS: Final = "_postgres_elements"


def _elements_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any], Any]:
    """Return the function that changes one array, given the types of the call."""
    source, target = innermost(arguments[0]), innermost(result)
    change = _choose_change(source, target)

    def apply(value: Any, kind: DataType = result) -> Any:
        if value is None:
            return None
        return change(value) if kind.element is None else [apply(item, kind.element) for item in value]

    return apply


def _choose_change(source: DataType, target: DataType) -> Callable[[Any], Any]:
    match target.kind:
        case TypeKind.TEXT:
            return make_text_row((source,), target)
        case TypeKind.BOOLEAN:
            return bool
        case TypeKind.NUMERIC:
            return lambda text: numeric_text(decimal_of(text).to_integral_value(decimal.ROUND_HALF_UP, EXACT_CONTEXT))
    return lambda number: float(round(number)) if math.isfinite(number) else number


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=POSTGRES_ELEMENTS,
        signatures=signatures(
            "double[] -> double[]",
            "numeric[] -> numeric[]",
            "bigint[] -> boolean[]",
            "boolean[] -> text[]",
            protocol_level=25,
        ),
        row_of=_elements_row,
    ),
)
