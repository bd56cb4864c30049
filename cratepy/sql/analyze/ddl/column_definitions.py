"""Analyzes the type and the DEFAULT of a column or sub-column."""

from __future__ import annotations

from cratepy.errors import (
    ColumnUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.sequences import nextval_sequence
from cratepy.sql.analyze.expression.coercion import cast_to, resolve_type_name
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.storable import check_storable
from cratepy.sql.analyze.expression.stored_expressions import to_stored_sql
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import DataType, TypeKind


def resolve_column_type(context: Context, written: statement_tree.ColumnDef) -> DataType:
    """Resolve the declared type of a column.

    Raise SQLParseError or UnsupportedFeature if it is missing or not storable.
    """
    if written.type is None:
        raise SQLParseError(
            f"Column [{written.name}]: data type needs to be provided or column should be defined as a generated "
            "expression"
        )
    result = resolve_type_name(context, written.type)
    check_storable(result)
    return result


def analyze_default_sql(context: Context, name: str, default: tuple[tree.Node, str], kind: DataType) -> str:
    """Validate a column's DEFAULT, and return the SQL to store.

    Raise SQLParseError or UnsupportedFeature if invalid.
    """
    node, text = default
    if kind.kind == TypeKind.OBJECT:
        raise SQLParseError(f"Default values are not allowed for object columns: {name}")
    if (
        (kind.is_numeric or kind.kind == TypeKind.TEXT)
        and "[" not in name
        and (sequence := nextval_sequence(context, node))
    ):
        return sequence.default_sql
    a = ExpressionAnalyzer(context, Scope(), clause="DEFAULT")
    try:
        expression = a.analyze(node)
    except ColumnUnknown as error:
        column = error.message.removeprefix("Column ").removesuffix(" unknown")
        raise UnsupportedFeature(
            f"Cannot reference columns in DEFAULT expression of `{name}`. "
            f"Maybe you wanted to use a string literal with single quotes instead: '{column}'"
        ) from error
    cast_to(context, expression, kind)
    return to_stored_sql(context, text)
