"""Provides Arrow kernels for the functions on SQL arrays.

The elements of all rows are flattened into one Arrow array, and NumPy offsets record which row each belongs to.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, as_large_string, is_repeated, null_mask, to_mask, to_numbers
from cratepy.functions.signatures import ArrowMaker
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import IDENTICAL_KINDS, DataType, TypeKind
from cratepy.types.memory_checks import batch_bytes_max

#: Arrow's names of the comparisons.
COMPARISONS: Final = {
    "=": "equal",
    "<>": "not_equal",
    "<": "less",
    "<=": "less_equal",
    ">": "greater",
    ">=": "greater_equal",
}


class _Elements:
    """The flattened elements of a list array, with the length, start and end of each row."""

    def __init__(self, lists: pa.Array) -> None:
        self.values = as_large_string(lists.flatten())
        self.lengths: np.ndarray = to_numbers(pc.list_value_length(lists)).astype(np.int64)
        self.ends = self.lengths.cumsum()
        self.starts = self.ends - self.lengths

    def count_per_row(self, marks: np.ndarray) -> np.ndarray:
        """Return, for each row, how many of its elements are true in the mask ``marks``."""
        before = np.concatenate([[0], marks.cumsum()])
        found: np.ndarray = before[self.ends] - before[self.starts]
        return found

    def broadcast(self, operands: pa.Array) -> pa.Array | pa.Scalar | None:
        """Repeat each row's operand once per element of that row. A constant operand gives a scalar.

        Returns None if the repeated strings would exceed the batch size limit.
        """
        plain = as_large_string(operands[:1] if is_repeated(operands) else operands)
        if len(plain) == 1:
            return plain[0]
        if plain.type == pa.large_string():
            if to_numbers(pc.binary_length(plain)) @ self.lengths > batch_bytes_max():
                return None
        return plain.take(np.repeat(np.arange(len(plain)), self.lengths))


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
        elements = _Elements(lists)
        if (beside := elements.broadcast(operands)) is None:
            return None
        answers = getattr(pc, COMPARISONS[symbol])(beside, elements.values)
        # One true comparison decides ANY, and one false one decides ALL. Without that, a NULL makes the result NULL.
        is_decided = elements.count_per_row(to_mask(pc.invert(answers) if is_all else answers)) > 0
        is_unknown = ~is_decided & (elements.count_per_row(to_mask(answers.is_null())) > 0)
        return pa.array(is_decided != is_all, mask=is_unknown | to_mask(lists.is_null()))

    return _for_comparable_elements(kernel, is_ordered=symbol not in ("=", "<>"))


def _overlaps(left: pa.Array, right: pa.Array) -> pa.Array | None:
    """Test whether two arrays share an element in each row. Return None unless one side is constant."""
    known, lists = (right, left) if is_repeated(right) else (left, right)
    if not is_repeated(known):
        return None
    elements = _Elements(lists)
    shared = pc.is_in(elements.values, as_large_string(known[:1].flatten()), skip_nulls=True)
    return pa.array(elements.count_per_row(to_mask(shared)) > 0, mask=null_mask(lists))


overlaps: Final = _for_comparable_elements(_overlaps)


def min_max_kernel(*, is_largest: bool) -> ArrowMaker:
    """Return the kernel factory for ``array_min`` or ``array_max`` of numbers and timestamps.

    Rows with a NULL element, or whose float result is NaN or a zero of uncertain sign, are marked for fallback.
    """

    def kernel(lists: pa.Array) -> PartialResult:
        elements = _Elements(lists)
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
    elements, wanted = _Elements(lists), to_numbers(indexes)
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
