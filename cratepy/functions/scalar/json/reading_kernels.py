"""Provides the kernels that read parts of JSON documents: ``->`` and its kin, key tests, and the sets of members.

A part of a canonical ``jsonb`` text is canonical too, so it is cut out and never decoded.
:mod:`cratepy.types.json_columns` explains what NULL and the empty string mean in the arrays of texts here.

A text is *regular* if it is valid and has no unusual white space or escapes, so that ``Members`` can split it. A
``jsonb`` text is *stable* if decoding and writing it again would not change it. ``[1e-7]`` may not be, so the row
function gets it, and both ways give the same result.

A *kernel* computes a function for whole columns, and the *row function* for one row in Python. Among the texts, the
empty string is a missing value (the kind MISSING), and NULL marks a row for the row function (the kind UNSURE).
``leave_nulls`` hands those rows over unless an argument is NULL too. The further kinds are, in this order, null,
string, number, boolean, array and object. ``Members`` lists the members of all rows in flat arrays (``rows``, quoted
``keys``, ``values``). Its ``find_`` methods return the index of one member for each row, or -1, and ``pick`` returns
the values at those indexes.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    constant_value_of,
    is_repeated,
    leave_nulls,
    to_mask,
    to_numbers,
)
from cratepy.functions.scalar.cast_kernels import find_column_cast
from cratepy.functions.scalar.json.json_documents import parse_index
from cratepy.functions.scalar.list_elements import Elements, build_lists, is_in_same_row
from cratepy.functions.signatures import ArrowMaker
from cratepy.functions.sliced_kernels import in_slices
from cratepy.model.plan.expressions import Call, Expression, Literal
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import JSONB, TEXT, DataType, TypeKind
from cratepy.types.json_columns import (
    ARRAY,
    AS_JSON,
    MISSING,
    OBJECT,
    STRING,
    UNSURE,
    can_read_key,
    kinds_of,
    read_key,
    read_path,
    rewrite,
    unquote,
    write_values,
)
from cratepy.types.json_members import JSON_KERNEL_DEPTH_MAX, Members
from cratepy.types.string_arrays import (
    change_rows,
    concatenate,
    find_rows,
    null_matches,
    null_rows,
    string_bytes,
    take_strings,
)

#: Matches a number that may be written differently once it has been decoded: ``1e-7`` or ``-0``.
_UNSTABLE_NUMBER: Final = r"(?:^|[ \[])(?:-?[0-9.]+[eE][-+]?\d+|-0)(?:[,\]}]|$)"
#: Matches ``json`` that the row function may refuse, although a decoder that skips its values does not: an empty
#: text, a number with hundreds of digits, or a huge exponent.
_UNREADABLE: Final = r"^$|\d{400}|[eE][-+]?\d{16}"
#: The result of ``json_typeof`` for each kind of ``kinds_of``.
_TYPE_NAMES: Final = (None, None, "null", "string", "number", "boolean", "array", "object")


def for_documents(kernel: Callable[..., Any]) -> ArrowMaker:
    """Return the factory of a kernel that takes the SQL types of its first argument and its result, and the arrays."""
    return lambda arguments, result: in_slices(partial(kernel, arguments[0], result))


def keep_stable(texts: pa.Array) -> pa.Array:
    """Replace the ``jsonb`` texts that a row function might write differently by NULL."""
    data, offsets = string_bytes(texts)
    # NumPy finds the candidates several times faster than the regular expression would.
    # The bytes are unsigned, so those below "0" wrap around to large values.
    is_digit = data - ord("0") < 10
    # A digit at the start of a row does not continue a number of the row before it.
    is_further_digit: np.ndarray = np.append(is_digit, False)
    is_further_digit[offsets] = False
    is_negative_zero = (data[:-1] == ord("-")) & (data[1:] == ord("0")) & ~is_further_digit[2:]
    is_exponent = is_digit[:-1] & (data[1:] | 0x20 == ord("e"))  # The bit 0x20 turns E into e.
    candidates = np.flatnonzero(is_negative_zero | is_exponent)
    if not len(candidates):
        return texts
    has_candidate = np.diff(np.searchsorted(candidates, offsets)) > 0
    # A bare string has no numbers, whatever its characters look like.
    rows = np.flatnonzero(has_candidate & (kinds_of(texts) > STRING))
    return null_rows(texts, rows[find_rows(pc.match_substring_regex(texts.take(rows), _UNSTABLE_NUMBER))])


def make_regular(texts: pa.Array, source: DataType) -> pa.Array:
    """Return documents in a form that can be split. A value of type ``json`` can be any text."""
    return texts if source == JSONB else rewrite(null_rows(texts, find_rows(pc.equal(texts, ""))), AS_JSON)


def find_step(members: Members, step: str) -> np.ndarray:
    """Return the member of each row that a step of a path names, or -1. The step is a key, and perhaps an index too."""
    found = np.full(len(members.counts), -1)
    matches = find_rows(pc.equal(members.keys, write_values([step])[0]))
    found[members.rows[matches]] = matches
    return found if (index := parse_index(step)) is None else np.maximum(found, members.find_elements(index))


def child(source: DataType, result: DataType, texts: pa.Array, steps: pa.Array) -> PartialResult:
    """Compute ``->`` or ``->>``."""
    # A constant key without special characters is read by a decoder. Otherwise the documents are split.
    if can_read_key(key := constant_value_of(steps)):
        return _finish(_read_first_key(texts, key, source), source, result, texts)
    members = Members(make_regular(texts, source))
    if pa.types.is_integer(steps.type):
        found = members.find_elements(to_numbers(steps))
    else:
        found = members.find_keys(write_values(steps.to_pylist()))
    return _finish(members.pick(np.where(to_mask(steps.is_null()), -1, found)), source, result, texts)


def descendant(source: DataType, result: DataType, texts: pa.Array, *steps: pa.Array) -> PartialResult | None:
    """Compute ``#>``, ``#>>`` or ``json_extract_path`` for a constant path."""
    constants = list(map(constant_value_of, steps))
    # The operators take the path as one array, and the functions take an argument for each step.
    path = constants[0] if pa.types.is_list(steps[0].type) else constants
    if path is None or None in path or len(path) > JSON_KERNEL_DEPTH_MAX:
        return None
    # Reading the first key of a json text also validates it, so only what is found has to be made regular.
    if source != JSONB and path and _is_only_key(path[0]):
        found, path = _read_first_key(texts, path[0], source), path[1:]
    else:
        found = make_regular(texts, source)
    # Consecutive keys are read in one pass. A step such as "0" may be a key or an index, and needs a split.
    for are_keys, group in itertools.groupby(path, _is_only_key):
        if are_keys:
            found = read_path(found, *group)
            continue
        for step in group:
            members = Members(found)
            found = members.pick(find_step(members, step))
    return _finish(found, source, result, texts)


def fuse_keys(call: Call) -> Call:
    """Rewrite ``doc -> 'a' ->> 'b'`` of ``jsonb`` as one path, which reads each document once. Keep any other call."""
    document: Expression = call
    keys: list[Expression] = []
    while isinstance(document, Call) and document.function in ("op_->", "op_->>") and len(keys) < JSON_KERNEL_DEPTH_MAX:
        inner, key = document.arguments
        if inner.type != JSONB or not isinstance(key, Literal) or not _is_only_key(key.value):
            break
        document, keys = inner, [key, *keys]
    if len(keys) < 2:
        return call
    return Call("jsonb_extract_path_text" if call.type == TEXT else "jsonb_extract_path", (document, *keys), call.type)


def _is_only_key(step: Any) -> bool:
    """Return True if a step of a path is a key that a decoder can read, and cannot be an index of an array."""
    return can_read_key(step) and parse_index(step) is None


def _read_first_key(texts: pa.Array, key: str, source: DataType) -> pa.Array:
    if source == JSONB:
        return read_path(texts, key)
    return rewrite(read_key(null_matches(texts, _UNREADABLE), key), AS_JSON)


def _finish(found: pa.Array, source: DataType, result: DataType, given: pa.Array) -> PartialResult:
    """Convert the parts that were found in the ``given`` documents to SQL values."""
    found = keep_stable(found) if source == JSONB else found
    values = unquote(found) if result == TEXT else null_rows(found, np.flatnonzero(kinds_of(found) == MISSING))
    return PartialResult(values, leave_nulls(found, given).needs_fallback)


def type_names(source: DataType, _result: DataType, texts: pa.Array) -> PartialResult:
    """Compute ``json_typeof``."""
    return leave_nulls(take_strings(pa.array(_TYPE_NAMES, pa.string()), kinds_of(make_regular(texts, source))), texts)


def array_lengths(source: DataType, _result: DataType, texts: pa.Array) -> PartialResult:
    """Compute ``json_array_length``."""
    members = Members(make_regular(texts, source))
    return leave_nulls(pa.array(members.counts, mask=members.kinds != ARRAY), texts)


def has_keys(
    source: DataType, _result: DataType, texts: pa.Array, keys: pa.Array, *, needs_all: bool = False
) -> PartialResult:
    """Compute ``?`` for one key, and ``?|`` or ``?&`` for an array of keys."""
    documents = make_regular(texts, source)
    kinds = kinds_of(documents)
    # "?" also finds a string among the elements of an array, or as the whole document. Without such documents, it is
    # enough to read the key.
    if can_read_key(key := constant_value_of(keys)) and not ((kinds == ARRAY) | (kinds == STRING)).any():
        return leave_nulls(pc.not_equal(read_path(documents, key), ""), texts)
    members = Members(change_rows(documents, np.flatnonzero(kinds == STRING), lambda bare: concatenate("[", bare, "]")))
    # One missing key decides ``?&``, and one present key decides the other operators.
    if needs_all:
        rows, names = _quote_keys(keys)
        deciding = rows[~is_in_same_row(rows, names, members.rows, _names_of(members))]
    else:
        deciding = members.rows[is_named(members, keys)]
    is_decided = np.bincount(deciding, minlength=len(texts)) > 0
    return leave_nulls(pa.array(is_decided != needs_all, mask=(kinds == UNSURE) | to_mask(keys.is_null())), texts, keys)


def is_named(members: Members, keys: pa.Array) -> np.ndarray:
    """Return a mask of the members that their row's key, or one of its array of keys, names."""
    if is_repeated(keys):
        return to_mask(pc.is_in(_names_of(members), _quote_keys(keys[:1])[1]))
    return is_in_same_row(members.rows, _names_of(members), *_quote_keys(keys))


def _quote_keys(keys: pa.Array) -> tuple[np.ndarray, pa.Array]:
    """Return the row and the JSON text of each key that is not NULL, given a key or an array of keys for each row."""
    elements = Elements(keys if pa.types.is_list(keys.type) else build_lists(np.ones(len(keys), int), keys))
    distinct = elements.values.drop_null().dictionary_encode()
    rows = elements.rows[find_rows(elements.values.is_valid())]
    return rows, write_values(distinct.dictionary.to_pylist()).take(distinct.indices)


def _names_of(members: Members) -> pa.Array:
    """Return what ``?`` and ``-`` compare with their keys: the key of a member, or the element of an array."""
    return members.keys if members.has_key.all() else pc.if_else(members.has_key, members.keys, members.values)


def make_set_kernel(columns: Sequence[tuple[str, DataType]]) -> ArrowMaker:
    """Return the kernel factory of ``json_each``, ``json_array_elements`` or ``json_object_keys``, by its columns."""
    # json_each has keys and values, json_array_elements only the column "value", and json_object_keys only keys.
    has_keys, has_values = columns[0][0] != "value", columns[-1][0] == "value"

    def kernel(source: DataType, result: DataType, texts: pa.Array) -> PartialResult:
        regular = keep_stable(texts) if source == JSONB and has_values else make_regular(texts, source)
        # The row function gets the documents of the wrong kind, and the unsure ones.
        is_refused = (kinds_of(regular) != (OBJECT if has_keys else ARRAY)) & to_mask(texts.is_valid())
        members = Members(null_rows(regular, np.flatnonzero(is_refused)))
        if has_values:
            items = unquote(members.values) if columns[-1][1] == TEXT else members.values
        else:
            items = unquote(members.keys)
        if result.kind == TypeKind.RECORD:
            # A record is a JSON array of its fields.
            key_parts = [members.keys, ","] if len(columns) > 1 else []
            items = concatenate("[", *key_parts, write_values(items.to_pylist()), "]")
        return PartialResult(build_lists(members.counts, items), is_refused)

    return for_documents(kernel)


def list_objects(source: DataType, _result: DataType, texts: pa.Array, *, is_set: bool) -> PartialResult:
    """Return the objects from which ``json_to_recordset`` or ``json_to_record`` reads its columns."""
    texts = texts.fill_null("[]" if is_set else "{}")
    texts = keep_stable(texts) if source == JSONB else make_regular(texts, source)
    # A single object is treated as an array of one. Anything but an array of objects goes to the row function.
    members = Members(texts if is_set else concatenate("[", texts, "]"))
    is_refused = members.kinds != ARRAY
    is_refused[members.rows[kinds_of(members.values) != OBJECT]] = True
    return PartialResult(build_lists(members.counts, members.values), is_refused)


def record_field_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that reads a scalar column of ``json_to_record``, which is ``->>`` and a cast."""
    cast = (lambda texts: texts) if result == TEXT else find_column_cast(TEXT, result)
    if cast is None or result == JSONB:
        return None

    def kernel(texts: pa.Array, keys: pa.Array) -> PartialResult:
        found = child(arguments[0], TEXT, texts, keys)
        values = cast(found.values)
        return PartialResult(values, found.needs_fallback | leave_nulls(values, found.values).needs_fallback)

    return in_slices(kernel)
