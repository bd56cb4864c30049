"""Declares PostgreSQL's JSON operators and functions. They take ``json``, ``jsonb`` and objects, and run row by row."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from cratepy.functions.scalar import json_documents as documents
from cratepy.functions.scalar.json_documents import document_to_sql_value, expect, to_document
from cratepy.functions.signatures import Columns, Declaration, Row, TableFunctionDeclaration, signatures
from cratepy.types.canonical_strings import jsonb_text
from cratepy.types.data_types import JSON, JSONB, TEXT, DataType
from cratepy.types.memory_checks import check_result
from cratepy.types.value_sizes import parsed_bytes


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
    return Declaration(name=name, signatures=signatures(*texts), row_of=row_of, takes_null=takes_null)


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
        f"_{kind}_of_pairs",
        f"json[] -> {kind}",
        lambda pairs: documents.object_of_pairs(*zip(*pairs, strict=True)) if pairs else documents.MISSING,
    )


def _declare_comparison(symbol: str, compare: Callable[[Any, Any], bool]) -> Declaration:
    """Declare the comparison operator ``symbol`` for jsonb."""
    return _declare_scalar(
        f"_jsonb_op_{symbol}", "jsonb,jsonb -> boolean", lambda *sides: compare(*map(documents.jsonb_sort_key, sides))
    )


def _has_keys(document: Any, keys: list[str | None]) -> Iterator[bool]:
    """Yield, for each non-NULL key, whether the document has it."""
    return (documents.has_key(document, key) for key in keys if key is not None)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *_declare_scalars("json"),
    *_declare_scalars("jsonb"),
    *map(_declare_comparison, ("<", "<=", ">", ">="), (operator.lt, operator.le, operator.gt, operator.ge)),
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
    _declare_scalar(
        "jsonb_set", "jsonb,text[],jsonb -> jsonb; jsonb,text[],jsonb,boolean -> jsonb", documents.set_path
    ),
    _declare_scalar(
        "jsonb_insert", "jsonb,text[],jsonb -> jsonb; jsonb,text[],jsonb,boolean -> jsonb", documents.insert_at_path
    ),
    _declare_scalar("jsonb_pretty", "jsonb -> text", lambda document: jsonb_text(document, indent=4)),
    _declare_scalar("row_to_json", "V -> json", lambda document: document),
    _declare_scalar("array_to_json", "E[] -> json", lambda document: document),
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
