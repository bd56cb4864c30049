"""Builds and tests ranges of integers, dates and timestamps for whole arrays.

A boundary is an integer here: twice a value just before that value, and one more just after it. So ``[1,5)`` starts at
2 and ends at 10, and the value 4 lies between 8 and 9. Times count microseconds.

In Arrow, a range is its text. The kernels cut the bounds out of it, and cast them to the type of the elements. A row is
*unsure* if that fails, and the row function then computes it.

A *kernel* computes a function for whole columns, and the *row function* for one row in Python. ``leave_nulls(result,
argument)`` marks the rows whose result is NULL although their argument is not. Ranges of numerics have no integer
boundaries, so they get no kernels for tests and construction.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    constant_value_of,
    is_repeated,
    leave_nulls,
    null_mask,
    to_mask,
    to_numbers,
)
from cratepy.functions.scalar.cast_kernels import find_column_cast
from cratepy.functions.signatures import ArrowMaker
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, TEXT, DataType, TypeKind
from cratepy.types.string_arrays import concatenate, cut_strings, null_rows, string_bytes
from cratepy.types.temporal import TICKS_PER_DAY
from cratepy.types.user_type_values import EMPTY

#: A value that is farther from zero is left to the row function, so that each boundary lies between the infinities.
_VALUE_MAX: Final = 2**60
_INFINITY: Final = 2**62


class Spans(NamedTuple):
    """The boundaries of ranges or single values, in NumPy arrays. They mean nothing in an empty or unsure row."""

    start: Any
    end: Any
    is_empty: Any
    is_unsure: Any


def contain(whole: Spans, part: Spans) -> Any:
    """Return the mask of the rows in which ``whole`` contains ``part``. Every range contains the empty one."""
    return part.is_empty | (~whole.is_empty & (whole.start <= part.start) & (part.end <= whole.end))


def predicate_kernel(holds: Callable[[Spans, Spans], Any]) -> ArrowMaker:
    """Return the kernel factory of a test of two ranges, or of a range and a value."""

    def make(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
        def kernel(*arrays: pa.Array) -> PartialResult:
            left, right = map(_read_spans, arrays, arguments)
            answers = pa.array(holds(left, right), mask=null_mask(*arrays))
            return PartialResult(answers, left.is_unsure | right.is_unsure)

        return None if any(map(_is_numrange, arguments)) else in_slices(kernel)

    return make


def bound_kernel(side: int) -> ArrowMaker:
    """Return the kernel factory of ``lower`` for the side 0, and of ``upper`` for the side 1."""

    def make(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        def kernel(ranges: pa.Array) -> PartialResult:
            texts, _ = _cut_bounds(ranges)[side]
            return leave_nulls(_cast(texts, TEXT, result), texts)

        return in_slices(kernel)

    return make


def constructor_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of a function such as ``daterange``, whose third argument must be constant."""
    of = result.attributes[0].type
    # The text around a bound. A timestamp has a space, and so needs quotes.
    before, after = {TypeKind.TIMESTAMPTZ: ('"', '+00"'), TypeKind.TIMESTAMP: ('"', '"')}.get(of.kind, ("", ""))

    def kernel(lowers: pa.Array, uppers: pa.Array, brackets: pa.Array | None = None) -> PartialResult | None:
        ends = "[)" if brackets is None else constant_value_of(brackets)
        if ends not in ("[)", "[]", "(]", "()"):
            return None
        lower, upper = _cast(lowers, arguments[0], of), _cast(uppers, arguments[1], of)
        is_reversed = to_mask(pc.greater(lower, upper))
        if not of.is_timestamp:  # The canonical form of a discrete range includes only its lower bound.
            lower = _find_successors(lower, of) if ends[0] == "(" else lower
            upper = _find_successors(upper, of) if ends[1] == "]" else upper
            ends = "[)"
        # The halves of the text are "[1," and "5)". A NULL bound makes its half NULL, and that side is then open.
        first = concatenate(ends[0] + before, _cast(lower, of, TEXT).cast(pa.string()), after + ",")
        second = concatenate(before, _cast(upper, of, TEXT).cast(pa.string()), after + ends[1])
        texts = concatenate(first.fill_null("(,"), second.fill_null(")"))
        # Equal bounds give an empty range unless both are included. For reversed ones, the row function raises.
        is_empty = to_mask(pc.greater_equal(lower, upper)) & (ends != "[]")
        is_unsure = leave_nulls(first, lowers).needs_fallback | leave_nulls(second, uppers).needs_fallback
        return PartialResult(pc.if_else(is_empty, EMPTY, texts) if is_empty.any() else texts, is_unsure | is_reversed)

    return None if _is_numrange(result) else kernel


def _is_numrange(kind: DataType) -> bool:
    return kind.kind == TypeKind.RANGE and kind.attributes[0].type.kind == TypeKind.NUMERIC


def _cast(values: pa.Array, source: DataType, target: DataType) -> pa.Array:
    """Cast values, with NULL for those that need the row function."""
    cast = find_column_cast(source, target)
    return pa.nulls(len(values), arrow_type(target)) if cast is None else cast(values)


def _find_successors(values: pa.Array, of: DataType) -> pa.Array:
    """Return the next integer or the next day after each value, or NULL if that might overflow."""
    numbers = _cast(values, of, BIGINT)
    numbers = null_rows(numbers, np.flatnonzero(to_numbers(numbers) > _VALUE_MAX))
    return _cast(pc.add(numbers, 1 if of.is_integer else TICKS_PER_DAY), BIGINT, of)


def _read_spans(array: pa.Array, kind: DataType) -> Spans:
    # A constant is parsed only once.
    if len(array) > 1 and is_repeated(array):
        return Spans(*(np.repeat(field, len(array)) for field in _read_spans(array[:1], kind)))
    if kind.kind != TypeKind.RANGE:
        starts, is_far = _find_boundaries(array, kind)
        return Spans(starts, starts + 1, np.zeros(len(array), bool), is_far)
    of, boundaries = kind.attributes[0].type, []
    is_unsure: np.ndarray = np.zeros(len(array), bool)
    for (texts, is_after), infinity in zip(_cut_bounds(array), (-_INFINITY, _INFINITY), strict=True):
        values = _cast(texts, TEXT, of)
        before, is_far = _find_boundaries(values, of)
        boundaries.append(np.where(to_mask(texts.is_null()), infinity, before + is_after))
        is_unsure |= is_far | leave_nulls(values, texts).needs_fallback
    return Spans(boundaries[0], boundaries[1], to_mask(pc.equal(array, EMPTY)), is_unsure)


def _find_boundaries(values: pa.Array, kind: DataType) -> tuple[Any, Any]:
    """Return the boundary just before each value, and a mask of the values that are too far from zero."""
    # A time counts ticks, which are the unit of its type. The factor converts those to microseconds.
    factor, ticks = (1, pa.int64()) if kind.is_integer else (kind.unit.micros, kind.unit.arrow)
    numbers = to_numbers(values.cast(ticks))
    return numbers * (2 * factor), (numbers > _VALUE_MAX // factor) | (numbers < -_VALUE_MAX // factor)


def _cut_bounds(ranges: pa.Array) -> list[tuple[pa.Array, Any]]:
    """Return, for each side, the texts of the bounds or NULL, and whether the boundary lies after the bound.

    For ``[1,5]``, the lower side is ``1`` and False, and the upper side is ``5`` and True.
    """
    has_bounds = pc.not_equal(ranges, EMPTY).fill_null(False)
    # Empty ranges and NULLs are replaced by "(,)", so that each row has exactly one comma.
    data, offsets = string_bytes(pc.if_else(has_bounds, ranges, "(,)") if has_bounds.false_count else ranges)
    firsts, commas = offsets[:-1], np.flatnonzero(data == ord(","))
    lasts: np.ndarray = offsets[1:] - 1

    def cut(starts: Any, ends: Any) -> pa.Array:
        is_quoted = data[starts] == ord('"')
        return null_rows(cut_strings(data.data, starts + is_quoted, ends - is_quoted), np.flatnonzero(starts == ends))

    return [(cut(firsts + 1, commas), data[firsts] == ord("(")), (cut(commas + 1, lasts), data[lasts] == ord("]"))]
