"""Applies the size limits of :mod:`cratepy.types.memory_checks` to whole batches inside the engine.

A text column is an array of views, and many views may refer to the same bytes: a constant, or one side of a join.
Such a batch is small until a function copies it, so sizes here count the bytes that each row refers to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.batches import copied_bytes, widest_row_bytes
from cratepy.functions.kernel_utils import to_numbers
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import batch_bytes_max, check_result, reserve

#: A kernel gets its arguments in slices that fit into the batch limit this many times.
KERNEL_ARGUMENT_COPIES: Final = 8
#: A batch with wider rows counts as large however few rows it has.
WIDE_ROW_BYTES: Final = 2 * limits.KIB
#: The number of rows per batch in the last attempt to run a fragment.
NARROWEST_BATCH_ROWS: Final = 4


class BatchTooLarge(Exception):
    """A function's result for one batch would be too large. The engine restarts the fragment with shorter batches."""


def check_batch(size: int, *, rows: int | None = None, allowed_bytes: int = 0) -> None:
    """Raise BatchTooLarge if a result of ``size`` bytes is too large for one batch or for the node's memory.

    ``allowed_bytes`` raises the limit for one batch. Memory is checked only for large results. ``rows`` is the number
    of rows: short batches of wide rows count as large, because the caller of the engine may collect many of them.
    """
    if size > max(batch_bytes_max(), allowed_bytes):
        raise BatchTooLarge(f"{size} bytes")
    if _is_large(size, rows):
        try:
            reserve("a batch of rows", size)
        except CircuitBreaking as error:
            raise BatchTooLarge(error.message) from error


def limit_batch_rows(batch_rows: int, row_bytes: int) -> int:
    """Return ``batch_rows``, reduced if necessary so that a batch fits when the engine repeats ``row_bytes`` in each
    row.

    The engine repeats constants, the rows of a join and the input of unnest in places that no kernel can check.
    """
    fitting = max(1, batch_bytes_max() // max(limits.WIDE_BATCHES_HELD * row_bytes, 1))
    # Round down to a power of two: engine sessions are pooled by batch length, so there should be few lengths.
    return min(batch_rows, 1 << (fitting.bit_length() - 1))


def with_batch_check(kernel: Callable[..., Any], arguments: Sequence[Any], result: Any) -> Callable[..., Any]:
    """Wrap a kernel so that it gets large arguments in slices, and so that its result is checked.

    ``arguments`` and ``result`` are Arrow types. A slice is small enough that a kernel can copy it several times.
    """
    measured = [index for index, arrow_type in enumerate(arguments) if _has_variable_size(arrow_type)]
    has_large_result = _has_variable_size(result)
    if not measured and not has_large_result:
        return kernel

    def checked(*arrays: pa.Array) -> Any:
        pieces, size = [], 0
        for piece in _slice_arguments(arrays, measured):
            pieces.append(kernel(*piece))
            if has_large_result:
                size += copied_bytes(pieces[-1])
                if _is_large(size, len(arrays[0])):
                    check_batch(size, rows=len(arrays[0]), allowed_bytes=_allowed_list_bytes(arrays))
        return pieces[0] if len(pieces) == 1 else pa.concat_arrays(pieces)

    return checked


def make_operand_check(name: str, *, operands: int, constant_bytes: int) -> Callable[[pa.Array], pa.Array]:
    """Return a kernel that passes an argument of a built-in engine function through, after checking that copying it is
    affordable.

    The function has ``operands`` such arguments, plus constants of ``constant_bytes``. Each check sees only one
    argument and assumes that the others are equally large.
    """

    def check(texts: pa.Array) -> pa.Array:
        size = operands * copied_bytes(texts) + constant_bytes * len(texts)
        if len(texts) == 1 and size > batch_bytes_max():
            check_result(name, size)  # Shorter batches would not help.
        check_batch(size, rows=len(texts))
        return texts

    return check


def check_repeated_lists(lists: pa.Array, *sets: pa.Array) -> pa.Array:
    """Return ``lists`` unchanged, or raise BatchTooLarge if unnest would make them too large by repeating them.

    Each list is repeated once for each element of the longest set in its row.
    """
    sizes: list[np.ndarray] = [to_numbers(pc.list_value_length(array)).astype(np.int64) for array in (lists, *sets)]
    lengths, *counts = sizes
    if elements := int(lengths.sum()):
        check_batch(int(lengths @ np.maximum.reduce(counts)) * copied_bytes(lists) // elements)
    return lists


def check_repeated_row(columns: Sequence[pa.Array], batch_rows: int) -> None:
    """Raise BatchTooLarge if a join could exceed the size limit by filling a batch of ``batch_rows`` rows with the
    widest of these rows.
    """
    widest = widest_row_bytes(pa.record_batch(list(columns), [str(index) for index in range(len(columns))]))
    if batch_rows > NARROWEST_BATCH_ROWS and widest * batch_rows > batch_bytes_max():
        raise BatchTooLarge(f"{batch_rows} rows of {widest} bytes")


def _is_large(size: int, rows: int | None) -> bool:
    """Return True if ``size`` bytes are too many for a batch, in total or per row."""
    return size >= limits.LARGE_BATCH_BYTES or (rows is not None and size > rows * WIDE_ROW_BYTES)


def _slice_arguments(arrays: Sequence[pa.Array], measured: Sequence[int]) -> Iterator[Sequence[pa.Array]]:
    """Yield the arguments in row slices, halved until the arguments at the ``measured`` indexes are small enough to
    copy.
    """
    rows, size = len(arrays[0]), sum(copied_bytes(arrays[index]) for index in measured)
    if rows > 1 and size > batch_bytes_max() // KERNEL_ARGUMENT_COPIES:
        for start, count in ((0, rows // 2), (rows // 2, rows - rows // 2)):
            yield from _slice_arguments([array.slice(start, count) for array in arrays], measured)
    else:
        yield arrays


def _allowed_list_bytes(arrays: Sequence[pa.Array]) -> int:
    """Return the result size allowed for a kernel over lists that the engine's pool has already admitted.

    An aggregate may return those lists, and string views make them larger.
    """
    return 2 * max((array.get_total_buffer_size() for array in arrays if pa.types.is_list(array.type)), default=0)


def _has_variable_size(arrow_type: Any) -> bool:
    """Return True if the Arrow type is a string view or a list."""
    return bool(pa.types.is_string_view(arrow_type) or pa.types.is_list(arrow_type))
