"""Converts columns of literals to the types of the target columns, on the fast path of INSERT … VALUES.

The common cases (integers into integer columns, strings into text columns) need no work per value. Other values get the
same casts as a literal in an expression, in their array form for long columns of strings.

Each column comes with the *kinds* of its literals: "s" for strings, "b" for booleans, "i" for integers, and "n" for
decimals, which are still text. For a double, ``convert_literal_columns`` turns ``[1, "2.5"]`` into ``[1.0, 2.5]``.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import ConversionError, CrateError, Fault, NotNullViolation, SQLParseError
from cratepy.model.catalog.cut_keys import cut_key_warning, cuts_digits, has_finer_digits
from cratepy.model.catalog.inferred_types import declared_type, takes_raw_values
from cratepy.model.catalog.kept_conflicts import keeps_conflicts, without_keys
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.inexact_values import warn_of_texts
from cratepy.sql.analyze.expression.session_zone import prepare_cast_operand, zone_of_cast
from cratepy.sql.parse import tree
from cratepy.sql.parse.statement_tree import LiteralRows
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import convert, read_json_value
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    CHARACTER_KINDS,
    DATETIME_KINDS,
    DOUBLE,
    INTEGER,
    NUMERIC,
    TEXT,
    DataType,
    TypeKind,
)
from cratepy.types.digit_times import holds_times, may_have_digit_times
from cratepy.types.input_casts import try_cast_column
from cratepy.types.values import INTEGER_RANGES
from cratepy.types.zoned_casts import convert_in_zone, holds_moments, resolve_local_times

#: The length of ``yesterday``. An ordinary date is longer.
_SPECIAL_TIME_CHARS_MAX: Final = 9


def needs_analysis(context: Context, types: list[DataType], rows: LiteralRows) -> bool:
    """Return True if a literal needs the general path, as 1.5 for an integer does under PostgreSQL's rounding."""
    for target, values, kinds in zip(types, rows.columns, rows.kinds, strict=False):
        if "s" in kinds and target.kind in DATETIME_KINDS:
            short = [value for value in values if type(value) is str and len(value) <= _SPECIAL_TIME_CHARS_MAX]
            if any(
                prepare_cast_operand(context, literal := Literal(text, TEXT), target) is not literal for text in short
            ):
                return True
        if context.is_postgres and "s" in kinds and holds_times(target):
            strings = values if kinds == {"s"} else [value for value in values if type(value) is str]
            if may_have_digit_times(pa.array(strings, pa.string()), target):
                return True
        if context.is_postgres and target.is_timestamp and not target.has_micros and has_finer_digits(values):
            return True
        if context.is_postgres and kinds - {"s"}:
            is_rounded = "n" in kinds and target.is_integer
            if (
                is_rounded
                or (target.kind in CHARACTER_KINDS and kinds & {"b", "n"})
                or (target == BOOLEAN and "i" in kinds)
            ):
                return True
    return False


def to_values_query(rows: LiteralRows) -> tree.Query:
    """Return the syntax tree that the parser makes of the rows if it does not scan them."""

    def to_node(value: object, kinds: frozenset[str]) -> tree.Node:
        if value is None:
            return tree.NullLiteral()
        if isinstance(value, bool):
            return tree.BooleanLiteral(value)
        if isinstance(value, str) and "n" not in kinds:
            return tree.StringLiteral(value)
        number = tree.NumberLiteral(str(value).lstrip("+-"))
        return tree.Unary("-", number) if str(value).startswith("-") else number

    return tree.Query(
        tree.ValuesNode(tuple(tuple(map(to_node, row, rows.kinds)) for row in zip(*rows.columns, strict=True)))
    )


def convert_literal_columns(
    context: Context,
    table: TableDefinition,
    targets: tuple[str, ...],
    types: list[DataType],
    rows: LiteralRows,
) -> tuple[list[Any], ...]:
    """Convert the pre-scanned literals of a VALUES list, and return one list of values for each target column.

    Values are not cast for a column that is new or whose type is inferred from data. Raise ConversionError or
    NotNullViolation in the same cases as the general path.
    """
    columns: list[list[Any]] = []
    for name, kind, values, kinds in zip(targets, types, rows.columns, rows.kinds, strict=True):
        if name in table.primary_key and None in values:
            raise NotNullViolation("A primary key value must not be NULL", fault=Fault.NULL_KEY)
        if cuts_digits(table, name) and has_finer_digits(_raw_column(values, kinds, kind)):
            context.notices.append(cut_key_warning(name))
        warn_of_texts(context, values, kind)
        if context.zone is not None and "s" in kinds and holds_moments(kind):
            values = [resolve_local_times(value, TEXT, kind, context.zone) for value in values]
        column = table.column(name)
        if column is None or takes_raw_values(column):
            columns.append(_raw_column(values, kinds, kind))
        else:
            declared = without_keys(kind) if keeps_conflicts(table) else declared_type(column, kind)
            columns.append(_convert_column(values, kinds, declared))
            if kind.kind == TypeKind.INTERVAL and kinds == {"s"} and (zone := zone_of_cast(context, TEXT, kind)):
                # In a time zone, hours are not carried into days.
                columns[-1] = [convert_in_zone(value, TEXT, kind, zone) for value in values]
    return tuple(columns)


def _raw_column(values: list[Any], kinds: frozenset[str], inferred: DataType) -> list[Any]:
    """Return the literals without a cast, for a column whose type is inferred from data rather than declared.

    Decimals arrive as strings. They are parsed to Decimal if ``inferred`` is numeric, and to float otherwise.
    """
    if "n" not in kinds:
        return values
    read = Decimal if inferred.kind == TypeKind.NUMERIC else float
    return [read(value) if type(value) is str else value for value in values]


def _convert_column(values: list[Any], kinds: frozenset[str], target: DataType) -> list[Any]:
    """Convert one column of literals to the target type. The result may be ``values`` itself."""
    kind = target.kind
    if not kinds or (kinds == {"s"} and target == TEXT) or (kinds == {"b"} and target == BOOLEAN):
        return values
    if kinds <= {"i"} and kind in INTEGER_RANGES and not target.has_micros:
        low, high = INTEGER_RANGES[kind]
        present = [value for value in values if value is not None] if None in values else values
        if not present or (low <= min(present) and max(present) <= high):
            return values
    if kinds <= {"i", "n"} and kind == TypeKind.DOUBLE:
        return [None if value is None else float(value) for value in values]
    if kinds == {"s"} and len(values) >= limits.CAST_COLUMN_VALUES_MIN:
        if (found := try_cast_column(pa.array(values, pa.string()), TEXT, target)) is not None:
            return from_arrow(found, target)
    return [None if value is None else _convert_value(value, kinds, target) for value in values]


def _convert_value(value: Any, kinds: frozenset[str], target: DataType) -> Any:
    """Implicitly cast one literal to the target type. ``kinds`` are the kinds of literal in its column."""
    # A number with a decimal point is still a string. The scanner does not take columns that mix them with strings.
    if type(value) is str and "n" in kinds:
        value, source = (value, NUMERIC) if target.kind == TypeKind.NUMERIC else (float(value), DOUBLE)
    else:
        value, source = read_json_value(value, TEXT)
        source = INTEGER if source == BIGINT and -(2**31) <= value < 2**31 else source
    try:
        return convert(value, source, target, is_implicit=True)
    except CrateError as error:
        if error.fault is Fault.WRONG_LENGTH:
            raise SQLParseError(error.message, fault=error.fault) from error
        shown = f"'{value}'" if isinstance(value, str) and source == TEXT else str(value)
        raise ConversionError(f"Cannot cast `{shown}` of type `{source.name}` to type `{target.name}`") from error
