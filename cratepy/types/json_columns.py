"""Reads and writes whole Arrow arrays of JSON texts, without running Python code for each value.

All arrays here have the type ``string``. As in :mod:`cratepy.types.array_casts`, NULL in a result means that the
function is not sure of that row, so its caller must use the row function. A key or an element that does not exist is
the empty string, which is no JSON text. For example, the key ``a`` of ``{"a": 1}``, ``{}`` and ``{oops`` is ``1``, the
empty string and NULL.

A constant key is read by a typed decoder, which skips all other values without building them. Arrow's JSON reader would
need one type for each key in all rows, and rounds numbers. A regular expression cannot tell the depth of a key.

A *row function* is the general implementation of an SQL function, which handles one value at a time.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.support.decoders import make_json_decoder
from cratepy.types import lazy_compute as pc
from cratepy.types.canonical_strings import spell_jsonb_number
from cratepy.types.string_arrays import (
    change_rows,
    concatenate,
    cut_strings,
    find_rows,
    null_rows,
    string_bytes,
    take_strings,
)

#: The keys whose decoders are kept.
KEY_DECODERS_CACHED_MAX: Final = 256

#: The kinds of values, in the order in which ``jsonb`` sorts them. UNSURE stands for NULL in the array.
UNSURE, MISSING, NULL, STRING, NUMBER, BOOLEAN, ARRAY, OBJECT = range(8)
#: These read numbers as the row functions of ``json``, of ``jsonb`` and of objects do.
AS_JSON: Final = msgspec.json.Decoder(float_hook=Decimal).decode
AS_JSONB: Final = msgspec.json.Decoder(float_hook=lambda text: _read_jsonb_number(text)).decode
AS_OBJECT: Final = msgspec.json.Decoder().decode

#: The kind of a value by its first byte.
_KINDS: Final[np.ndarray] = np.full(256, NUMBER, np.int8)
_KINDS[list(b'n"tf[{')] = NULL, STRING, BOOLEAN, BOOLEAN, ARRAY, OBJECT
_ENCODER: Final = msgspec.json.Encoder(decimal_format="number")
#: Stands for a missing value, and is encoded as the empty string.
_NOTHING: Final = msgspec.Raw()
#: Matches a key that needs no escapes in JSON, so that it can name a field of a msgspec struct.
_FIELD_NAME: Final = re.compile(r'[^"\\\x00-\x1f]{1,200}')
#: Other threads can run after this many documents.
_ROWS_PER_CALL: Final = 128
_SHORT_NUMBER_CHARS_MAX: Final = 100


def kinds_of(texts: pa.Array) -> np.ndarray:
    """Return the kind of each value. The texts must not start with white space."""
    data, offsets = string_bytes(texts)
    kinds = _KINDS.take(data.take(offsets[:-1], mode="clip")) if len(data) else np.empty(len(texts), np.int8)
    kinds[offsets[:-1] == offsets[1:]] = MISSING
    if texts.null_count:
        kinds[find_rows(texts.is_null())] = UNSURE
    return kinds


def can_read_key(key: object) -> bool:
    """Return True if :func:`read_key` takes this key."""
    return isinstance(key, str) and _FIELD_NAME.fullmatch(key) is not None


def read_key(texts: pa.Array, key: str) -> pa.Array:
    """Return the value of a key as it is written. The decoder validates the rest of each text, but builds nothing."""
    documents, unsure = _decode_each(texts, _make_key_decoder((key,)).decode)
    # The raw values are joined by zero bytes, which JSON cannot contain, and are cut apart again as an Arrow array.
    return null_rows(_split(b"\0".join([*_get_values(documents), b""]), 0), unsure)


def read_path(texts: pa.Array, *keys: str) -> pa.Array:
    """Return the value under nested keys. The texts must be valid and without white space at the start or newlines."""
    kinds = kinds_of(texts)
    is_object = kinds == OBJECT
    objects = texts if is_object.all() else texts.filter(is_object)
    try:
        # The decoder needs no newline between two objects, so it reads Arrow's buffer in place.
        values: Iterable[Any] = _make_key_decoder(keys).decode_lines(string_bytes(objects)[0].data)
    except msgspec.ValidationError, RecursionError:
        return functools.reduce(read_key, keys, texts)  # This finds the row with a huge number or depth.
    for _ in keys:
        values = _get_values(values)
    found = write_values(values)
    if objects is texts:
        return found
    # The rows that are no objects lack the key.
    found = take_strings(found, is_object.cumsum() - 1, is_object).fill_null("")
    return null_rows(found, np.flatnonzero(kinds == UNSURE))


def rewrite(texts: pa.Array, decode: Callable[[bytes], Any]) -> pa.Array:
    """Return any JSON texts without white space, needless escapes and repeated keys. ``decode`` reads their numbers."""
    documents, unsure = _decode_each(texts, decode)
    for row in find_rows(pc.equal(texts, "")).tolist():
        documents[row] = _NOTHING
    try:
        return null_rows(write_values(documents), unsure)
    except RecursionError:
        return pa.nulls(len(texts), pa.string())


def write_values(values: Iterable[Any]) -> pa.Array:
    """Return the JSON text of each Python value."""
    return _split(_ENCODER.encode_lines(values), ord("\n"))


def join_fields(names: list[str], values: list[pa.Array]) -> pa.Array:
    """Return objects with the same keys, given the JSON texts of the values of each key."""
    fields = dict(zip(write_values(names).to_pylist(), values, strict=True))
    parts = [part for key, texts in fields.items() for part in (f",{key}:", texts)]
    objects = concatenate("{" + parts[0][1:], *parts[1:], "}")
    if len(fields) < len(values):  # A value that a later one replaces can still be invalid.
        for texts in values:
            objects = null_rows(objects, find_rows(texts.is_null()))
    return objects


def unquote(texts: pa.Array) -> pa.Array:
    """Return valid JSON texts as ``->>`` does: a string without its quotes, and NULL for null or a missing value."""
    (data, offsets), kinds = string_bytes(texts), kinds_of(texts)
    found, is_string = texts, kinds == STRING
    if is_string.any():
        found = cut_strings(data.data, offsets[:-1] + is_string, offsets[1:] - is_string)
        if (data == ord("\\")).any():
            rows = find_rows(pc.match_substring(texts, "\\"))
            rows = rows[is_string[rows]]
            strings = pa.array(map(AS_OBJECT, texts.take(rows).to_pylist()), pa.string())
            found = change_rows(found, rows, lambda _: strings)
    return null_rows(found, np.flatnonzero(kinds <= NULL))


def _read_jsonb_number(text: str) -> Any:
    is_plain = "e" not in text and "E" not in text and len(text) <= _SHORT_NUMBER_CHARS_MAX
    return msgspec.Raw(text) if is_plain else spell_jsonb_number(Decimal(text))


@functools.lru_cache(KEY_DECODERS_CACHED_MAX)
def _make_key_decoder(keys: tuple[str, ...]) -> msgspec.json.Decoder[Any]:
    """Return a decoder that turns each object on a path into a struct, whose only field ``value`` is the next key."""
    kind: Any = msgspec.Raw
    for key in reversed(keys):
        holder: Any = msgspec.defstruct("Holder", [("value", kind, _NOTHING)], rename={"value": key}, gc=False)
        # Any other JSON value is accepted too. It has no attribute ``value``, so the key counts as missing.
        kind = holder | list[msgspec.Raw] | str | float | bool | None
    return make_json_decoder(kind)


def _get_values(holders: Iterable[Any]) -> Iterable[Any]:
    return map(getattr, holders, itertools.repeat("value"), itertools.repeat(_NOTHING))


def _decode_each(texts: pa.Array, decode: Callable[[bytes], Any]) -> tuple[list[Any], np.ndarray]:
    """Return the decoded texts, with None for those that are NULL, missing or invalid, and the unsure rows."""
    kinds = kinds_of(texts)
    unsure = np.flatnonzero(kinds == UNSURE).tolist()
    filled = pc.if_else(kinds <= MISSING, "null", texts) if (kinds <= MISSING).any() else texts
    waiting = map(decode, filled.view(pa.binary()).to_pylist())
    documents: list[Any] = []
    while len(documents) < len(texts):
        try:
            documents.extend(itertools.islice(waiting, _ROWS_PER_CALL))  # An error keeps the earlier documents.
        except msgspec.DecodeError, RecursionError, ArithmeticError, ValueError:
            unsure.append(len(documents))
            documents.append(None)
    return documents, np.array(unsure, np.int64)


def _split(data: bytes, terminator: int) -> pa.Array:
    ends = np.flatnonzero(np.frombuffer(data, np.uint8) == terminator)
    return cut_strings(data, np.append(0, ends + 1)[:-1], ends)
