"""Defines the result type of Arrow kernels and the helpers that they share.

A function's row implementation defines its meaning. Its kernel computes the common rows faster and leaves unusual rows,
including those that raise, to the row implementation. It marks such rows in a :class:`PartialResult`, or returns None
to leave the whole batch.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.support.records import dataclass
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import DataType
from cratepy.types.fixed_width import is_fixed_width, unpack_booleans, unpack_validity, view_numbers


@dataclass(frozen=True, slots=True)
class PartialResult:
    """A kernel's results for a batch, with a mask of the rows that the row implementation must compute instead."""

    values: pa.Array
    needs_fallback: np.ndarray


def leave_nulls(values: pa.Array, *arguments: pa.Array) -> PartialResult:
    """Leave the rows whose result is NULL to the row function, unless one of these arguments is NULL too."""
    is_left, is_expected = to_mask(values.is_null()), null_mask(*arguments)
    return PartialResult(values, is_left if is_expected is None else is_left & ~is_expected)


def row_of_kernel(
    make_kernel: Callable[[tuple[DataType, ...], DataType], Callable[..., Any]],
) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return the factory of a row function that calls a kernel with arrays of one row, which it must not leave."""

    def make(types: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        kernel = make_kernel(types, result)
        return lambda *values: from_arrow(
            kernel(*(to_arrow([value], kind) for value, kind in zip(values, types, strict=True))), result
        )[0]

    return make


def to_mask(booleans: pa.Array) -> np.ndarray:
    """Convert a boolean Arrow array to a NumPy array, with NULL as False."""
    if type(booleans) is pa.BooleanArray:
        values, is_valid = unpack_booleans(booleans), unpack_validity(booleans)
        return values if is_valid is None else values & is_valid
    found: np.ndarray = (booleans.fill_null(False) if booleans.null_count else booleans).to_numpy(zero_copy_only=False)
    return found


def to_numbers(array: pa.Array) -> np.ndarray:
    """Convert a numeric or timestamp Arrow array to a NumPy array, with NULL as 0 and timestamps as integers."""
    if is_fixed_width(array.type) and array.type != pa.date32() and not array.null_count:
        return view_numbers(array)
    if isinstance(array, pa.Array) and is_fixed_width(array.type) and array.type != pa.date32():
        return np.where(unpack_validity(array), view_numbers(array), 0)
    plain = array.view(pa.int64()) if pa.types.is_timestamp(array.type) else array
    found: np.ndarray = (plain.fill_null(0) if plain.null_count else plain).to_numpy()
    return found


def null_mask(*arrays: pa.Array) -> np.ndarray | None:
    """Return a mask of the rows in which any of the arrays is NULL, or None if there are no NULLs."""
    masks = [to_mask(array.is_null()) for array in arrays if array.null_count]
    return np.logical_or.reduce(masks) if masks else None


def as_large_string(array: pa.Array) -> pa.Array:
    """Cast a ``string_view`` array to ``large_string``. Most Arrow compute functions do not accept views."""
    return array.cast(pa.large_string()) if array.type == pa.string_view() else array


def string_scalar(value: str | None) -> pa.Scalar:
    """Return a ``large_string`` scalar, for use with arrays from :func:`as_large_string`."""
    return pa.scalar(value, pa.large_string())


def constant_value_of(array: pa.Array) -> Any:
    """Return the value that all rows of the array share, or None if they differ, are NULL or there are none."""
    return array[0].as_py() if is_repeated(array) else None


def is_repeated(array: pa.Array) -> bool:
    """Return True if all rows hold the same non-NULL value, as they do when the engine passes a constant."""
    if len(array) == 0 or array.null_count:
        return False
    codes = value_codes(array)
    return bool(codes[1:].equals(codes[:-1]) or array[1:].equals(array[:-1]))


def value_codes(array: pa.Array) -> pa.Array:
    """Return a cheap stand-in for an array, in which equal elements imply equal values.

    For ``string_view`` these are the 16-byte views. Strings from one dictionary have equal views, so their characters
    need not be compared. Other arrays are returned unchanged.
    """
    if array.type != pa.string_view():
        return array
    return pa.Array.from_buffers(pa.binary(16), len(array), array.buffers()[:2], offset=array.offset)
