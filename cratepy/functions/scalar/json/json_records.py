"""Implements the functions that turn JSON objects into rows (PostgreSQL's manual, section 9.16.1).

``json_to_record`` and ``json_to_recordset`` only yield the objects. The analyzer reads the columns that the query
defines from them (``sql.analyze.query.record_functions``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from cratepy.errors import FunctionUnknown
from cratepy.functions.scalar.json.json_documents import document_to_sql_value, expect, to_document
from cratepy.functions.scalar.json.reading_kernels import for_documents, list_objects, record_field_kernel
from cratepy.functions.signatures import Declaration, Row, TableFunctionDeclaration, signatures
from cratepy.types.casts import convert
from cratepy.types.data_types import JSON, JSON_TEXT_KINDS, JSONB, TEXT, DataType, TypeKind
from cratepy.types.memory_checks import check_result
from cratepy.types.user_type_values import format_composite, parse_composite
from cratepy.types.value_sizes import parsed_bytes

#: The functions whose columns are defined after their alias, and those whose columns are a composite's attributes.
TO_RECORD: Final = frozenset(f"{kind}_to_record{suffix}" for kind in ("json", "jsonb") for suffix in ("", "set"))
POPULATE_RECORD: Final = frozenset(name.replace("_to_", "_populate_") for name in TO_RECORD)


def _convert_document(document: Any, target: DataType, *, is_jsonb: bool, base: str | None = None) -> Any:
    """Convert a JSON value to a SQL value. A composite keeps the attributes of ``base`` for which there is no key."""
    if document is None:
        return None
    if target.kind in JSON_TEXT_KINDS:
        return document_to_sql_value(document, target, is_jsonb=is_jsonb or target == JSONB)
    if target.element is not None and isinstance(document, list):
        return [_convert_document(item, target.element, is_jsonb=is_jsonb) for item in document]
    if target.kind == TypeKind.COMPOSITE and isinstance(document, dict):
        olds = [None] * len(target.attributes) if base is None else parse_composite(base, target)
        parts = [
            _convert_document(document[field.name], field.type, is_jsonb=is_jsonb, base=old)
            if field.name in document
            else old
            for field, old in zip(target.attributes, olds, strict=True)
        ]
        return format_composite(parts, target)
    return convert(document_to_sql_value(document, TEXT, is_jsonb=is_jsonb), TEXT, target, is_implicit=True)


def _field_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[str, str], Any]:
    """Return the row function that reads a key of a JSON object as a value of the call's type."""
    kind = arguments[0]
    return lambda text, key: _convert_document(to_document(text, kind).get(key), result, is_jsonb=kind == JSONB)


def _populate(base: str | None, document: Any, types: tuple[DataType, ...]) -> Any:
    if types[0].kind != TypeKind.COMPOSITE:
        raise FunctionUnknown(f"A record can be populated only with a composite type, not {types[0].name}")
    return _convert_document(expect("object", document), types[0], is_jsonb=types[1] == JSONB, base=base)


def _populate_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    return lambda base, text: base if text is None else _populate(base, to_document(text, arguments[1]), arguments)


def _read_objects(text: str | None, kind: DataType, *, is_set: bool) -> list[Any]:
    """Return the objects of a JSON array or, without ``is_set``, the one object that the text is."""
    if text is None:
        return [] if is_set else [{}]
    check_result(f"{kind.name}_to_record", 0, work_bytes=parsed_bytes(text))
    document = to_document(text, kind)
    return [expect("object", item) for item in (expect("array", document) if is_set else [document])]


def _declare_to_record(kind: DataType, *, is_set: bool) -> TableFunctionDeclaration:
    def rows(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
        objects = _read_objects(values[0], kind, is_set=is_set)
        return ((document_to_sql_value(item, kind, is_jsonb=kind == JSONB),) for item in objects)

    return TableFunctionDeclaration(
        name=f"{kind.name}_to_record{'set' * is_set}",
        signatures=signatures(f"{kind.name} -> {kind.name}"),
        columns=lambda _arguments, _result: (("value", kind),),
        rows=rows,
        arrow=for_documents(partial(list_objects, is_set=is_set)),
    )


def _declare_populate_recordset(kind: DataType) -> TableFunctionDeclaration:
    def rows(values: Sequence[Any], types: tuple[DataType, ...]) -> Iterator[Row]:
        check_result(f"{kind.name}_populate_recordset", len(values[0] or "") * (values[1] or "").count("{"))
        return ((_populate(values[0], item, types),) for item in _read_objects(values[1], kind, is_set=True))

    return TableFunctionDeclaration(
        name=f"{kind.name}_populate_recordset",
        signatures=signatures(f"C,{kind.name} -> C"),
        columns=lambda _arguments, result: (("value", result),),
        rows=rows,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    #: Without a signature, only the analyzer can call it.
    Declaration(name="_json_field", signatures=(), row_of=_field_row, arrow=record_field_kernel),
    *(
        Declaration(
            name=f"{kind}_populate_record",
            signatures=signatures(f"C,{kind} -> C"),
            row_of=_populate_row,
            takes_null=True,
        )
        for kind in ("json", "jsonb")
    ),
)

TABLE_FUNCTIONS: Final = (
    *(_declare_to_record(kind, is_set=is_set) for kind in (JSON, JSONB) for is_set in (False, True)),
    *map(_declare_populate_recordset, (JSON, JSONB)),
)
