"""Provides the kernels that compare the elements of one-dimensional arrays for equality.

The elements of all rows are flattened (:mod:`cratepy.functions.scalar.list_elements`), compared in one step, and then
counted or selected by row. To remove 2 from ``[1, 2]`` and ``[2, 3]``, the elements 1, 2, 2, 3 get the mask of keeping
the first and the last, which gives ``[1]`` and ``[3]``.

A *kernel* computes a function for a whole column. A ``PartialResult`` also marks the rows that it leaves to the *row
function*, which computes one row in Python. ``Elements`` has the flat ``values``, the row of each of them (``rows``),
and the ``starts``, ``ends`` and ``lengths`` of the rows. ``encode_with_rows`` gives two lists of values numbers that
are equal exactly where a value of the first list equals one of the second in the same row.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, is_repeated, null_mask, to_mask, to_numbers
from cratepy.functions.scalar.list_elements import Elements, build_lists, encode_with_rows, is_in_same_row
from cratepy.functions.scalar.list_kernels import join_unless_null
from cratepy.functions.signatures import ArrowMaker
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import FLOAT_KINDS, IDENTICAL_KINDS, DataType, TypeKind, decimal_digits

#: The kinds of elements whose equality Arrow's hashing decides as SQL does.
_HASHED_KINDS: Final = IDENTICAL_KINDS | FLOAT_KINDS | {TypeKind.UUID, TypeKind.BYTEA, TypeKind.ENUM}
#: ``array_replace`` leaves a row whose replacements are larger to the row function, which checks the size first.
_REPLACED_BYTES_MAX: Final = 1_024


def for_hashed_elements(kernel: Callable[..., Any]) -> ArrowMaker:
    """Return a factory that offers the kernel if the first two arguments have elements that Arrow can hash."""

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
        element = arguments[0].element
        # The second argument is an array or a single value. Either way, it needs the first one's type of elements.
        if element is None or any((argument.element or argument) != element for argument in arguments[:2]):
            return None
        is_decimal = element.kind == TypeKind.NUMERIC and decimal_digits(element) is not None
        return in_slices(kernel) if element.kind in _HASHED_KINDS or is_decimal else None

    return choose


def overlaps(left: pa.Array, right: pa.Array) -> pa.Array:
    """Compute ``&&``."""
    elements = Elements(left)
    is_shared = _is_in_list(elements, right) & to_mask(elements.values.is_valid())
    return pa.array(elements.count_per_row(is_shared) > 0, mask=null_mask(left, right))


def is_contained(part: pa.Array, whole: pa.Array) -> pa.Array:
    """Compute ``<@``."""
    elements = Elements(part)
    is_shared = _is_in_list(elements, whole) & to_mask(elements.values.is_valid())
    return pa.array(elements.count_per_row(is_shared) == elements.lengths, mask=null_mask(part, whole))


def position(lists: pa.Array, values: pa.Array, starts: pa.Array | None = None) -> pa.Array:
    """Compute ``array_position``."""
    elements = Elements(lists)
    start = 1 if starts is None else to_numbers(starts.fill_null(1))
    # "matches" has the flat indexes of all equal elements, and then one past the end, so that every search finds
    # something. Each row takes the first from its start on. If that lies beyond the row, the result is NULL.
    matches: np.ndarray = np.append(np.flatnonzero(_equals(elements, values)), len(elements.values))
    found = matches.take(np.searchsorted(matches, elements.starts + start - 1), mode="clip")
    return pa.array(found - elements.starts + 1, mask=(found >= elements.ends) | (start < 1))


def positions(lists: pa.Array, values: pa.Array) -> pa.Array:
    """Compute ``array_positions``."""
    elements = Elements(lists)
    is_match = _equals(elements, values)
    found = np.flatnonzero(is_match) - elements.starts[elements.rows[is_match]] + 1
    return build_lists(elements.count_per_row(is_match), pa.array(found), lists.is_null())


def remove(lists: pa.Array, values: pa.Array) -> pa.Array:
    """Compute ``array_remove``."""
    elements = Elements(lists)
    return elements.select(~_equals(elements, values), lists.is_null())


def replace(lists: pa.Array, olds: pa.Array, news: pa.Array) -> PartialResult:
    """Compute ``array_replace``."""
    elements = Elements(lists)
    is_match, count = _equals(elements, olds), len(elements.values)
    sizes = to_numbers(pc.binary_length(news)) if news.type == pa.string() else 0
    is_large = elements.count_per_row(is_match) * sizes > _REPLACED_BYTES_MAX
    # The new values are appended to the elements, so a row's replacement has the index ``count + row``.
    indexes = np.where(is_match & ~is_large[elements.rows], count + elements.rows, np.arange(count))
    values = pa.concat_arrays([elements.values, news]).take(indexes)
    return PartialResult(build_lists(elements.lengths, values, lists.is_null()), is_large)


def unique(lists: pa.Array, more: pa.Array | None = None) -> pa.Array:
    """Compute ``array_unique``."""
    lists = lists if more is None else join_unless_null(lists, more)
    elements = Elements(lists)
    # Only the second list is needed, so the first is empty. Of each code, the first occurrence is kept.
    _, codes = encode_with_rows(elements.rows[:0], elements.values[:0], elements.rows, elements.values)
    is_first: np.ndarray = np.zeros(len(codes), bool)
    is_first[np.unique(codes, return_index=True)[1]] = True
    return elements.select(is_first, lists.is_null())


def difference(left: pa.Array, right: pa.Array) -> pa.Array:
    """Compute ``array_difference``."""
    elements = Elements(left)
    return elements.select(~_is_in_list(elements, right), left.is_null())


def _equals(elements: Elements, values: pa.Array) -> np.ndarray:
    """Return a mask of the elements that equal the value of their row. NULL equals NULL."""
    codes, wanted = encode_with_rows(elements.rows, elements.values, np.arange(len(values)), values)
    is_equal: np.ndarray = codes == wanted[elements.rows]
    return is_equal


def _is_in_list(elements: Elements, lists: pa.Array) -> np.ndarray:
    """Return a mask of the elements that occur in the list of their row. NULL equals NULL."""
    if is_repeated(lists):
        # All rows have the same list, so everything is treated as belonging to row 0.
        constants = lists[:1].flatten()
        return is_in_same_row(np.zeros(1, int), elements.values, np.zeros(1, int), constants)
    others = Elements(lists)
    return is_in_same_row(elements.rows, elements.values, others.rows, others.values)
