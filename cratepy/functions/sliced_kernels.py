"""Gives a kernel its strings and lists in small slices, and without string views, which few of Arrow's functions take.

A kernel that splits documents or lists needs many times their size, and may hold the interpreter's lock. Slices bound
both and fit the processor's cache. Between two slices, the statement can be cancelled.

A *kernel* computes a function for whole Arrow arrays. It returns an array, a ``PartialResult`` that leaves some rows to
the *row function*, or None to leave all. For example, arguments of 3 MiB are computed in four slices, whose results are
joined. A slice that is still too large is divided again.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.kernel_utils import PartialResult
from cratepy.functions.signatures import ArrowMaker
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.runtime.loop_priority import give_way

#: The arguments of one call of a kernel. A larger row goes to the row function, which checks the node's memory.
KERNEL_SLICE_BYTES_MAX: Final = limits.MIB
#: The share of that limit at which slices aim, because rows differ in size.
_SLICE_FILL: Final = 0.9
#: The rough time in nanoseconds that a kernel takes for each byte of its arguments.
_BYTE_NS: Final = 15


def for_all_types(kernel: Callable[..., Any]) -> ArrowMaker:
    """Return the factory of a kernel that takes slices, and serves all signatures of its function."""
    return lambda _arguments, _result: in_slices(kernel)


def in_slices(kernel: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a kernel that expects small arguments, whose strings have the type ``string``."""

    def sliced(*arrays: pa.Array) -> Any:
        pieces = list(_compute_slices(kernel, [array.cast(_without_views(array.type)) for array in arrays]))
        # A slice that the kernel has left entirely has no type. It gets that of the others.
        kind = next((piece.values.type for piece in pieces if piece.values.type != pa.null()), None)
        if kind is None:
            return None
        if len(pieces) == 1:
            return pieces[0]
        values = pa.concat_arrays([piece.values.cast(kind) for piece in pieces])
        return PartialResult(values, np.concatenate([piece.needs_fallback for piece in pieces]))

    return sliced


def _compute_slices(kernel: Callable[..., Any], arrays: Sequence[pa.Array]) -> Iterator[PartialResult]:
    count, size, found = len(arrays[0]), sum(array.nbytes for array in arrays), None
    if size <= KERNEL_SLICE_BYTES_MAX:
        # Announce the work, which raises if it is too much for the event loop and needs a worker thread. Then stop if
        # the statement was cancelled, and let a waiting event loop run.
        spend_work(_BYTE_NS * size)
        end_if_abandoned()
        give_way()
        found = kernel(*arrays)
    elif count > 1:
        # Slices aim below the limit, so that few have to be divided again.
        # The inner quotient is the number of slices, and the outer one the rows of each.
        length = math.ceil(count / math.ceil(size / (_SLICE_FILL * KERNEL_SLICE_BYTES_MAX)))
        for start in range(0, count, length):
            yield from _compute_slices(kernel, [array.slice(start, length) for array in arrays])
        return
    if isinstance(found, PartialResult):
        yield found
    else:
        # "found" is None if the kernel declined, or if a single row is too large. All rows are then left to the row
        # function. A plain array leaves none.
        yield PartialResult(pa.nulls(count) if found is None else found, np.full(count, found is None))


def _without_views(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_list(kind):
        return pa.list_(_without_views(kind.value_type))
    return pa.string() if kind in (pa.string_view(), pa.large_string()) else kind
