"""Analyzes NOT NULL, DEFAULT and CHECK on sub-columns, as in ``o OBJECT AS (a INTEGER DEFAULT 5 NOT NULL)``.

The table definition stores them by path. They apply where the object exists, so a NULL object gets no defaults. As in
CrateDB, a NOT NULL sub-column also makes the object itself required. In an array, they apply to each object.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.key_rules import find_type
from cratepy.model.catalog.schema import SubcolumnDefault, TableDefinition
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import analyze_default_sql
from cratepy.sql.parse.statement_tree import ColumnDef


def walk_declarations(columns: Sequence[ColumnDef], parent: tuple[str, ...] = ()) -> Iterator[tuple[str, ColumnDef]]:
    """Yield the path and the declaration of each of these columns, followed by those of its sub-columns."""
    for column in columns:
        path = (*parent, column.name, *column.path)
        yield subcolumn_path(*path), column
        if column.type is not None:
            yield from walk_declarations(column.type.columns or (), path)


def constrained_subcolumns(columns: Sequence[ColumnDef]) -> list[tuple[str, ColumnDef]]:
    """Return the path and declaration of each sub-column that has a constraint or a default, or is generated."""
    return [
        (path, part)
        for path, part in walk_declarations(columns)
        if path != part.name and (part.default or part.generated or part.checks or part.is_nullable is False)
    ]


def with_subcolumn_rules(context: Context, table: TableDefinition, columns: Sequence[ColumnDef]) -> TableDefinition:
    """Return the definition with the NOT NULL and DEFAULT of the sub-columns that ``columns`` declare.

    Raise SQLParseError or UnsupportedFeature for an invalid default.
    """
    required = list(table.required_parts)
    defaults = list(table.part_defaults)
    for path, part in constrained_subcolumns(columns):
        if part.is_nullable is False:
            required.append(path)
        if part.default is not None:
            if part.generated is not None:
                raise SQLParseError(f"Generated column `{path}` cannot have a DEFAULT")
            sql = analyze_default_sql(context, path, part.default, find_type(table, path))
            defaults.append(SubcolumnDefault(path, sql))
    return replace(table, required_parts=tuple(required), part_defaults=tuple(defaults))
