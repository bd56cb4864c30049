"""Declares the functions on enums and composite types, and the key by which the engine sorts nested values."""

from __future__ import annotations

import operator
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import FunctionUnknown
from cratepy.functions.kernel_utils import PartialResult, leave_nulls
from cratepy.functions.scalar.value_texts import find_text_writer
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import IDENTICAL_KINDS, DataType, TypeKind
from cratepy.types.ordering import order_key
from cratepy.types.string_arrays import concatenate, null_matches
from cratepy.types.user_type_values import format_composite, parse_composite

_PLAIN_FIELDS: Final = IDENTICAL_KINDS | {TypeKind.UUID}
_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")
#: Added to exponents, so that they are positive and have seven digits.
_EXPONENT_BIAS: Final = 5_000_000


def encode_sort_key(key: Any) -> str:
    """Encode a key of numbers, strings and sequences as a string that sorts as Python sorts the key.

    No encoding is a prefix of another.
    """
    if isinstance(key, str):
        return f"'{key.encode().hex()} "
    if isinstance(key, list | tuple):
        return f"({''.join(map(encode_sort_key, key))} "
    number = Decimal(key)
    if not number:
        return "1"
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    size = "9" if number.is_infinite() else f"{number.adjusted() + _EXPONENT_BIAS}{digits}"
    return f"2{size} " if number > 0 else f"0{size.translate(_COMPLEMENT)}~"


def _sort_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any], str]:
    """Return the row function that maps an enum, composite, range, array or jsonb value to its sortable string."""
    return lambda value: encode_sort_key(order_key(value, arguments[0]))


def _sort_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any], Any] | None:
    """Return the kernel that maps values that are held as strings to sortable strings, once per distinct value."""
    if arguments[0].kind in (TypeKind.ARRAY, TypeKind.TIMETZ):
        return None

    def kernel(values: Any) -> Any:
        encoded = values.cast(pa.string()).dictionary_encode()
        texts = pa.array(map(_sort_row(arguments, result), encoded.dictionary.to_pylist()), pa.string())
        return texts.take(encoded.indices).cast(pa.string_view())

    return kernel


def _declare_enum_function(name: str, types: str, compute: Callable[..., Any]) -> Declaration:
    """Declare an enum function. ``compute`` receives the enum's labels followed by the arguments."""

    def row_of(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
        named = arguments[0].named
        if named is None or arguments[0].kind != TypeKind.ENUM:
            raise FunctionUnknown(f"{name} takes an enum, not {arguments[0].name}")
        return lambda *values: compute(list(named.labels), *values)

    return Declaration(name=name, signatures=signatures(*types.split("; ")), row_of=row_of, takes_null=True)


def _enum_range(labels: list[str], *ends: str | None) -> list[str]:
    """Implement enum_range: return the labels between two ends, inclusive. A NULL end is unbounded.

    With a single argument in ``ends``, return all labels.
    """
    first, last = ends if len(ends) == 2 else (None, None)
    return labels[labels.index(first) if first in labels else None : labels.index(last) + 1 if last in labels else None]


def _row_kernel(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    """Return the kernel that builds rows of plain values, as ``count(DISTINCT (a, b))`` needs them."""
    fields = [field.type for field in result.attributes]
    if [kind.kind for kind in arguments] != [kind.kind for kind in fields]:
        return None
    writers = [write for kind in arguments if kind.kind in _PLAIN_FIELDS and (write := find_text_writer(kind))]

    def format_field(write: Callable[..., Any], kind: DataType, values: pa.Array) -> pa.Array:
        texts = concatenate(write(values), "+00") if kind.kind == TypeKind.TIMESTAMPTZ else write(values)
        if not kind.is_integer:
            # Escapes and unusual white space are left to the row function.
            texts = null_matches(texts, r'["\\\pC]|[^ \PZ]')
            texts = pc.if_else(pc.match_substring_regex(texts, "^$|[ (),]"), concatenate('"', texts, '"'), texts)
        return pc.if_else(values.is_null(), "", texts)

    def kernel(*arrays: pa.Array) -> PartialResult:
        return leave_nulls(
            concatenate("(", concatenate(*map(format_field, writers, fields, arrays), separator=","), ")")
        )

    return in_slices(kernel) if len(writers) == len(arguments) > 0 else None


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_sort_text",
        signatures=signatures("C -> text", "jsonb -> text", "timetz -> text", "E[] -> text"),
        row_of=_sort_row,
        arrow=_sort_kernel,
    ),
    Declaration(
        name="_row",
        signatures=signatures("V... -> C"),
        row_of=lambda _arguments, result: lambda *parts: format_composite(parts, result),
        arrow=_row_kernel,
        takes_null=True,
    ),
    Declaration(
        name="_attribute",
        signatures=signatures("C,integer -> V"),
        row_of=lambda arguments, _result: lambda value, place: parse_composite(value, arguments[0])[place],
    ),
    Declaration(name="_enum_op_||", signatures=signatures("C,text -> text", "text,C -> text"), row=operator.add),
    _declare_enum_function("enum_first", "C -> C", lambda labels, _: next(iter(labels), None)),
    _declare_enum_function("enum_last", "C -> C", lambda labels, _: next(reversed(labels), None)),
    _declare_enum_function("enum_range", "C -> C[]; C,C -> C[]", _enum_range),
)
