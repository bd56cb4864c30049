"""Declares PostgreSQL's JSON operators and functions. They take ``json``, ``jsonb`` and objects, and run row by row."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from cratepy.functions import json_documents as documents
from cratepy.functions.growth import parsed_bytes
from cratepy.functions.json_documents import document_of, expect, sql_value
from cratepy.functions.result_sizes import check_result
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.tables import Columns, Row, TableFunctionDeclaration
from cratepy.model.canonical_texts import jsonb_text
from cratepy.model.types import JSON, JSONB, TEXT, DataType


def _scalar(name: str, types: str, compute: Callable[..., Any], *, takes_null: bool = False) -> Declaration:
    """Declare a scalar function whose ``compute`` takes decoded documents.

    ``J`` in ``types`` means ``json`` and ``jsonb``.
    """

    def row_of(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        is_jsonb = result == JSONB or (result != JSON and JSONB in arguments)
        return lambda *values: sql_value(compute(*map(document_of, values, arguments)), result, is_jsonb=is_jsonb)

    texts = dict.fromkeys(text.replace("J", kind) for text in types.split("; ") for kind in ("json", "jsonb"))
    return Declaration(name=name, signatures=signatures(*texts), row_of=row_of, takes_null=takes_null)


def _scalars_of(kind: str) -> Iterator[Declaration]:
    """Yield the declarations of the scalar functions named after ``kind``, which is ``json`` or ``jsonb``."""
    yield _scalar(f"to_{kind}", f"V -> {kind}", lambda document: document)
    yield _scalar(f"_{kind}_of_items", f"E[] -> {kind}", lambda items: items or documents.MISSING)
    yield _scalar(f"{kind}_typeof", f"{kind} -> text", documents.type_of)
    yield _scalar(f"{kind}_array_length", f"{kind} -> integer", lambda document: len(expect("array", document)))
    yield _scalar(f"{kind}_strip_nulls", f"{kind} -> {kind}", documents.without_nulls)
    for name, result in (("extract_path", kind), ("extract_path_text", "text")):
        yield _scalar(
            f"{kind}_{name}", f"{kind},text... -> {result}", lambda top, *path: documents.descendant(top, path)
        )
    yield _scalar(f"{kind}_build_array", f"V... -> {kind}; -> {kind}", lambda *items: list(items), takes_null=True)
    yield _scalar(
        f"_{kind}_of_pairs",
        f"json[] -> {kind}",
        lambda pairs: documents.object_of_pairs(*zip(*pairs, strict=True)) if pairs else documents.MISSING,
    )


def _ordering(symbol: str, compare: Callable[[Any, Any], bool]) -> Declaration:
    """Declare the comparison operator ``symbol`` for jsonb."""
    return _scalar(
        f"_jsonb_op_{symbol}", "jsonb,jsonb -> boolean", lambda *sides: compare(*map(documents.order_of, sides))
    )


def _has_keys(document: Any, keys: list[str | None]) -> Iterator[bool]:
    """Yield, for each non-NULL key, whether the document has it."""
    return (documents.has_key(document, key) for key in keys if key is not None)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *_scalars_of("json"),
    *_scalars_of("jsonb"),
    *map(_ordering, ("<", "<=", ">", ">="), (operator.lt, operator.le, operator.gt, operator.ge)),
    _scalar("op_->", "J,text -> J; J,integer -> J", documents.child),
    _scalar("op_->>", "J,text -> text; J,integer -> text", documents.child),
    _scalar("op_#>", "J,text[] -> J", documents.descendant),
    _scalar("op_#>>", "J,text[] -> text", documents.descendant),
    _scalar("op_#-", "jsonb,text[] -> jsonb", documents.without_path),
    _scalar("op_?", "J,text -> boolean", documents.has_key),
    _scalar("op_?|", "J,text[] -> boolean", lambda document, keys: any(_has_keys(document, keys))),
    _scalar("op_?&", "J,text[] -> boolean", lambda document, keys: all(_has_keys(document, keys))),
    _scalar("op_@>", "jsonb,jsonb -> boolean", documents.contains),
    _scalar("op_<@", "jsonb,jsonb -> boolean", lambda part, whole: documents.contains(whole, part)),
    _scalar("_jsonb_op_||", "jsonb,jsonb -> jsonb", documents.concatenated),
    _scalar("_jsonb_op_-", "jsonb,text -> jsonb; jsonb,integer -> jsonb; jsonb,text[] -> jsonb", documents.without),
    _scalar("jsonb_exists", "J,text -> boolean", documents.has_key),
    _scalar("jsonb_set", "jsonb,text[],jsonb -> jsonb; jsonb,text[],jsonb,boolean -> jsonb", documents.with_value),
    _scalar(
        "jsonb_insert", "jsonb,text[],jsonb -> jsonb; jsonb,text[],jsonb,boolean -> jsonb", documents.with_inserted
    ),
    _scalar("jsonb_pretty", "jsonb -> text", lambda document: jsonb_text(document, indent=4)),
    _scalar("row_to_json", "V -> json", lambda document: document),
    _scalar("array_to_json", "E[] -> json", lambda document: document),
    _scalar(
        "_whole_row", "V... -> json", lambda *parts: documents.object_of_pairs(parts[::2], parts[1::2]), takes_null=True
    ),
)


def _table(
    name: str, kind: DataType, columns: Columns, parts: Callable[[Any], Iterable[Row]]
) -> TableFunctionDeclaration:
    """Declare a JSON table function. ``parts`` yields its rows from the decoded argument."""

    def rows(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
        check_result(f"{kind.name}_{name}", 0, work_bytes=parsed_bytes(values[0]))
        for row in () if values[0] is None else parts(document_of(values[0], kind)):
            yield tuple(sql_value(part, of, is_jsonb=kind == JSONB) for part, (_, of) in zip(row, columns, strict=True))

    return TableFunctionDeclaration(
        name=f"{kind.name}_{name}",
        signatures=signatures(f"{kind.name} -> record"),
        columns=lambda *_: columns,
        rows=rows,
    )


def _tables_of(kind: DataType) -> Iterator[TableFunctionDeclaration]:
    """Yield the declarations of the table functions for ``json`` or ``jsonb``."""
    for suffix, value in (("", kind), ("_text", TEXT)):
        yield _table(
            f"each{suffix}", kind, (("key", TEXT), ("value", value)), lambda top: expect("object", top).items()
        )
        yield _table(f"array_elements{suffix}", kind, (("value", value),), lambda top: zip(expect("array", top)))
    yield _table("object_keys", kind, ((f"{kind.name}_object_keys", TEXT),), lambda top: zip(expect("object", top)))


TABLE_FUNCTIONS: Final = (*_tables_of(JSON), *_tables_of(JSONB))
