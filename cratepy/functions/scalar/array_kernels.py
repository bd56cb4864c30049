"""Provides the Arrow kernels that measure SQL arrays, read their elements, and reduce them to one value."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, to_mask, to_numbers
from cratepy.functions.scalar.list_elements import Elements
from cratepy.functions.signatures import ArrowMaker
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import BIGINT, DOUBLE, IDENTICAL_KINDS, DataType, TypeKind

#: Arrow's names of the comparisons.
COMPARISONS: Final = {
    "=": "equal",
    "<>": "not_equal",
    "<": "less",
    "<=": "less_equal",
    ">": "greater",
    ">=": "greater_equal",
}


def _for_comparable_elements(kernel: Callable[..., Any], *, is_ordered: bool = False) -> ArrowMaker:
    """Return a factory that offers the kernel only for one-dimensional arrays whose elements Arrow compares as SQL
    does.

    ``is_ordered`` excludes IP addresses, which the engine holds as strings.
    """
    kinds = IDENTICAL_KINDS - {"ip"} if is_ordered else IDENTICAL_KINDS

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
        elements = {argument.element or argument for argument in arguments}
        return kernel if len(elements) == 1 and elements.pop().kind in kinds else None

    return choose


def quantified_kernel(symbol: str, *, is_all: bool) -> ArrowMaker:
    """Return the kernel factory for ``operand OP ANY (array)`` or ``ALL``, in three-valued logic."""

    def kernel(operands: pa.Array, lists: pa.Array) -> pa.Array | None:
        elements = Elements(lists)
        if (beside := elements.broadcast(operands)) is None:
            return None
        answers = getattr(pc, COMPARISONS[symbol])(beside, elements.values)
        # One true comparison decides ANY, and one false one decides ALL. Without that, a NULL makes the result NULL.
        is_decided = elements.count_per_row(to_mask(pc.invert(answers) if is_all else answers)) > 0
        is_unknown = ~is_decided & (elements.count_per_row(to_mask(answers.is_null())) > 0)
        return pa.array(is_decided != is_all, mask=is_unknown | to_mask(lists.is_null()))

    return _for_comparable_elements(kernel, is_ordered=symbol not in ("=", "<>"))


def min_max_kernel(*, is_largest: bool) -> ArrowMaker:
    """Return the kernel factory for ``array_min`` or ``array_max`` of numbers and timestamps.

    Rows with a NULL element, or whose float result is NaN or a zero of uncertain sign, are marked for fallback.
    """

    def kernel(lists: pa.Array) -> PartialResult:
        elements = Elements(lists)
        values, has_some = to_numbers(elements.values), elements.lengths > 0
        found = np.zeros(len(lists), values.dtype)
        found[has_some] = (np.maximum if is_largest else np.minimum).reduceat(values, elements.starts[has_some])
        is_left = elements.count_per_row(to_mask(elements.values.is_null())) > 0
        if values.dtype.kind == "f":
            is_left |= has_some & (np.isnan(found) | (found == 0))
        return PartialResult(pa.array(found, mask=~has_some), is_left)

    return lambda _arguments, result: (
        kernel if result.is_integer or result.is_timestamp or result.kind in (TypeKind.REAL, TypeKind.DOUBLE) else None
    )


def elements_at(lists: pa.Array, indexes: pa.Array) -> pa.Array:
    """Return ``array[index]`` for each row. Indexes start at 1, and one that is out of range gives NULL."""
    elements, wanted = Elements(lists), to_numbers(indexes)
    is_outside = (wanted < 1) | (wanted > elements.lengths)
    return elements.values.take(pa.array(elements.starts + wanted - 1, mask=is_outside))


def lengths(lists: pa.Array) -> pa.Array:
    """Return the number of elements of each list."""
    return pc.list_value_length(lists)


def array_length_kernel(lists: pa.Array, dimensions: pa.Array) -> PartialResult:
    """Compute ``array_length(array, 1)``, which is NULL for an empty array.

    Other dimensions are marked for fallback.
    """
    found = lengths(lists)
    return PartialResult(pc.if_else(pc.greater(found, 0), found, None), to_numbers(dimensions) != 1)


def sum_kernel(*, is_average: bool) -> ArrowMaker:
    """Return the kernel factory for ``array_sum`` or ``array_avg``, if the result is a bigint or a double."""

    def kernel(lists: pa.Array) -> PartialResult:
        elements = Elements(lists)
        numbers: np.ndarray = to_numbers(elements.values).astype(np.float64)
        counts = elements.count_per_row(to_mask(elements.values.is_valid()))
        sums = np.bincount(elements.rows, numbers, len(lists))  # This adds from left to right.
        is_inexact: np.ndarray = np.zeros(len(lists), bool)
        if pa.types.is_integer(elements.values.type):
            is_inexact = np.bincount(elements.rows, np.abs(numbers), len(lists)) >= 2**53
        found = sums / np.maximum(counts, 1) if is_average else sums
        return PartialResult(pa.array(found, mask=(counts == 0) | is_inexact), is_inexact)

    return lambda _arguments, result: kernel if result in (BIGINT, DOUBLE) else None


def first_bound_kernel(lists: pa.Array, dimensions: pa.Array) -> PartialResult:
    """Compute ``array_lower(array, 1)``. Other dimensions are marked for fallback."""
    return PartialResult(pc.if_else(pc.greater(lengths(lists), 0), 1, None), to_numbers(dimensions) != 1)
