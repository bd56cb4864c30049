"""Analyzes NOT NULL, DEFAULT and CHECK on sub-columns, as in ``o OBJECT AS (a INTEGER DEFAULT 5 NOT NULL)``.

The table definition stores them by path. They apply where the object exists, so a NULL object gets no defaults. As in
CrateDB, a NOT NULL sub-column also makes the object itself required. Sub-columns of objects inside arrays cannot have
constraints or defaults.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.schema import SubcolumnDefault
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import statement_tree, tree


def constrained_subcolumns(
    columns: tuple[statement_tree.ColumnDef, ...],
) -> Iterator[tuple[str, statement_tree.ColumnDef]]:
    """Yield the path and declaration of each sub-column that has a constraint or a default.

    Raise UnsupportedFeature for a generated sub-column, and for constraints inside an array.
    """
    for column in columns:
        if column.type is not None:
            yield from _walk_constrained(column.type, (column.name,), is_in_array=column.type.depth > 0)


def _walk_constrained(
    written: tree.TypeName, path: tuple[str, ...], *, is_in_array: bool
) -> Iterator[tuple[str, statement_tree.ColumnDef]]:
    """Recursively yield the path and declaration of the sub-columns of a type that have a constraint or a default."""
    for part in written.columns or ():
        inner = (*path, part.name)
        shown = subcolumn_path(inner[0], *inner[1:])
        if part.generated is not None:
            raise UnsupportedFeature(f"Generated parts of object columns are not supported: {shown}")
        if part.default is not None or part.is_nullable is False or part.checks:
            if is_in_array:
                raise UnsupportedFeature(f"Constraints inside arrays of objects are not supported: {shown}")
            yield shown, part
        if part.type is not None:
            yield from _walk_constrained(part.type, inner, is_in_array=is_in_array or part.type.depth > 0)


def refuse_subcolumn_constraints(written: tree.TypeName | None, name: str) -> None:
    """Raise UnsupportedFeature if a column that ALTER TABLE adds has sub-columns with constraints or defaults."""
    if written is not None:
        for shown, _ in _walk_constrained(written, (name,), is_in_array=False):
            raise UnsupportedFeature(f"Constraints on parts of object columns cannot be added: {shown}")


def not_null_subcolumns(columns: tuple[statement_tree.ColumnDef, ...]) -> tuple[str, ...]:
    """Return the paths of the sub-columns that are declared NOT NULL."""
    return tuple(path for path, part in constrained_subcolumns(columns) if part.is_nullable is False)


def analyze_subcolumn_defaults(
    context: Context, columns: tuple[statement_tree.ColumnDef, ...]
) -> tuple[SubcolumnDefault, ...]:
    """Return the DEFAULTs of sub-columns. Raise SQLParseError or UnsupportedFeature for an invalid one."""
    from cratepy.sql.analyze.ddl.column_definitions import analyze_default_sql, resolve_column_type

    return tuple(
        SubcolumnDefault(path, analyze_default_sql(context, path, part.default, resolve_column_type(context, part)))
        for path, part in constrained_subcolumns(columns)
        if part.default is not None
    )


def subcolumn_checks(
    columns: tuple[statement_tree.ColumnDef, ...],
) -> list[tuple[str | None, str | None, tree.Node, str]]:
    """Return the CHECK constraints of sub-columns as (path, name, syntax tree, SQL text)."""
    return [(path, *check) for path, part in constrained_subcolumns(columns) for check in part.checks]
