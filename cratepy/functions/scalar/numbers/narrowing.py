"""Replaces a double by the real that prints the same, so that 19.99 equals the 19.99 of a ``real`` column."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa

from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import DOUBLE, REAL, TEXT
from cratepy.types.float_format import float_texts

NARROW_TO_REAL: Final = "_narrow_to_real"


def narrow_to_real(value: Any) -> Any:
    """Return the real that prints as a double does, or that double if there is none. An array is narrowed by element.

    For 19.99 that is 19.9899997711…, but 19.990000001 stays, because its nearest real prints as 19.99.
    """
    if isinstance(value, list):
        return list(map(narrow_to_real, value))
    nearest = None if value is None else try_convert(value, DOUBLE, REAL)
    if nearest is None or float(convert(nearest, REAL, TEXT)) != value:
        return value
    return convert(nearest, REAL, DOUBLE)


def _narrow_array(doubles: pa.Array) -> pa.Array:
    nearest = doubles.cast(pa.float32(), safe=False)
    return pc.if_else(pc.equal(float_texts(nearest).cast(pa.float64()), doubles), nearest.cast(pa.float64()), doubles)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=NARROW_TO_REAL,
        signatures=signatures("double -> double", "double[] -> double[]", protocol_level=19),
        row=narrow_to_real,
        arrow=lambda _arguments, result: _narrow_array if result == DOUBLE else None,
        can_raise=False,
    ),
)
