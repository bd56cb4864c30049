"""Evaluates comparisons with every element of a constant array: ``= ANY``, ``< ALL`` and long IN lists.

The array is known before the fragment runs (a literal, a parameter or a subquery's values). The engine would repeat it
for every row, which takes rows × elements of memory, so it stays in Python. ``= ANY`` and ``<> ALL`` become set
lookups, and an ordering comparison uses the one extreme value that decides it.

This covers only arrays of simple scalars of the operand's type. Others are evaluated row by row
(:mod:`cratepy.functions.scalar.operators`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.batch_sizes import check_batch
from cratepy.execution.engine.kernels import encode_values
from cratepy.functions.scalar.comparison_keys import comparison_keys_of_array
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import CHARACTER_KINDS, FLOAT_KINDS, DataType, TypeKind
from cratepy.types.value_sizes import value_bytes

#: Constant arrays with more elements are kept out of the engine's SQL and plan, which cost 10 µs per element.
ITEMS_INLINE_MAX: Final = 256
#: Arrow hashes a set anew for each batch, so a set with more values gets an index that is built once.
REHASHED_ITEMS_MAX: Final = 16_384
#: The most elements that repeating a constant array may produce in one batch.
_REPEATED_ITEMS_MAX: Final = 20_000_000

_STRING_KINDS: Final = CHARACTER_KINDS | {TypeKind.UUID}
_PLAIN_KINDS: Final = _STRING_KINDS | frozenset({TypeKind.BOOLEAN, TypeKind.REAL, TypeKind.DOUBLE, TypeKind.DATE})
#: For each operator, the extreme element whose comparison decides the result.
_ANY_EXTREMES: Final = {"<": max, "<=": max, ">": min, ">=": min}
_ALL_EXTREMES: Final = {"<": min, "<=": min, ">": max, ">=": max}


def compares_like_python(data_type: DataType) -> bool:
    """Return True if the type's Python values compare, for equality and order, exactly as its SQL values do."""
    return data_type.is_integer or data_type.is_timestamp or data_type.kind in _PLAIN_KINDS


def membership_kernel(values: Sequence[Any], data_type: DataType, *, is_all: bool) -> Callable[[Any], Any]:
    """Return a kernel for ``operand = ANY (values)``, or ``operand <> ALL (values)`` if ``is_all``, in three-valued
    logic.
    """
    has_null = None in values
    known = _comparable(encode_values(list({value for value in values if value is not None}), data_type), data_type)
    is_empty, find = not values, _prepare_search(known)

    def kernel(operand: Any) -> Any:
        if is_empty:
            return pa.repeat(is_all, len(operand))
        found = find(_comparable(operand, data_type))
        if has_null:
            found = pc.if_else(found, found, pa.scalar(None, pa.bool_()))
        found = pc.if_else(operand.is_valid(), found, pa.scalar(None, pa.bool_()))
        return pc.invert(found) if is_all else found

    return kernel


def _prepare_search(known: pa.Array) -> Callable[[pa.Array], pa.Array]:
    """Return a function that tells which values of a batch are known. Its answer for a NULL is arbitrary."""
    if len(known) <= REHASHED_ITEMS_MAX:
        return lambda batch: pc.is_in(batch, value_set=known)
    if known.type == pa.string():
        has_text = set(known.to_pylist()).__contains__
        return lambda batch: pa.array(map(has_text, batch.to_pylist()), pa.bool_())
    bits = pa.from_numpy_dtype(np.dtype(f"int{known.type.bit_width}"))
    ordered = np.sort(known.view(bits).to_numpy())

    def search(batch: pa.Array) -> pa.Array:
        numbers = batch.view(bits).fill_null(0).to_numpy()
        return pa.array(ordered.take(ordered.searchsorted(numbers), mode="clip") == numbers)

    return search


def _comparable(array: Any, data_type: DataType) -> Any:
    """Normalize an array of strings or floats so that equal values have equal bytes; leave others unchanged."""
    if data_type.kind in _STRING_KINDS:
        return array.cast(pa.string())
    return comparison_keys_of_array(array, data_type) if data_type.kind in FLOAT_KINDS else array


def deciding_value(symbol: str, values: Sequence[Any], *, is_all: bool) -> Any:
    """Return the one element whose comparison decides whether ANY is true or ALL is false, or None if no single element
    does.
    """
    known = [value for value in values if value is not None]
    if symbol in ("<>", "="):
        return known[0] if known and not has_different_values(known) else None
    extreme = (_ALL_EXTREMES if is_all else _ANY_EXTREMES).get(symbol)
    if extreme is None or not known or any(isinstance(value, float) and math.isnan(value) for value in known):
        return None
    return extreme(known)


def has_different_values(values: Sequence[Any]) -> bool:
    """Return True if there are at least two different non-NULL values, so that any operand is unequal
    to one of them.
    """
    # Python treats every NaN as a distinct value.
    return len({value if value == value else "NaN" for value in values if value is not None}) > 1


def repeat_array_kernel(values: list[Any], data_type: DataType) -> Callable[[Any], Any]:
    """Return a kernel that repeats a constant array for each row of its argument.

    It raises CircuitBreaking if the result is too large.
    """
    single_row, size = encode_values([values], data_type), value_bytes(values)

    def kernel(counter: Any) -> Any:
        if len(counter) * len(values) > _REPEATED_ITEMS_MAX:
            raise CircuitBreaking(
                f"an array of {len(values)} elements for each of {len(counter)} rows is more than the limit of "
                f"{_REPEATED_ITEMS_MAX} elements"
            )
        check_batch(len(counter) * size)
        if len(counter) <= 1:
            return single_row[: len(counter)]
        return pa.concat_arrays([single_row] * len(counter)).cast(arrow_type(data_type))

    return kernel
