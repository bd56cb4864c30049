"""Provides the kernels that build JSON from SQL values, as ``json_documents.to_document`` defines it.

A *writer* turns an Arrow array into the JSON text of each value. Containers are made by joining such texts:
``json_build_array(a, b)`` writes both columns, and puts ``[``, ``,`` and ``]`` around them. NULL among the texts marks
a row that the row function has to compute (see :mod:`cratepy.types.json_columns`).

A *kernel* computes a function for whole columns, and the *row function* for one row in Python. ``leave_nulls(result,
*arguments)`` hands it the rows whose result is NULL although no argument is. Most functions here take the types of a
call and return its kernel, or None if there is none.

``assemble(kinds, rows, items)`` joins items into one array or object for each row. ``rewrite`` decodes texts and writes
them again in a normal form, and ``null_rows`` puts NULL at some indexes. ``jsonb`` has a space after each comma and
colon, and ``json`` has none.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, constant_value_of, leave_nulls, to_mask
from cratepy.functions.scalar.json.changing_kernels import keep_nestable
from cratepy.functions.scalar.json.reading_kernels import make_regular
from cratepy.functions.scalar.list_elements import Elements, interleave
from cratepy.functions.scalar.value_texts import find_output_writer, find_text_writer
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.array_casts import Kernel
from cratepy.types.data_types import FLOAT_KINDS, JSON, JSON_TEXT_KINDS, JSONB, TEXT, DataType, TypeKind
from cratepy.types.json_columns import (
    ARRAY,
    AS_JSON,
    AS_JSONB,
    AS_OBJECT,
    NULL,
    OBJECT,
    STRING,
    join_fields,
    kinds_of,
    rewrite,
    write_values,
)
from cratepy.types.json_members import Members, assemble, parse_jsonb_column, to_jsonb
from cratepy.types.string_arrays import change_rows, concatenate, find_rows, null_matches, null_rows
from cratepy.types.time_zones import TimeZone

#: The kinds whose SQL value becomes a JSON string as it is.
STRING_KINDS: Final = frozenset(
    {TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.UUID, TypeKind.IP, TypeKind.BYTEA, TypeKind.TIME, TypeKind.ENUM}
)


def find_writer(source: DataType, target: DataType, zone: TimeZone | None = None) -> Kernel | None:
    """Return the function that writes an array as ``json`` or ``jsonb``, or None if there is none for the type.

    It writes NULL as ``null``, and gives NULL for the values that it leaves to the row function.
    """
    if (write := _find_value_writer(source, target, zone)) is None:
        return None
    return lambda array: pc.if_else(array.is_null(), "null", write(array)) if array.null_count else write(array)


def _find_value_writer(source: DataType, target: DataType, zone: TimeZone | None) -> Kernel | None:
    kind, is_jsonb = source.kind, target == JSONB
    if source.element is not None:
        inner = find_writer(source.element, target, zone)
        return inner and partial(_write_lists, inner, is_jsonb=is_jsonb)
    if source.is_integer or kind in (TypeKind.BOOLEAN, TypeKind.UNDEFINED):
        return lambda array: array.cast(pa.string())
    if kind in STRING_KINDS:
        return lambda array: write_values(array.to_pylist())
    if kind in JSON_TEXT_KINDS:
        if not is_jsonb:
            return partial(make_regular, source=JSON)
        return keep_nestable if source == JSONB else parse_jsonb_column
    if kind == TypeKind.OBJECT:
        return lambda array: to_jsonb(rewrite(array, AS_OBJECT)) if is_jsonb else rewrite(array, AS_OBJECT)
    # Floats and dates start from the text of a cast, and all others from the text that PostgreSQL would send.
    is_plain = kind in FLOAT_KINDS or kind == TypeKind.DATE
    write = find_text_writer(source) if is_plain else find_output_writer(source, zone)
    if write is None:
        return None
    if source.is_numeric:
        return lambda array: _write_numbers(write(array), is_float=kind in FLOAT_KINDS, is_jsonb=is_jsonb)
    if source.is_timestamp or is_plain:
        return lambda array: _write_times(write(array), kind)
    return None


def _write_lists(write: Kernel, lists: pa.Array, *, is_jsonb: bool) -> pa.Array:
    elements = Elements(lists)
    return assemble(np.full(len(lists), ARRAY), elements.rows, write(elements.values), is_jsonb=is_jsonb)


def _write_numbers(texts: pa.Array, *, is_float: bool, is_jsonb: bool) -> pa.Array:
    """Turn the SQL texts of numbers into JSON. A float loses its ``.0``, and unusual forms are decoded again."""
    if is_float:
        whole = find_rows(pc.ends_with(texts, ".0"))
        texts = change_rows(texts, whole, lambda some: pc.utf8_slice_codeunits(some, 0, -2))
    # A capital letter means an exponent, NaN or Infinity. The other alternative finds very small fractions.
    unusual = find_rows(pc.match_substring_regex(texts, r"[A-Z]|0\.000000"))
    return change_rows(texts, unusual, partial(rewrite, decode=AS_JSONB if is_jsonb else AS_JSON))


def _write_times(texts: pa.Array, kind: TypeKind) -> pa.Array:
    """Turn the SQL texts of dates or timestamps into JSON strings such as ``"2000-01-01T12:00:00+01:00"``."""
    if kind != TypeKind.DATE:
        texts = pc.binary_replace_slice(texts, len("2000-01-01"), len("2000-01-01T"), "T")
    if kind != TypeKind.TIMESTAMPTZ:
        return concatenate('"', texts, '"')
    # An offset such as "+01" has to become "+01:00".
    has_minutes = pc.equal(pc.utf8_slice_codeunits(texts, -3, -2), ":")
    return concatenate('"', texts, pc.if_else(has_minutes, '"', ':00"'))


def conversion_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of ``to_json`` and its kin."""
    if len(arguments) > 1 or (write := find_writer(arguments[0], result)) is None:
        return None
    return in_slices(lambda array: leave_nulls(null_rows(write(array), find_rows(array.is_null())), array))


def items_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that finishes ``json_agg``, which is NULL for no items."""
    if (write := find_writer(arguments[0], result)) is None:
        return None

    def kernel(lists: pa.Array) -> PartialResult:
        texts = write(lists)
        # An empty list really gives NULL. Only the rows that the writer left go to the row function.
        return PartialResult(null_rows(texts, np.flatnonzero(Elements(lists).lengths == 0)), to_mask(texts.is_null()))

    return in_slices(kernel)


def pairs_kernel(_source: DataType, result: DataType, lists: pa.Array) -> PartialResult | None:
    """Finish ``json_object_agg``, given a JSON array of a key and a value for each row of each group."""
    elements = Elements(lists)
    pairs = Members(make_regular(elements.values, JSON))
    # Leave the batch to the row function unless each item is an array of exactly two values.
    if (pairs.counts != 2).any() or pairs.has_key.any():
        return None
    keys, values = (pairs.values.take(pairs.offsets[:-1] + side) for side in (0, 1))
    objects = _build_objects(len(lists), elements.rows, keys, values, result)
    return PartialResult(null_rows(objects, np.flatnonzero(elements.lengths == 0)), to_mask(objects.is_null()))


def array_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of ``json_build_array``."""
    writers = [write for argument in arguments if (write := find_writer(argument, result))]

    def kernel(*arrays: pa.Array) -> PartialResult:
        items = (write(array) for write, array in zip(writers, arrays, strict=True))
        return leave_nulls(concatenate("[", concatenate(*items, separator=", " if result == JSONB else ","), "]"))

    return in_slices(kernel) if len(writers) == len(arguments) > 0 else None


def object_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that builds ``json`` from alternating keys and values."""
    writers = [write for argument in arguments if (write := find_writer(argument, JSON))]

    def kernel(*arrays: pa.Array) -> PartialResult | None:
        if len(arrays) % 2:
            return None
        values = [write(array) for write, array in zip(writers[1::2], arrays[1::2], strict=True)]
        if set(arguments[::2]) == {TEXT}:
            names = list(map(constant_value_of, arrays[::2]))
            if None not in names:  # All rows have the same keys.
                return leave_nulls(join_fields(names, values))
        # Otherwise list the members row by row. Each row has one for each pair of arguments.
        keys = interleave([write(array) for write, array in zip(writers[::2], arrays[::2], strict=True)])
        rows: np.ndarray = np.arange(len(keys)) // len(values)
        return leave_nulls(_build_objects(len(arrays[0]), rows, keys, interleave(values), result))

    return in_slices(kernel) if len(writers) == len(arguments) else None


def _build_objects(count: int, rows: np.ndarray, keys: pa.Array, values: pa.Array, result: DataType) -> pa.Array:
    """Return ``count`` objects, given the row, the key and the value of each member. Keys and values are JSON."""
    kinds = kinds_of(keys)
    # A key has to be a string, so the text of a number, a boolean or a container is put in quotes.
    names = change_rows(keys, np.flatnonzero(kinds > STRING), lambda some: write_values(some.to_pylist()))
    # The objects are decoded again below, to remove repeated keys. That would also turn -0 into 0, so a row with such a
    # value is left to the row function, as is one whose key is null.
    items = concatenate(null_rows(names, np.flatnonzero(kinds == NULL)), ":", null_matches(values, r"-0(?:[,\]}]|$)"))
    objects = assemble(np.full(count, OBJECT), rows, items, is_jsonb=False)
    return parse_jsonb_column(objects) if result == JSONB else rewrite(objects, AS_JSON)
