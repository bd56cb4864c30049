"""Analyzes literals, parameters and column names, which are the expressions without operands.

A number is an integer if it fits, otherwise a bigint, otherwise a numeric. With a decimal point or an exponent it is a
double precision, or a numeric for PostgreSQL and beyond the range of a double.
"""

from __future__ import annotations

import decimal
import math
import re
from typing import TYPE_CHECKING, Final

from cratepy.errors import ColumnUnknown, ConversionError, CrateError, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.sql.analyze.expression.postgres_casts import decimal_literal
from cratepy.sql.analyze.expression.session_zone import zone_of_cast
from cratepy.sql.analyze.expression.whole_rows import analyze_whole_row
from cratepy.sql.parse import tree
from cratepy.types import intervals
from cratepy.types.casts import try_convert
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    INTERVAL,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    numeric_of,
)
from cratepy.types.temporal import MICROS
from cratepy.types.time_zones import TimeZone
from cratepy.types.zoned_casts import convert_in_zone

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer

_INT_MAX: Final = 2**31 - 1
_LONG_MAX: Final = 2**63 - 1
_LONG_DIGITS: Final = 19
#: A decimal with at most this many digits survives a round trip through double precision.
_DOUBLE_DIGITS: Final = 15


def analyze_null(_a: ExpressionAnalyzer, _node: tree.NullLiteral) -> Expression:
    return Literal(None, UNDEFINED)


def analyze_boolean(_a: ExpressionAnalyzer, node: tree.BooleanLiteral) -> Expression:
    return Literal(node.value, BOOLEAN)


def number_literal(text: str) -> Literal:
    """Return the literal for a number: the first of integer, bigint and numeric that holds it.

    A number with a decimal point or an exponent is a double precision.
    """
    if text.isdigit():
        digits = text.lstrip("0") or "0"
        # Check the length first: Python refuses to parse integers with more than a few thousand digits.
        if len(digits) > _LONG_DIGITS or int(digits) > _LONG_MAX:
            return Literal(digits, numeric_of(digits))
        return Literal(int(digits), INTEGER if int(digits) <= _INT_MAX else BIGINT)
    value = float(text)
    return Literal(value, DOUBLE, None if _is_exact(text, value) else text)


def _is_exact(text: str, value: float) -> bool:
    """Return True if the float prints as the same decimal number as the text that it was parsed from."""
    if value == 0 or math.isinf(value):
        return not text.strip("0.")
    return len(text) <= _DOUBLE_DIGITS or decimal.Decimal(text) == decimal.Decimal(repr(value))


def analyze_number(a: ExpressionAnalyzer, node: tree.NumberLiteral, *, is_negative: bool = False) -> Expression:
    """Return the literal for a number, or for its negation."""
    if a.context.is_postgres and not node.text.isdigit():
        return decimal_literal("-" * is_negative + node.text)
    literal = number_literal(node.text)
    # The tables of earlier versions may rely on such a literal being infinity.
    if literal.value == math.inf and not a.context.catalog.is_in_stored_expression:
        return decimal_literal("-" * is_negative + node.text)
    if not is_negative:
        return literal
    value = f"-{literal.value}" if isinstance(literal.value, str) else -literal.value
    return Literal(value, literal.type, literal.written and f"-{literal.written}")


def analyze_string(_a: ExpressionAnalyzer, node: tree.StringLiteral) -> Expression:
    return Literal(node.value, TEXT)


def analyze_bit_string(_a: ExpressionAnalyzer, node: tree.BitStringLiteral) -> Expression:
    return Literal(node.text, DataType(TypeKind.BIT, length=len(node.text)))


_INTERVAL_FIELD_ORDER: Final = {"year": 0, "month": 1, "day": 2, "hour": 3, "minute": 4, "second": 5}
_MINUTES_AND_SECONDS: Final = re.compile(r"(?<!\S)([+-]?)(\d\d?:\d\d?)\Z")
_DAYS_AND_HOURS: Final = re.compile(r"(?<!\S)([+-]?\d++)\s++([+-]?\d++)\Z")
_LAST_NUMBER: Final = re.compile(r"(?<!\S)[+-]?[\d.]++\Z")


def analyze_interval(a: ExpressionAnalyzer, node: tree.IntervalLiteral) -> Expression:
    """Analyze an INTERVAL literal, applying its unit, its last field and its sign."""
    text = node.text
    if node.end is not None and _INTERVAL_FIELD_ORDER.get(node.unit or "", -1) > _INTERVAL_FIELD_ORDER.get(
        node.end, -1
    ):
        raise SQLParseError("Startfield must be less significant than Endfield")
    if node.unit is not None and node.end is None and text.strip().lstrip("+-").replace(".", "", 1).isdigit():
        text = f"{text.strip()} {node.unit}"
    elif node.unit is not None and (a.context.is_postgres or try_convert(text, TEXT, INTERVAL) is None):
        text = _name_interval_fields(text.strip(), node.unit, node.end or node.unit)
    value = _parse_interval(text, zone_of_cast(a.context, TEXT, INTERVAL))
    last = node.end or node.unit
    if last is not None and last in _INTERVAL_FIELD_ORDER:
        value = _truncate_interval(value, last)
    if node.is_negative:
        value = [-part for part in value]
    is_exact = a.context.target.has_microseconds
    return Literal(value if is_exact else intervals.without_micros(value), INTERVAL)


def _name_interval_fields(text: str, first: str, last: str) -> str:
    """Rewrite the text of an interval whose meaning depends on its fields, such as ``'1 2' DAY TO HOUR``."""
    if (first, last) == ("minute", "second"):
        text = _MINUTES_AND_SECONDS.sub(r"\g<1>0:\2", text)
    if last == "hour":
        text = _DAYS_AND_HOURS.sub(r"\1 day \2", text)
    return f"{text} {last}" if _LAST_NUMBER.search(text) else text


def _parse_interval(text: str, zone: TimeZone | None) -> list[int]:
    """Parse the text of an interval. Raises ConversionError if it is invalid."""
    try:
        value: list[int] = convert_in_zone(text, TEXT, INTERVAL, zone)
    except CrateError as error:
        raise ConversionError(f"Cannot cast `'{text}'` of type `text` to type `interval`") from error
    return value


def _truncate_interval(value: list[int], last: str) -> list[int]:
    """Return the interval without the fields that are less significant than the unit ``last``.

    Fractions of a second are always kept for the unit ``second``.
    """
    months, days, micros = intervals.unpack(value)
    level = _INTERVAL_FIELD_ORDER[last]
    if level == 0:
        return [months - months % 12 if months >= 0 else -(-months - -months % 12), 0, 0]
    if level == 1:
        return [months, 0, 0]
    if level == 2:
        return [months, days, 0]
    unit = {3: MICROS.per_hour, 4: MICROS.per_minute}.get(level)
    if unit is None:
        return value
    return intervals.pack(months, days, (abs(micros) - abs(micros) % unit) * (1 if micros >= 0 else -1))


def analyze_parameter(a: ExpressionAnalyzer, node: tree.ParameterNode) -> Expression:
    if a.clause in ("DEFAULT", "CHECK", "a generated column"):
        # The table keeps the text of the expression, which would then read the parameters of each INSERT.
        raise SQLParseError(f"Parameters cannot be used in {a.clause}. Write the value into the statement")
    return a.context.parameter(node.index)


def reject_default(_a: ExpressionAnalyzer, _node: tree.DefaultKeyword) -> Expression:
    """Raise UnsupportedFeature: DEFAULT is not valid as a general expression."""
    raise UnsupportedFeature("DEFAULT is only allowed in INSERT VALUES")


def analyze_column_name(a: ExpressionAnalyzer, node: tree.Name) -> Expression:
    parts = node.parts
    if len(parts) > 4:
        raise SQLParseError(f'Column reference "{".".join(parts)}" has too many parts')
    try:
        return a.scope.resolve(parts)
    except ColumnUnknown:
        # A table's stored expressions have to show which columns they read.
        if a.clause not in ("CHECK", "a generated column") and (subscript := expand_quoted_path(node)) is not None:
            return a.analyze(subscript)
        if (row := analyze_whole_row(a, node)) is not None:
            return row
        # These words are not reserved, so that columns may have them as names.
        if parts not in (("localtimestamp",), ("localtime",)):
            raise
        return a.call(parts[0], [], node)


def expand_quoted_path(node: tree.Name) -> tree.Node | None:
    """Return the subscripts for a name such as ``"o['a']"``, by which the catalog lists a sub-column, or else None."""
    base, keys = split_path(node.parts[-1])
    if not keys or subcolumn_path(base, *keys) != node.parts[-1]:
        return None
    subscript: tree.Node = tree.Name((*node.parts[:-1], base))
    for key in keys:
        subscript = tree.Subscript(subscript, tree.StringLiteral(key))
    return subscript


def analyze_star(a: ExpressionAnalyzer, node: tree.Star) -> Expression:
    """Analyze ``t.*`` inside an expression as the whole row of ``t``. Raise SQLParseError for any other ``*``."""
    if (row := analyze_whole_row(a, node)) is not None:
        return row
    raise SQLParseError("'*' can only be used in the select list and in count(*)")
