"""Describes a table's columns for pg_dump, so that PostgreSQL can restore the table and cratepy loses nothing of it.

pg_dump copies the name of a column's type into CREATE TABLE as the server gives it. That name is PostgreSQL's nearest
type, followed by *hints*: comments that PostgreSQL skips and our grammar reads (docs/architecture/clients.md)::

    body json /* cratepy column: OBJECT(DYNAMIC) AS ("n" BIGINT) */ /* cratepy guessed: [["n"]] */

``column`` replaces the type and adds clauses, and ``guessed`` lists the paths whose types were inferred. ``source`` has
the key of a file that the column was made for. ``table``, on the first column, has the key, the named indexes, the
layout and the settings. A materialized view has it before its query, after its time ``zone``. ``aggregate`` marks a
function as one. ``rules`` and ``owner``, in the body of a function, stand for a group of rules.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog import table_text
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import ColumnDefinition, SettingValue, TableDefinition
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.types.data_types import INET, VARCHAR, DataType, Field, TypeKind, array_of, innermost, is_undetermined
from cratepy.types.pg_names import format_type, type_modifier
from cratepy.types.registry import type_oid
from cratepy.types.temporal import MICROS

#: The notice for OWNER TO, which a dump has for every object. Only views have owners.
NO_OWNERS: Final = "OWNER TO has no effect: use GRANT to give privileges"
#: These stand for [NOT] ENFORCED after a foreign key, which PostgreSQL reads only from version 18 on.
UNENFORCED_HINT: Final = " /* cratepy constraint: NOT ENFORCED */"
ENFORCED_HINT: Final = " /* cratepy constraint: ENFORCED */"

_HINT: Final = re.compile(r" /\* cratepy (\w+): ([^*]*) \*/")
#: The type that holds the values of each of our types that PostgreSQL lacks.
_NEAREST_TYPES: Final = {
    TypeKind.BYTE: "smallint",
    TypeKind.FLOAT_VECTOR: "real[]",
    TypeKind.GEO_POINT: "point",
    TypeKind.GEO_SHAPE: "json",
    TypeKind.IP: "inet",
    TypeKind.OBJECT: "json",
}


def format_hint(kind: str, text: str) -> str:
    """Return a hint as a comment. Asterisks are escaped, so that no name or string in it can end the comment."""
    escaped = text.replace("%", "%25").replace("*", "%2A")
    return f" /* cratepy {kind}: {escaped} */"


def has_hints(sql: str) -> bool:
    """Return True if a statement has a hint, which shows that it is from a dump of cratepy."""
    return _HINT.search(sql) is not None


def read_hints(sql: str) -> dict[str, str]:
    """Return the texts of the hints at the end of a piece of SQL, by kind."""
    hints: dict[str, str] = {}
    end = len(sql)
    while sql.endswith("*/", 0, end) and (hint := _HINT.fullmatch(sql, max(sql.rfind(" /*", 0, end), 0), end)):
        hints[hint[1]], end = unquote(hint[2]), hint.start()
    return hints


def format_dumped_column(table: TableDefinition, column: ColumnDefinition) -> str:
    """Return what a dump has in the place of a column's type: PostgreSQL's type, and the hints."""
    text = _postgres_type(column.declared_type, has_written_precision=bool(column.has_written_precision))
    clauses = table_text.storage_clauses(column)
    if column.generated_sql is not None:
        clauses += f" GENERATED ALWAYS AS {print_stored_sql(column.generated_sql)}"
    if clauses or _is_own_type(column.type):
        kind = spell_out_type(column.declared_type)
        native = table_text.type_text(kind, 1, column.name, *table_text.subcolumn_clauses(table))
        text += format_hint("column", native + clauses)
    if inferred := ((),) * column.is_inferred + column.inferred_keys:
        text += format_hint("guessed", msgspec.json.encode(inferred).decode())
    text += format_source_hint(column.source_key)
    return text + format_hint("table", _format_table_hint(table)) if column == table.columns[0] else text


def format_source_hint(source_key: str | None) -> str:
    """Return the hint for the key that a column was made for, or "" if it has none."""
    return "" if source_key is None else format_hint("source", msgspec.json.encode(source_key).decode())


def format_dumped_type(data_type: DataType) -> str:
    """Return our own name of a type, in a form that means the same in a session that restores a dump."""
    return table_text.type_text(spell_out_type(data_type), 1, "", {}, {})


def format_dumped_layout(view: TableDefinition, zone: SettingValue) -> str:
    """Return the hints before the query of a materialized view: its time zone, its columns and its layout."""
    names = ", ".join(quoted_name(column.name) for column in view.columns)
    zone_hint = "" if zone is None else format_hint("zone", str(zone))
    return zone_hint + format_hint(
        "table", f"({names}) {_format_table_hint(replace(view, primary_key=(), indexes=()))}"
    )


def _format_table_hint(table: TableDefinition) -> str:
    """Return the parts of CREATE TABLE that belong to no column. Blocks are left out: they would refuse the rows."""
    settings = {name: value for name, value in table.settings.items() if not name.startswith("blocks.")}
    elements = ", ".join(table_text.key_and_index_elements(table))
    clauses = " ".join(table_text.layout_clauses(table))
    options = ", ".join(table_text.setting_texts(replace(table, settings=settings)))
    return f"({elements}) " * bool(elements) + f"{clauses} WITH ({options})"


def _is_own_type(data_type: DataType) -> bool:
    """Return True if PostgreSQL's name for the type would give another type when it is restored."""
    inner = innermost(data_type)
    is_nearest = (inner.kind in _NEAREST_TYPES and inner != INET) or is_undetermined(inner)
    return is_nearest or data_type.element not in (None, inner)


def _postgres_type(data_type: DataType, *, has_written_precision: bool) -> str:
    """Return the name of the PostgreSQL type that holds the values of a type."""
    if (element := data_type.element) is not None:
        is_sent_as_json = element.kind in (TypeKind.ARRAY, TypeKind.GEO_SHAPE)
        name = _postgres_type(element, has_written_precision=has_written_precision)
        return "json" if is_sent_as_json else f"{name}[]"
    if data_type.named is not None and data_type.named.schema != "pg_catalog":
        return format_identifier(data_type.named.schema, data_type.named.name)
    if data_type.kind in (TypeKind.TEXT, TypeKind.UNDEFINED) and data_type.length is None and data_type != VARCHAR:
        return "text"
    modifier = type_modifier(spell_out_type(data_type))
    is_default = data_type.is_timestamp and modifier == MICROS.digits and not has_written_precision
    return _NEAREST_TYPES.get(data_type.kind) or str(format_type(type_oid(data_type), None if is_default else modifier))


def spell_out_type(data_type: DataType) -> DataType:
    """Return the type with the precision of each timestamp stated, and without keys that have no type yet."""
    if data_type.element is not None:
        return array_of(spell_out_type(data_type.element))
    if data_type.is_timestamp:
        return replace(data_type, precision=data_type.second_digits)
    fields = (
        Field(field.name, spell_out_type(field.type)) for field in data_type.fields if not is_undetermined(field.type)
    )
    return replace(data_type, fields=tuple(fields))
