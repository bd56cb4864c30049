"""Gives the functions that turn JSON objects into rows their columns in FROM.

``json_to_recordset(x) AS t (a integer)`` is analyzed as a table function with one JSON object for each row. Its source
then gets the columns that read the keys of that object.
"""

from __future__ import annotations

from cratepy.errors import SQLParseError
from cratepy.functions.scalar.json.json_records import POPULATE_RECORD, TO_RECORD
from cratepy.model.plan.expressions import Call, Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to, resolve_type_name
from cratepy.sql.analyze.expression.subscripts import build_attribute_access
from cratepy.sql.analyze.query.scope import DerivedSource
from cratepy.sql.parse import tree
from cratepy.types.data_types import TEXT, DataType


def makes_records(context: Context, table: tree.FunctionTable) -> bool:
    """Return True if the FROM item calls a function whose one value stands for several columns."""
    call = table.call
    is_named = isinstance(call, tree.Function) and call.name[-1] in TO_RECORD | POPULATE_RECORD
    return is_named and isinstance(call, tree.Function) and context.means_built_in(call.name)


def expand_records(context: Context, table: tree.FunctionTable, source: DerivedSource) -> DerivedSource:
    """Replace the first column of a source, which was analyzed without column aliases, with the record's columns."""
    assert isinstance(table.call, tree.Function)
    name, (_, record), *ordinality = table.call.name[-1], *source.columns
    if name in POPULATE_RECORD:
        fields = enumerate(record.type.attributes)
        columns = [(field.name, build_attribute_access(record, index)) for index, field in fields]
    elif table.columns and len(table.column_types) == len(table.columns):
        types = (resolve_type_name(context, written) for written in table.column_types)
        columns = [(key, _read_key(context, record, key, kind)) for key, kind in zip(table.columns, types, strict=True)]
    else:
        raise SQLParseError(f"{name} needs the names and types of its columns, as in {name}(…) AS t (a integer)")
    columns += ordinality
    if len(table.columns) > len(columns):
        raise SQLParseError(f"{name} has {len(columns)} columns available but {len(table.columns)} columns specified")
    names = (*table.columns, *(known for known, _ in columns[len(table.columns) :]))
    source.columns = tuple(zip(names, (value for _, value in columns), strict=True))
    return source


def _read_key(context: Context, record: Expression, key: str, kind: DataType) -> Expression:
    """Return the value of a key as a type. A time is cast by the analyzer, which knows the session's zone."""
    if kind.is_timestamp:
        return cast_to(context, _read_key(context, record, key, TEXT), kind)
    return Call("_json_field", (record, Literal(key, TEXT)), kind)
