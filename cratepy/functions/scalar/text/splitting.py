"""Implements the functions that split a string at a delimiter, and those that join strings."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.errors import BadRequest, SQLParseError
from cratepy.functions.scalar.object_kernels import concatenation_kernel
from cratepy.functions.scalar.text.declaring import as_view, declare_string_function
from cratepy.functions.scalar.text.string_kernels import (
    array_to_string_kernel,
    concat_ws_kernel,
    split_part_kernel,
    string_to_array_kernel,
)
from cratepy.functions.scalar.value_texts import find_text_writer
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import for_all_types, in_slices
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import DataType, TypeKind

#: The operands in one chain of ``||``. The engine's parser allows only a few hundred levels.
_CHAIN_MAX: Final = 16


def _split_part(text: str, delimiter: str, index: int) -> str:
    """Return the field at the 1-based ``index``, or an empty string if there are fewer fields."""
    if index < 1:
        raise SQLParseError("index in split_part must be greater than zero")
    parts = text.split(delimiter, index) if delimiter else [text]
    return parts[index - 1] if index <= len(parts) else ""


def is_native_split_part(call: Call) -> bool:
    """Return True if the call is a split_part that the engine's built-in can compute: constant delimiter, positive
    index.

    The built-in counts a negative index from the end, which is an error here.
    """
    match call:
        case Call("split_part", (_, Literal(str() as delimiter), Literal(int() as number))):
            return bool(delimiter) and number > 0
    return False


def string_to_array(text: str | None, delimiter: str | None, null: str | None = None) -> list[str | None] | None:
    """Split the text at the delimiter, or into characters if it is None. Fields equal to ``null`` are NULL."""
    if text is None:
        return None
    if not text:
        return []
    parts = list(text) if delimiter is None else text.split(delimiter) if delimiter else [text]
    return [None if null is not None and part == null else part for part in parts]


def _concat_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``concat`` for arrays, objects or strings, which skips NULL arguments."""
    if result.kind == TypeKind.ARRAY:
        return lambda *arrays: [item for array in arrays for item in array or ()]
    if result.kind == TypeKind.OBJECT:
        return lambda left, right: {**(left or {}), **(right or {})}
    return lambda *texts: "".join(text for text in texts if text is not None)


def _concat_ws(separator: str | None, *texts: str | None) -> str | None:
    """Join the non-NULL strings with the separator, or return None if the separator is NULL."""
    return None if separator is None else separator.join(text for text in texts if text is not None)


def _array_to_string_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that joins an array's elements, skipping or replacing NULLs."""
    element = arguments[0].element
    assert element is not None

    def array_to_string(array: list[Any] | None, separator: str | None, null: str | None = None) -> str | None:
        if array is None or separator is None:
            return None
        texts = [null if item is None else cast_to_text(item, element) for item in array]
        return separator.join(text for text in texts if text is not None)

    return array_to_string


def _array_to_string_arrow(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
    write = None if arguments[0].element is None else find_text_writer(arguments[0].element)
    return None if write is None else in_slices(partial(array_to_string_kernel, write))


def _concat_sql(arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the engine SQL template for ``concat`` of strings as a chain of ``||``, or None for other types.

    The engine's own concat drops arguments that it knows to be NULL, and then fails if none are left.
    """
    if result.kind != TypeKind.TEXT:
        return None
    parts = [f"coalesce({{{place}}}, '')" for place in range(len(arguments))]
    while len(parts) > 1:
        chains = (parts[start : start + _CHAIN_MAX] for start in range(0, len(parts), _CHAIN_MAX))
        parts = [f"({' || '.join(chain)})" for chain in chains]
    return as_view(parts[0])


def _postgres_split_part(text: str, delimiter: str, index: int) -> str:
    """Return the field at a 1-based index, which counts from the end if it is negative."""
    if index == 0:
        raise BadRequest("field position must not be zero")
    count = text.count(delimiter) + 1 if delimiter else 1
    if abs(index) > count:
        return ""
    return text.split(delimiter)[index - (index > 0)] if delimiter else text


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_string_function(
        "split_part",
        "text,text,integer -> text",
        _split_part,
        arrow=in_slices(partial(split_part_kernel, counts_back=False)),
    ),
    Declaration(
        name="_postgres_split_part",
        signatures=signatures("text,text,integer -> text", protocol_level=13),
        row=_postgres_split_part,
        arrow=for_all_types(partial(split_part_kernel, counts_back=True)),
    ),
    Declaration(
        name="string_to_array",
        signatures=signatures("text,text -> text[]", "text,text,text -> text[]"),
        row=string_to_array,
        can_raise=False,
        arrow=for_all_types(string_to_array_kernel),
        takes_null=True,
    ),
    Declaration(
        name="concat",
        signatures=signatures("text,text -> text", "text... -> text", "E[],E[] -> E[]", "object,object -> object"),
        row_of=_concat_row,
        sql=_concat_sql,
        arrow=concatenation_kernel(keeps_null=False),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="concat_ws",
        signatures=signatures("text... -> text"),
        row=_concat_ws,
        arrow=lambda _arguments, _result: concat_ws_kernel,
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="array_to_string",
        signatures=signatures("E[],text -> text", "E[],text,text -> text"),
        row_of=_array_to_string_row,
        arrow=_array_to_string_arrow,
        takes_null=True,
    ),
)
