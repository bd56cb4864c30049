"""Converts the literals of a text into the values of a plan template's parameters, as the compiler would.

A *plan template* is a cached plan with parameters in place of literals, so that ``WHERE id = 7`` can reuse the plan of
``WHERE id = 5``. ``choose_converter`` picks a function for each parameter, which here turns the text ``7`` into an
integer. That function returns None for a value that might need another plan, such as 70000 for a smallint parameter.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.model.catalog.cut_keys import has_finer_digits
from cratepy.model.plan.expressions import Literal
from cratepy.sql.analyze.expression.literals import number_literal
from cratepy.sql.analyze.expression.time_calls import is_interval_string
from cratepy.sql.parse.literal_slots import Kind, SplitText, kind_of
from cratepy.sql.plan.generic_plans import is_plain_json
from cratepy.sql.session_view import SessionView
from cratepy.types import intervals
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    BIGINT,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    INTEGER_KINDS,
    INTERVAL,
    TEXT,
    TIMESTAMP_KINDS,
    DataType,
    TypeKind,
)
from cratepy.types.digit_times import spell_digit_times
from cratepy.types.time_zones import UTC, TimeZone
from cratepy.types.values import EXACT_INTEGER_LIMITS, INTEGER_RANGES
from cratepy.types.zoned_casts import convert_in_zone

NUMBER_TYPES: Final = {Kind.INTEGER: INTEGER, Kind.BIGINT: BIGINT, Kind.DOUBLE: DOUBLE, Kind.LARGE_DOUBLE: DOUBLE}
_AFTER_SIGN: Final = re.compile(r"[-+]\s{0,9}\Z")
_EXACT_DOUBLE_MAX: Final = EXACT_INTEGER_LIMITS[TypeKind.DOUBLE]

#: Converts the text of a literal to a SQL value. Returns None if only the compiler can tell what it means.
Converter = Callable[[str], Any]


def has_operator(split: SplitText, index: int, literal: str) -> bool:
    """Return True if the literal's minus sign may be a subtraction, so that it has to stay in the text."""
    return literal[0] == "-" and not split.places[index].is_operand


def is_added_interval(before: str, literal: str) -> bool:
    """Return True for a string that is an interval because it follows a sign, as in ``now() - '1 hour'``."""
    return _AFTER_SIGN.search(before) is not None and _may_be_added(literal)


def choose_converter(
    split: SplitText, index: int, literal: str, target: DataType, view: SessionView
) -> Converter | None:
    """Return the converter from literals of this one's kind and place to a parameter's type.

    The converter returns None for a literal that the compiler must handle itself. There is none for a pair of types for
    which the analyzer's choices depend on the value.
    """
    if (kind := kind_of(literal)) is Kind.TEXT:
        if split.is_insert and target.kind == TypeKind.OBJECT and is_plain_json(target):
            return lambda text: convert(_unquote(text), TEXT, target, is_implicit=True)
        return _choose_text_converter(split.pieces[index], target, view)
    if split.places[index].is_stored:
        return partial(_convert_stored_number, target, is_postgres=view.is_postgres)
    # In "x -1", the sign stays in the template's text, so the value begins after it.
    start = int(has_operator(split, index, literal))
    if NUMBER_TYPES[kind] == DOUBLE:
        return (lambda text: _convert_double(text[start:])) if target == DOUBLE else None
    if target.kind in INTEGER_KINDS:
        # The magnitude is checked, because the analyzer may see the sign as an operator.
        largest = INTEGER_RANGES[target.kind][1]
        return lambda text: value if abs(value := int(text[start:])) <= largest else None
    if target.kind in FLOAT_KINDS:
        limit = EXACT_INTEGER_LIMITS[target.kind]
        return lambda text: float(value) if abs(value := int(text[start:])) < limit else None
    if target.kind in TIMESTAMP_KINDS:
        return lambda text: convert(int(text[start:]), BIGINT, target, is_implicit=True)
    return None


def without_finer_digits(converter: Converter) -> Converter:
    """Return a converter that leaves a time with microseconds to the compiler, which warns that they are lost."""
    return lambda text: None if has_finer_digits([text]) else converter(text)


def _convert_stored_number(target: DataType, literal: str, *, is_postgres: bool) -> Any:
    """Convert an integer or a decimal to the type of its column. Return None if the INSERT has to be compiled."""
    number = _convert_double(literal) if "." in literal else int(literal)
    if number is None or (not number and literal[0] == "-"):
        return None
    if target.kind == TypeKind.DOUBLE:
        return float(number) if abs(number) <= _EXACT_DOUBLE_MAX else None
    if isinstance(number, int):
        is_plain = target.is_numeric or target.is_timestamp
        return convert(number, BIGINT, target, is_implicit=True) if is_plain else None
    is_plain = target.kind in (TypeKind.REAL, TypeKind.NUMERIC) and not is_postgres
    return convert(number, DOUBLE, target, is_implicit=True) if is_plain else None


def _choose_text_converter(before: str, target: DataType, view: SessionView) -> Converter | None:
    """Return the converter for the strings that follow this text."""
    zone = view.zone
    if target == TEXT:
        return _unquote
    if target.kind in INTEGER_KINDS | {TypeKind.IP, TypeKind.UUID}:
        return lambda text: convert(_unquote(text), TEXT, target, is_implicit=True)
    if target.element is not None and (target.element == TEXT or target.element.is_integer):
        # Further braces can add a dimension to the type.
        return lambda text: convert(_unquote(text), TEXT, target, is_implicit=True) if text.rfind("{") == 1 else None
    if target == INTERVAL:
        is_added, zone = _AFTER_SIGN.search(before) is not None, zone or (UTC if view.is_postgres else None)
        return lambda text: _convert_interval(text, zone) if not is_added or _may_be_added(text) else None
    if target.is_timestamp and not (view.has_exact_times or target.has_micros):
        return without_finer_digits(lambda text: _convert_time(_unquote(text), target, zone))
    if target.kind in DATETIME_KINDS:
        return lambda text: _convert_time(_unquote(text), target, zone)
    return None


def _convert_double(literal: str) -> float | None:
    """Return the value of a decimal, or None if a double does not hold all of its digits or may equal two integers."""
    number = number_literal(literal.lstrip("-"))
    return float(literal) if number.written is None and number.value < _EXACT_DOUBLE_MAX else None


def _may_be_added(literal: str) -> bool:
    return is_interval_string(Literal(_unquote(literal), TEXT))


def _convert_interval(literal: str, zone: TimeZone | None) -> Any:
    """Convert a string to an interval. Return None if it has microseconds, which change the type of a sum."""
    value = convert_in_zone(_unquote(literal), TEXT, INTERVAL, zone)
    return None if intervals.has_micros(value) else value


def _convert_time(text: str, target: DataType, zone: TimeZone | None) -> Any:
    """Convert a string to a timestamp or a date. Return None if its meaning depends on the session's compatibility."""
    return (
        None if spell_digit_times(text, target) != text else convert_in_zone(text, TEXT, target, zone, is_implicit=True)
    )


def _unquote(literal: str) -> str:
    """Return the value of a single-quoted SQL string literal."""
    return literal[1:-1].replace("''", "'")
