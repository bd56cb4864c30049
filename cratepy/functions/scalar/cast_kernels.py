"""Provides the kernels of the casts for which the engine's own cast differs.

Those between numbers, times and strings come from the type registry. This module adds documents, arrays and the types
that are parsed from a string.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, as_large_string, leave_nulls, to_mask, to_numbers
from cratepy.functions.scalar.list_elements import Elements, build_lists
from cratepy.functions.scalar.time.interval_texts import format_intervals, parse_intervals
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.array_casts import Kernel
from cratepy.types.data_types import BOOLEAN, DOUBLE, INTERVAL, JSON_TEXT_KINDS, JSONB, OBJECT, TEXT, DataType, TypeKind
from cratepy.types.json_columns import AS_JSONB, AS_OBJECT, rewrite
from cratepy.types.json_members import parse_jsonb_column, to_jsonb
from cratepy.types.parsing import BOOLEANS
from cratepy.types.registry import definition_of
from cratepy.types.string_arrays import change_rows, concatenate, find_rows, null_matches, null_rows, to_hex

#: A kernel pads strings up to this length. The row function checks the size of longer results.
_PADDED_CHARS_MAX: Final = 256


def find_cast_kernel(source: DataType, target: DataType, *, is_implicit: bool = False) -> Callable[[Any], Any] | None:
    """Return the kernel that casts an array from ``source`` to ``target``, or None if there is none."""
    if source.kind == target.kind == TypeKind.TEXT and target.length is not None and not is_implicit:
        return lambda texts: pc.utf8_slice_codeunits(as_large_string(texts), 0, target.length)
    if (
        source.kind == TypeKind.TEXT
        and target.kind == TypeKind.CHARACTER
        and 0 < (target.length or 0) <= _PADDED_CHARS_MAX
    ):
        return in_slices(partial(_fit_characters, target, is_implicit=is_implicit))
    if (cast := find_column_cast(source, target)) is None:
        return None

    def kernel(array: pa.Array) -> Any:
        values = cast(array)
        return values if values.null_count == array.null_count else leave_nulls(values, array)

    return kernel if definition_of(target).find_array_cast(source, target) else in_slices(kernel)


def find_column_cast(source: DataType, target: DataType) -> Kernel | None:
    """Return a function that casts a slice, and gives NULL for the values of which it is not sure."""
    if (cast := definition_of(target).find_array_cast(source, target)) is not None:
        return cast
    if source.kind == target.kind == TypeKind.ARRAY and source.element and target.element:
        inner = find_column_cast(source.element, target.element)
        return inner and partial(cast_elements, inner)
    if source.element == DOUBLE and target.kind == TypeKind.GEO_POINT:
        return cast_to_points
    if source == JSONB and (target.is_numeric or target == BOOLEAN):
        inner = find_column_cast(TEXT, target)
        unusual = "^[^tf]" if target == BOOLEAN else r"^-0[.0]*$|[^-.0-9]"
        return None if inner is None else lambda texts: inner(null_matches(texts, unusual))
    if (source, target) in ((INTERVAL, TEXT), (TEXT, INTERVAL)):
        return format_intervals if target == TEXT else parse_intervals
    if source.kind == TypeKind.OBJECT and target == JSONB:
        return _objects_to_jsonb
    if source.kind in (TypeKind.TEXT, *JSON_TEXT_KINDS) and target in (JSONB, OBJECT):
        return parse_jsonb_column if target == JSONB else _parse_objects
    parsers = {TypeKind.BOOLEAN: _parse_booleans, TypeKind.UUID: _parse_uuids, TypeKind.BYTEA: _parse_bytea}
    return parsers.get(target.kind) if source.kind == TypeKind.TEXT else None


def cast_elements(cast: Kernel, lists: pa.Array) -> pa.Array:
    """Cast the elements of lists. A list becomes NULL if the cast is not sure of one of its elements."""
    elements = Elements(lists)
    # A kernel need not take an empty array.
    values = cast(elements.values) if len(elements.values) else cast(pa.nulls(1, elements.values.type))[:0]
    is_unsure = leave_nulls(values, elements.values).needs_fallback
    return null_rows(build_lists(elements.lengths, values, lists.is_null()), elements.rows[is_unsure])


def cast_to_points(lists: pa.Array) -> pa.Array:
    """Cast lists of doubles, such as ``[lon, lat]``, to points. If one is invalid, leave all to the row function.

    A list with a NULL is left to it alone.
    """
    if lists.flatten().null_count:
        elements = Elements(lists)
        lists = null_rows(lists, elements.rows[to_mask(elements.values.is_null())])
    numbers = lists.flatten()
    are_pairs = not numbers.null_count and (to_numbers(lists.value_lengths().drop_null()) == 2).all()
    if are_pairs and (abs(to_numbers(numbers).reshape(-1, 2)) <= (180, 90)).all():
        return lists
    return pa.nulls(len(lists), lists.type)


def _fit_characters(target: DataType, texts: pa.Array, *, is_implicit: bool) -> PartialResult:
    """Cast strings to ``char(n)``. Only an explicit cast cuts them without a check."""
    fitted = pc.utf8_rpad(pc.utf8_slice_codeunits(texts, 0, target.length), target.length)
    return PartialResult(fitted, to_mask(pc.greater(pc.utf8_length(texts), target.length)) & is_implicit)


def _objects_to_jsonb(objects: pa.Array) -> pa.Array:
    texts = null_matches(rewrite(objects, AS_OBJECT), "^null")
    exponents = find_rows(pc.match_substring_regex(texts, r"\de[-+]?\d+(?:[,\]}]|$)"))
    return to_jsonb(change_rows(texts, exponents, partial(rewrite, decode=AS_JSONB)))


def _parse_objects(texts: pa.Array) -> pa.Array:
    return null_matches(rewrite(texts, AS_OBJECT), "^(?:[^{]|$)")


def _parse_booleans(texts: pa.Array) -> pa.Array:
    return pa.array(BOOLEANS.values(), pa.bool_()).take(pc.index_in(pc.ascii_lower(texts), pa.array(list(BOOLEANS))))


def _parse_uuids(texts: pa.Array) -> pa.Array:
    digits = pc.replace_substring(pc.ascii_lower(texts), "-", "")
    found = pc.if_else(pc.match_substring_regex(digits, "^[0-9a-f]{32}$"), digits, None)
    for position in (20, 16, 12, 8):
        found = pc.binary_replace_slice(found, position, position, "-")
    return found


def _parse_bytea(texts: pa.Array) -> pa.Array:
    is_canonical = pc.match_substring_regex(texts, r"^\\x(?:[0-9a-f]{2})*$")
    return pc.if_else(is_canonical, texts, concatenate("\\x", to_hex(null_matches(texts, r"\\"))))


def cast_name(source: DataType, target: DataType) -> str:
    """Return the name that EXPLAIN shows for a cast."""
    return f"{source.name}::{target.name}"
