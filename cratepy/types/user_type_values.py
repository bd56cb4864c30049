"""Parses, formats and orders the values of enum, composite and range types.

Such a value is represented by its PostgreSQL text in one canonical form, so storage and the engine can store, group and
join it as a string. The parsers raise ValueError. The formats are in PostgreSQL's manual, sections 8.7, 8.16.6 and
8.17.5.

For example, ``cast_to_user_type`` turns both ``[1,3]`` and ``(0,4)`` into ``[1,4)`` for a range of integers.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cratepy.errors import BadRequest
from cratepy.types.casts import cast_json_value, cast_to_text, convert
from cratepy.types.data_types import BIGINT, TEXT, DataType, TypeKind
from cratepy.types.ordering import order_key
from cratepy.types.temporal import TICKS_PER_DAY

EMPTY: Final = "empty"
_PART: Final = re.compile(r'((?>[^",\\]++|\\.|"(?>[^"\\]++|\\.)*+")*+)(,|\Z)', re.DOTALL)
_QUOTING: Final = re.compile(r'"((?>[^"\\]++|\\.|"")*+)"|\\(.)', re.DOTALL)
_ESCAPED: Final = re.compile(r'[\\"](.)', re.DOTALL)
_BARE_PART: Final = re.compile(r'[^\s",()\\]+')
_BARE_ITEM: Final = re.compile(r'(?!null\Z)[^\s",{}\\]+', re.IGNORECASE)
#: The step between consecutive values of a discrete range, whose canonical form is ``[lower,upper)``.
_STEPS: Final = {TypeKind.INTEGER: 1, TypeKind.BIGINT: 1, TypeKind.DATE: TICKS_PER_DAY}

#: A point between two values of a range's element type: (-1 or 1 for an infinity and else 0, a value's sort key,
#: whether the point is just after that value). Boundaries compare as tuples.
Boundary = tuple[int, Any, bool]


class Bounds(NamedTuple):
    """The bounds of a non-empty range. A bound of None is infinite."""

    lower: Any
    upper: Any
    includes_lower: bool = True
    includes_upper: bool = False


def cast_to_user_type(value: Any, source: DataType, target: DataType, *, is_implicit: bool) -> str:
    """Cast a string, a row or a JSON object to the canonical text of an enum, composite or range type."""
    assert target.named is not None
    if (
        target.kind == TypeKind.COMPOSITE
        and isinstance(value, dict)
        and value.keys() <= {f.name for f in target.attributes}
    ):
        parts = [
            cast_json_value(value.get(field.name), field.type, is_implicit=is_implicit) for field in target.attributes
        ]
        return format_composite(parts, target)
    if not isinstance(value, str) or (target.kind == TypeKind.ENUM and value not in target.named.labels):
        raise ValueError(value)
    if target.kind == TypeKind.ENUM:
        return value
    if target.kind == TypeKind.RANGE:
        return format_range(parse_range(value, target), target)
    if source.kind != TypeKind.COMPOSITE:
        return format_composite(parse_composite(value, target), target)
    triples = zip(parse_composite(value, source), source.attributes, target.attributes, strict=True)
    return format_composite([convert(part, a.type, b.type, is_implicit=is_implicit) for part, a, b in triples], target)


def map_component_strings(text: str, data_type: DataType, change: Callable[[str, DataType], str]) -> str:
    """Apply ``change`` to the string and the type of each component in the text of a range or composite value.

    Raise ValueError if the text has the wrong number of components.
    """
    assert data_type.named is not None
    text, attributes = text.strip(), data_type.attributes
    as_strings = replace(data_type.named, attributes=tuple(replace(attribute, type=TEXT) for attribute in attributes))
    strings = replace(data_type, named=as_strings)
    pairs = zip(_parse_fields(text[1:-1], strings), attributes, strict=True)
    return (
        text[0]
        + _format_fields([part and change(part, attribute.type) for part, attribute in pairs], strings)
        + text[-1]
    )


def rewrite_components(text: str, data_type: DataType, write: Callable[[Any, DataType], str]) -> str:
    """Return the canonical text of a range or composite value with each component written by ``write``."""
    if text == EMPTY or not data_type.attributes:
        return text
    pairs = zip(_parse_fields(text[1:-1], data_type), data_type.attributes, strict=True)
    parts = (
        "" if part is None else _quote_if_needed(write(part, attribute.type), _BARE_PART, '""')
        for part, attribute in pairs
    )
    return text[0] + ",".join(parts) + text[-1]


def user_type_order_key(value: str, data_type: DataType) -> Any:
    """Return the sort key of an enum, composite or range value, for :func:`order_key`."""
    assert data_type.named is not None
    if data_type.kind == TypeKind.ENUM:
        labels = data_type.named.labels
        # A label that was added while the statement runs sorts last.
        return (labels.index(value), "") if value in labels else (len(labels), value)
    if data_type.kind == TypeKind.RANGE:
        bounds = parse_range(value, data_type)
        return () if bounds is None else range_boundaries(bounds, data_type)
    pairs = zip(parse_composite(value, data_type), data_type.attributes, strict=True)
    return tuple((1, 0) if part is None else (0, order_key(part, field.type)) for part, field in pairs)


def parse_composite(text: str, data_type: DataType) -> list[Any]:
    """Parse the text of a composite value into the SQL values of its attributes."""
    text = text.strip()
    if text[:1] != "(" or text[-1] != ")":
        raise ValueError(text)
    return [] if text == "()" and not data_type.attributes else _parse_fields(text[1:-1], data_type)


def format_composite(parts: Sequence[Any], data_type: DataType) -> str:
    """Format attribute values as the canonical text of a composite value."""
    return f"({_format_fields(parts, data_type)})"


def parse_range(text: str, data_type: DataType) -> Bounds | None:
    """Parse the text of a range into its bounds. Return None for the empty range."""
    text = text.strip()
    if text.lower() == EMPTY:
        return None
    if len(text) < 2 or text[0] not in "[(" or text[-1] not in "])":
        raise ValueError(text)
    lower, upper = _parse_fields(text[1:-1], data_type)
    return Bounds(lower, upper, text[0] == "[", text[-1] == "]")


def format_range(bounds: Bounds | None, data_type: DataType) -> str:
    """Format a range in canonical form. None is the empty range. Raise BadRequest if the bounds are reversed."""
    if bounds is None:
        return EMPTY
    start, end = range_boundaries(bounds, data_type)
    if start[:2] > end[:2]:
        raise BadRequest("range lower bound must be less than or equal to range upper bound")
    of = data_type.attributes[0].type
    if of.kind in _STEPS and start < end:
        bounds = Bounds(
            bounds.lower if bounds.includes_lower else _successor(bounds.lower, of),
            _successor(bounds.upper, of) if bounds.includes_upper else bounds.upper,
        )
        start, end = range_boundaries(bounds, data_type)
    if start >= end:
        return EMPTY
    opening = "[" if bounds.includes_lower and bounds.lower is not None else "("
    closing = "]" if bounds.includes_upper and bounds.upper is not None else ")"
    return opening + _format_fields(bounds[:2], data_type) + closing


def _successor(value: int | None, of: DataType) -> Any:
    """Return the successor of a value of a discrete type. None stays None."""
    return None if value is None else convert(convert(str(value + _STEPS[of.kind]), TEXT, BIGINT), BIGINT, of)


def range_boundaries(bounds: Bounds, data_type: DataType) -> tuple[Boundary, Boundary]:
    """Return the comparable boundaries at which a range starts and ends: an infinity, or just before or
    after a value.
    """
    of = data_type.attributes[0].type
    return (
        (-1, 0, False) if bounds.lower is None else (0, order_key(bounds.lower, of), not bounds.includes_lower),
        (1, 0, False) if bounds.upper is None else (0, order_key(bounds.upper, of), bounds.includes_upper),
    )


def _parse_fields(text: str, data_type: DataType) -> list[Any]:
    """Parse comma-separated fields into values of the type's attributes. An empty field is NULL."""
    parts, position, attributes = [], 0, data_type.attributes
    for number, field in enumerate(attributes, 1):
        found = _PART.match(text, position)
        if found is None or bool(found[2]) == (number == len(attributes)):
            raise ValueError(text)
        position = found.end()
        plain = _QUOTING.sub(lambda piece: piece[2] or _ESCAPED.sub(r"\1", piece[1]), found[1])
        plain = plain.strip() if field.type.is_numeric or data_type.kind == TypeKind.RANGE else plain
        parts.append(convert(plain, TEXT, field.type, is_implicit=True) if found[1] else None)
    if position != len(text):
        raise ValueError(text)
    return parts


def _format_fields(parts: Sequence[Any], data_type: DataType) -> str:
    """Format values as the comma-separated fields of a composite or range, quoting where needed."""
    pairs = zip(parts, data_type.attributes, strict=True)
    return ",".join(
        "" if part is None else _quote_if_needed(_format_field(part, field.type), _BARE_PART, '""')
        for part, field in pairs
    )


def _quote_if_needed(text: str, bare: re.Pattern[str], quote: str) -> str:
    """Quote a string unless it matches ``bare``. ``quote`` replaces each double quote inside it."""
    return text if bare.fullmatch(text) else '"' + text.replace("\\", "\\\\").replace('"', quote) + '"'


def _format_field(value: Any, data_type: DataType) -> str:
    """Format one attribute value as PostgreSQL does, before quoting."""
    element = data_type.element
    if element is None or element.element is not None:
        return cast_to_text(value, data_type) + ("+00" if data_type.kind == TypeKind.TIMESTAMPTZ else "")
    items = (
        "NULL" if item is None else _quote_if_needed(_format_field(item, element), _BARE_ITEM, '\\"') for item in value
    )
    return "{" + ",".join(items) + "}"
