"""Provides the kernels that build, join and cut SQL arrays of any element type. They take slices (``in_slices``).

They compute indexes into the flattened elements (:mod:`cratepy.functions.scalar.list_elements`). To join two columns
of lists, for example, the elements of both are sorted by their rows, and a stable sort keeps the left ones first. The
rows with invalid arguments go to the row function.

A *kernel* computes a function for whole columns. The second field of a ``PartialResult`` marks the rows that it leaves
to the *row function*, which computes one row in Python and raises the errors. ``Elements`` has the flat ``values``, the
row of each of them (``rows``), and the ``starts``, ``ends`` and ``lengths`` of the rows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, to_mask, to_numbers
from cratepy.functions.scalar.list_elements import Elements, build_lists, expand_ranges, interleave
from cratepy.functions.signatures import ArrowMaker
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind, innermost


def for_same_elements(kernel: Callable[..., Any], *, operands: int | None = None) -> ArrowMaker:
    """Return a factory that offers the kernel if the first arguments hold the result's elements without a cast.

    ``operands`` says how many arguments have to do so. By default, all of them do.
    """

    def choose(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        is_known = result.element is not None and innermost(result).kind != TypeKind.UNDEFINED
        if is_known and set(map(innermost, arguments[:operands])) == {innermost(result)}:
            return in_slices(kernel)
        return None

    return choose


def of_items(*items: pa.Array) -> pa.Array:
    """Compute ``[a, b, …]``."""
    return build_lists(np.full(len(items[0]), len(items)), interleave(items))


def join(left: pa.Array, right: pa.Array, is_null: pa.Array | None = None) -> pa.Array:
    """Join two lists in each row, of which one may be a single element. A NULL list counts as empty."""
    first = Elements(of_items(left) if right.type == pa.list_(left.type) else left)
    second = Elements(of_items(right) if left.type == pa.list_(right.type) else right)
    order = np.argsort(np.append(first.rows, second.rows), kind="stable")
    values = pa.concat_arrays([first.values, second.values]).take(order)
    return build_lists(first.lengths + second.lengths, values, is_null)


def join_unless_null(left: pa.Array, right: pa.Array) -> pa.Array:
    """Compute ``array_cat``, which is NULL for two NULLs."""
    return join(left, right, pc.and_(left.is_null(), right.is_null()))


def cut(lists: pa.Array, firsts: pa.Array, lasts: pa.Array) -> PartialResult:
    """Compute ``array[first:last]``, in which a NULL bound is open."""
    elements = Elements(lists)
    first: np.ndarray = to_numbers(firsts.fill_null(1)).astype(np.int64)
    last = to_numbers(lasts.fill_null(2**31 - 1))
    # Both bounds count from 1 and are included. A row with a bound below 1 is left to the row function.
    lengths = np.maximum(np.minimum(last, elements.lengths) - first + 1, 0) * (first >= 1)
    values = elements.values.take(expand_ranges(elements.starts + first - 1, lengths))
    return PartialResult(build_lists(lengths, values, lists.is_null()), (first < 1) | (last < 1))


def trim(lists: pa.Array, counts: pa.Array) -> PartialResult:
    """Compute ``trim_array``."""
    elements = Elements(lists)
    count = to_numbers(counts)
    is_null = pc.or_(lists.is_null(), counts.is_null())
    new_ends = (elements.ends - count) * ~to_mask(is_null)  # A NULL row keeps no element.
    is_kept = np.arange(len(elements.values)) < new_ends[elements.rows]
    is_refused = ((count < 0) | (count > elements.lengths)) & ~to_mask(is_null)
    return PartialResult(elements.select(is_kept, is_null), is_refused)


def flatten(lists: pa.Array) -> pa.Array:
    """Compute ``array_unnest``, which removes one level of nesting."""
    outer = Elements(lists)
    inner = Elements(outer.values)
    # Given lengths instead of a mask, count_per_row adds them up for each row.
    return build_lists(outer.count_per_row(inner.lengths), inner.values, lists.is_null())
