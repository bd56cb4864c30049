"""Provides the kernels that build, merge and read objects and records, which Arrow holds as JSON texts.

An object is a text such as ``{"x":1}``, and a record is the array of its fields, such as ``[1,"a"]``. NULL among the
texts marks a row that the row function has to compute (see :mod:`cratepy.types.json_columns`).

A *kernel* computes a function for whole columns, and the *row function* for one row in Python. ``leave_nulls`` hands it
the rows whose result is NULL although no argument is. ``kinds_of`` tells the kind of each JSON value. The lowest three
are UNSURE (NULL in the column), MISSING (an absent key) and NULL (JSON's null). ``rewrite(texts, AS_OBJECT)`` decodes
texts and writes them again in a normal form, and ``Members`` splits containers.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, constant_value_of, leave_nulls, to_mask
from cratepy.functions.scalar.cast_kernels import find_column_cast
from cratepy.functions.scalar.list_elements import build_lists, interleave
from cratepy.functions.scalar.list_kernels import for_same_elements, join
from cratepy.functions.signatures import ArrowMaker
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import json_columns
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import has_time_form
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    JSON_TEXT_KINDS,
    TEXT,
    DataType,
    TypeKind,
    innermost,
)
from cratepy.types.json_columns import (
    AS_OBJECT,
    MISSING,
    NULL,
    NUMBER,
    OBJECT,
    STRING,
    can_read_key,
    join_fields,
    kinds_of,
    read_key,
    rewrite,
    unquote,
    write_values,
)
from cratepy.types.json_members import Members, assemble
from cratepy.types.string_arrays import find_rows, null_matches, null_rows


def map_kernel(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that builds an object from alternating constant names and values."""
    types = arguments[1::2]
    # The row function has to convert times and JSON, whose Python values are not what an object stores.
    if not types or any(
        has_time_form(data_type) or innermost(data_type).kind in JSON_TEXT_KINDS for data_type in types
    ):
        return None

    def write(array: pa.Array, source: DataType) -> pa.Array:
        texts = write_values(from_arrow(array, source))
        if innermost(source).kind not in (*FLOAT_KINDS, TypeKind.FLOAT_VECTOR):
            return texts
        # The encoder writes NaN as null, so any null within a value that is not NULL goes to the row function.
        return pc.if_else(array.is_null(), texts, null_matches(texts, "null"))

    def kernel(*arrays: pa.Array) -> PartialResult | None:
        names = list(map(constant_value_of, arrays[::2]))
        if None in names:
            return None
        values = list(map(write, arrays[1::2], types))
        return leave_nulls(join_fields(names, values))

    return in_slices(kernel)


def field_kernel(source: DataType, result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that reads a constant key of an object or a record, where it has the type that is wanted."""
    is_record = source.kind == TypeKind.RECORD
    # A record holds a json or jsonb field as a string.
    target = TEXT if is_record and result.kind in JSON_TEXT_KINDS else result
    # The kind of JSON value that gives the result without a conversion. Other kinds are left to the row function.
    wanted = {TEXT: STRING, BIGINT: NUMBER, INTEGER: NUMBER, DOUBLE: NUMBER, BOOLEAN: json_columns.BOOLEAN}.get(target)
    # A key without a declared type can hold any JSON value, whose text is then the result as it is.
    is_untyped = target.kind == TypeKind.OBJECT and target.has_untyped_keys and not target.fields
    cast = find_column_cast(TEXT, target) if wanted not in (None, STRING) else None
    places = {field.name: place for place, field in enumerate(source.fields)}

    def kernel(texts: pa.Array, keys: pa.Array) -> PartialResult | None:
        if not can_read_key(key := constant_value_of(keys)):
            return None
        if is_record:
            members = Members(texts)
            found = members.pick(members.find_elements(places[key]))
        else:
            found = rewrite(read_key(_keep_objects(texts), key), AS_OBJECT)
        kinds = kinds_of(found)
        values = null_rows(found, np.flatnonzero(kinds <= NULL if is_untyped else kinds != wanted))
        if cast:
            values = cast(values)
        elif not is_untyped:
            values = unquote(values)
        # NULL is the right result for a missing key and for JSON's null.
        needs_fallback = leave_nulls(values, texts).needs_fallback & (kinds != MISSING) & (kinds != NULL)
        return PartialResult(values, needs_fallback)

    return in_slices(kernel) if (wanted or is_untyped) and (is_record or source.kind == TypeKind.OBJECT) else None


def list_keys(texts: pa.Array) -> PartialResult:
    """Compute ``object_keys``."""
    objects = rewrite(_keep_objects(texts), AS_OBJECT)
    members = Members(objects)
    return leave_nulls(build_lists(members.counts, unquote(members.keys), objects.is_null()), texts)


def is_null_or_empty(values: pa.Array) -> pa.Array:
    """Compute ``null_or_empty`` of an array or an object."""
    if pa.types.is_list(values.type):
        return pc.equal(pc.list_value_length(values), 0).fill_null(True)
    # The pattern matches the texts null, [] and {}.
    return pc.match_substring_regex(values, r"^\s*(?:null|[\[{]\s*[\]}])").fill_null(True)


def concatenation_kernel(*, keeps_null: bool) -> ArrowMaker:
    """Return the kernel factory of ``||`` or ``concat`` for objects and arrays."""
    merge, for_lists = in_slices(partial(_merge_objects, keeps_null=keeps_null)), for_same_elements(join)
    return lambda arguments, result: (
        merge if all(data_type.kind == TypeKind.OBJECT for data_type in arguments) else for_lists(arguments, result)
    )


def _merge_objects(left: pa.Array, right: pa.Array, *, keeps_null: bool) -> PartialResult:
    """Merge two objects, of which NULL counts as empty. With ``keeps_null``, two NULLs give NULL."""
    # Join the texts between the braces of both sides. Decoding the result keeps the last value of a repeated key.
    sides = [pc.ascii_trim_whitespace(_keep_objects(side.fill_null("{}"))) for side in (left, right)]
    inner = interleave([pc.ascii_trim_whitespace(pc.utf8_slice_codeunits(side, 1, -1)) for side in sides])
    # "inner" has the left and the right side of each row in turn, so an index // 2 is the row. Empty sides are dropped.
    kept = np.flatnonzero(~to_mask(pc.equal(inner, "")))
    merged = rewrite(assemble(np.full(len(left), OBJECT), kept // 2, inner.take(kept)), AS_OBJECT)
    values = null_rows(merged, find_rows(pc.and_(left.is_null(), right.is_null()))) if keeps_null else merged
    return PartialResult(values, to_mask(merged.is_null()))


def _keep_objects(texts: pa.Array) -> pa.Array:
    """Replace what is no object by NULL. A key without a type can hold any JSON value."""
    return null_rows(texts, np.flatnonzero(kinds_of(texts) != OBJECT))
