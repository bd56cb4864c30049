"""Declares PostgreSQL's JSON operators and functions. They take ``json``, ``jsonb`` and objects.

``_declare_scalar`` wraps an operation of ``json_documents``: it decodes the arguments into *documents* (Python's dicts,
lists and scalars), and encodes the result. For ``'{"a": 1}'::jsonb ->> 'a'``, it calls ``child({"a": 1}, "a")`` and
returns the text ``1``. ``_KERNELS`` has the versions for whole arrays.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from cratepy.errors import BadRequest
from cratepy.functions.scalar.json import building_kernels as building
from cratepy.functions.scalar.json import changing_kernels as changing
from cratepy.functions.scalar.json import comparing_kernels as comparing
from cratepy.functions.scalar.json import json_documents as documents
from cratepy.functions.scalar.json import reading_kernels as reading
from cratepy.functions.scalar.json.json_documents import document_to_sql_value, expect, to_document
from cratepy.functions.scalar.json.reading_kernels import for_documents
from cratepy.functions.signatures import ArrowMaker, Columns, Declaration, Row, TableFunctionDeclaration, signatures
from cratepy.functions.sliced_kernels import for_all_types
from cratepy.types.canonical_strings import document_text, jsonb_text
from cratepy.types.data_types import JSON, JSONB, TEXT, DataType
from cratepy.types.memory_checks import check_result
from cratepy.types.value_sizes import parsed_bytes
from cratepy.types.values import jsonb_sort_key

_EMPTY_CONTAINER: Final = re.compile(r"^( *+)(.*[\[{])([\]}],?)$", re.MULTILINE)
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_NULL_TREATMENTS: Final = ("use_json_null", "delete_key", "return_target", "raise_exception")
#: The kernel of each function. A name with ``json`` stands for the one with ``jsonb`` too.
_KERNELS: Final[dict[str, ArrowMaker]] = {
    **dict.fromkeys(("op_->", "op_->>"), for_documents(reading.child)),
    **dict.fromkeys(
        ("op_#>", "op_#>>", "json_extract_path", "json_extract_path_text"), for_documents(reading.descendant)
    ),
    **dict.fromkeys(("op_?", "op_?|", "json_exists", "json_exists_any"), for_documents(reading.has_keys)),
    **dict.fromkeys(("op_?&", "json_exists_all"), for_documents(partial(reading.has_keys, needs_all=True))),
    "json_typeof": for_documents(reading.type_names),
    "json_array_length": for_documents(reading.array_lengths),
    "op_@>": for_all_types(comparing.contains),
    "op_<@": for_all_types(lambda part, whole: comparing.contains(whole, part)),
    **{f"_json_op_{symbol}": for_all_types(partial(comparing.compare, test)) for symbol, test in _ORDERS.items()},
    "_json_op_||": for_all_types(changing.merge),
    "_json_op_-": for_all_types(changing.delete_items),
    "op_#-": for_all_types(changing.delete_path),
    "json_set": for_all_types(partial(changing.put_at_path, replaces=True)),
    "json_insert": for_all_types(partial(changing.put_at_path, replaces=False)),
    "json_strip_nulls": for_documents(changing.strip_nulls),
    "to_json": building.conversion_kernel,
    "json_build_array": building.array_kernel,
    "_whole_row": building.object_kernel,
    "_json_of_items": building.items_kernel,
    "_json_of_pairs": for_documents(building.pairs_kernel),
}


def _declare_scalar(name: str, types: str, compute: Callable[..., Any], *, takes_null: bool = False) -> Declaration:
    """Declare a scalar function whose ``compute`` takes decoded documents.

    ``J`` in ``types`` means ``json`` and ``jsonb``.
    """

    def row_of(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        is_jsonb = result == JSONB or (result != JSON and JSONB in arguments)
        return lambda *values: document_to_sql_value(
            compute(*map(to_document, values, arguments)), result, is_jsonb=is_jsonb
        )

    texts = dict.fromkeys(text.replace("J", kind) for text in types.split("; ") for kind in ("json", "jsonb"))
    kernel = _KERNELS.get(name.replace("jsonb", "json"))
    return Declaration(name=name, signatures=signatures(*texts), row_of=row_of, arrow=kernel, takes_null=takes_null)


def _declare_scalars(kind: str) -> Iterator[Declaration]:
    """Yield the declarations of the scalar functions named after ``kind``, which is ``json`` or ``jsonb``."""
    yield _declare_scalar(f"to_{kind}", f"V -> {kind}", lambda document: document)
    yield _declare_scalar(f"_{kind}_of_items", f"E[] -> {kind}", lambda items: items or documents.MISSING)
    yield _declare_scalar(f"{kind}_typeof", f"{kind} -> text", documents.type_of)
    yield _declare_scalar(f"{kind}_array_length", f"{kind} -> integer", lambda document: len(expect("array", document)))
    yield _declare_scalar(f"{kind}_strip_nulls", f"{kind} -> {kind}", documents.strip_nulls)
    for name, result in (("extract_path", kind), ("extract_path_text", "text")):
        yield _declare_scalar(
            f"{kind}_{name}", f"{kind},text... -> {result}", lambda top, *path: documents.descendant(top, path)
        )
    yield _declare_scalar(
        f"{kind}_build_array", f"V... -> {kind}; -> {kind}", lambda *items: list(items), takes_null=True
    )
    yield _declare_scalar(
        f"{kind}_object", f"text[] -> {kind}; text[][] -> {kind}; text[],text[] -> {kind}", documents.object_of_arrays
    )
    yield _declare_scalar(
        f"_{kind}_of_pairs",
        f"json[] -> {kind}",
        lambda pairs: documents.object_of_pairs(*zip(*pairs, strict=True)) if pairs else documents.MISSING,
    )


def _declare_comparison(symbol: str, compare: Callable[[Any, Any], bool]) -> Declaration:
    """Declare the comparison operator ``symbol`` for jsonb."""
    return _declare_scalar(
        f"_jsonb_op_{symbol}", "jsonb,jsonb -> boolean", lambda *sides: compare(*map(jsonb_sort_key, sides))
    )


def _has_keys(document: Any, keys: list[str | None]) -> Iterator[bool]:
    """Yield, for each non-NULL key, whether the document has it."""
    if isinstance(document, list):
        document = {item: None for item in document if isinstance(item, str)}
    return (documents.has_key(document, key) for key in keys if key is not None)


def _format_pretty(document: Any) -> str:
    """Implement ``jsonb_pretty``, in which even an empty array or object ends on a line of its own."""
    return _EMPTY_CONTAINER.sub(r"\1\2\n\1\3", jsonb_text(document, indent=4))


def _set_leniently(
    target: str | None,
    path: list[str | None] | None,
    value: str | None,
    creates: bool | None = True,
    treatment: str | None = "use_json_null",
) -> str | None:
    """Implement ``jsonb_set_lax``, which is ``jsonb_set`` with a choice of what a NULL value does."""
    if target is None or path is None or creates is None:
        return None
    if treatment is None or (value is None and treatment not in _NULL_TREATMENTS):
        raise BadRequest(f"null_value_treatment must be one of {', '.join(_NULL_TREATMENTS)}")
    document = to_document(target, JSONB)
    if value is not None or treatment == "use_json_null":
        return jsonb_text(documents.set_path(document, path, to_document(value, JSONB), creates))
    if treatment == "raise_exception":
        raise BadRequest("JSON value must not be null")
    return jsonb_text(documents.delete_path(document, path)) if treatment == "delete_key" else target


def _declare_conversion(name: str, parameter: str) -> Declaration:
    """Declare a conversion to ``json`` whose second argument puts each top-level element or key on its own line."""

    def convert(document: Any, is_pretty: bool = False) -> str:
        if not is_pretty or not document or not isinstance(document, dict | list):
            return document_text(document)
        items = [dict([pair]) for pair in document.items()] if isinstance(document, dict) else zip(document)
        opening, closing = "{}" if isinstance(document, dict) else "[]"
        return opening + ",\n ".join(document_text(item)[1:-1] for item in items) + closing

    return Declaration(
        name=name,
        signatures=signatures(f"{parameter} -> json") + signatures(f"{parameter},boolean -> json", protocol_level=13),
        row_of=lambda arguments, _result: lambda *values: convert(*map(to_document, values, arguments)),
        arrow=building.conversion_kernel,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *_declare_scalars("json"),
    *_declare_scalars("jsonb"),
    *map(_declare_comparison, _ORDERS, _ORDERS.values()),
    _declare_scalar("op_->", "J,text -> J; J,integer -> J", documents.child),
    _declare_scalar("op_->>", "J,text -> text; J,integer -> text", documents.child),
    _declare_scalar("op_#>", "J,text[] -> J", documents.descendant),
    _declare_scalar("op_#>>", "J,text[] -> text", documents.descendant),
    _declare_scalar("op_#-", "jsonb,text[] -> jsonb", documents.delete_path),
    _declare_scalar("op_?", "J,text -> boolean", documents.has_key),
    _declare_scalar("op_?|", "J,text[] -> boolean", lambda document, keys: any(_has_keys(document, keys))),
    _declare_scalar("op_?&", "J,text[] -> boolean", lambda document, keys: all(_has_keys(document, keys))),
    _declare_scalar("op_@>", "jsonb,jsonb -> boolean", documents.contains),
    _declare_scalar("op_<@", "jsonb,jsonb -> boolean", lambda part, whole: documents.contains(whole, part)),
    _declare_scalar("_jsonb_op_||", "jsonb,jsonb -> jsonb", documents.concatenate),
    _declare_scalar(
        "_jsonb_op_-", "jsonb,text -> jsonb; jsonb,integer -> jsonb; jsonb,text[] -> jsonb", documents.delete_items
    ),
    _declare_scalar("jsonb_exists", "J,text -> boolean", documents.has_key),
    _declare_scalar("jsonb_exists_any", "J,text[] -> boolean", lambda document, keys: any(_has_keys(document, keys))),
    _declare_scalar("jsonb_exists_all", "J,text[] -> boolean", lambda document, keys: all(_has_keys(document, keys))),
    Declaration(
        name="jsonb_set_lax",
        signatures=signatures(*(f"jsonb,text[],jsonb{more} -> jsonb" for more in ("", ",boolean", ",boolean,text"))),
        row=_set_leniently,
        takes_null=True,
    ),
    _declare_scalar(
        "jsonb_set", "jsonb,text[],jsonb -> jsonb; jsonb,text[],jsonb,boolean -> jsonb", documents.set_path
    ),
    _declare_scalar(
        "jsonb_insert", "jsonb,text[],jsonb -> jsonb; jsonb,text[],jsonb,boolean -> jsonb", documents.insert_at_path
    ),
    _declare_scalar("jsonb_pretty", "jsonb -> text", _format_pretty),
    _declare_conversion("row_to_json", "V"),
    _declare_conversion("array_to_json", "E[]"),
    _declare_scalar(
        "_whole_row", "V... -> json", lambda *parts: documents.object_of_pairs(parts[::2], parts[1::2]), takes_null=True
    ),
)


def _declare_table_function(
    name: str, kind: DataType, columns: Columns, parts: Callable[[Any], Iterable[Row]]
) -> TableFunctionDeclaration:
    """Declare a JSON table function. ``parts`` yields its rows from the decoded argument."""

    def rows(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
        check_result(f"{kind.name}_{name}", 0, work_bytes=parsed_bytes(values[0]))
        for row in () if values[0] is None else parts(to_document(values[0], kind)):
            yield tuple(
                document_to_sql_value(part, of, is_jsonb=kind == JSONB)
                for part, (_, of) in zip(row, columns, strict=True)
            )

    return TableFunctionDeclaration(
        name=f"{kind.name}_{name}",
        signatures=signatures(f"{kind.name} -> record"),
        columns=lambda *_: columns,
        rows=rows,
        arrow=reading.make_set_kernel(columns),
    )


def _declare_table_functions(kind: DataType) -> Iterator[TableFunctionDeclaration]:
    """Yield the declarations of the table functions for ``json`` or ``jsonb``."""
    for suffix, value in (("", kind), ("_text", TEXT)):
        yield _declare_table_function(
            f"each{suffix}", kind, (("key", TEXT), ("value", value)), lambda top: expect("object", top).items()
        )
        yield _declare_table_function(
            f"array_elements{suffix}", kind, (("value", value),), lambda top: zip(expect("array", top))
        )
    yield _declare_table_function(
        "object_keys", kind, ((f"{kind.name}_object_keys", TEXT),), lambda top: zip(expect("object", top))
    )


TABLE_FUNCTIONS: Final = (*_declare_table_functions(JSON), *_declare_table_functions(JSONB))
