"""Checks which types are allowed for table columns and for the attributes of composite types."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import UnsupportedFeature
from cratepy.limits import ARRAY_DEPTH_MAX
from cratepy.types.data_types import (
    ANY_JSON,
    BPCHAR,
    CONSTRUCTED_KINDS,
    JSON_TEXT_KINDS,
    TEXT,
    DataType,
    TypeKind,
    innermost,
    is_anonymous,
    numeric,
    unbounded,
    with_element,
)
from cratepy.types.registry import definition_of

#: Attributes of a composite type, including nested types, and its depth. Each level doubles the quotes in a value.
COMPOSITE_ATTRIBUTES_MAX: Final = 1_600
COMPOSITE_DEPTH_MAX: Final = 6
#: The type in which earlier versions store a computed NUMERIC. They cannot refresh a view that has another.
EARLIER_NUMERIC: Final = numeric(38, 18)


def to_column_type(kind: DataType) -> DataType:
    """Return the type of a column that stores a query's values of this type unchanged. Raise an error if none can."""
    stored = unbounded(replace_bpchar(kind))
    check_storable(stored)
    return stored


def replace_bpchar(kind: DataType) -> DataType:
    """Return a type with ``text`` for each ``bpchar`` in it, because a column of that type would hold one character."""
    inner = innermost(kind)
    if inner == BPCHAR:
        return with_element(kind, TEXT)
    if inner.kind != TypeKind.OBJECT:
        return kind
    fields = tuple(replace(field, type=replace_bpchar(field.type)) for field in inner.fields)
    return with_element(kind, replace(inner, fields=fields))


def check_storable(kind: DataType) -> None:
    """Raise UnsupportedFeature if values of the type cannot be stored in a table."""
    inner = kind
    depth = 0
    while inner.kind == TypeKind.ARRAY:
        assert inner.element is not None
        inner = inner.element
        depth += 1
    if depth > ARRAY_DEPTH_MAX:
        raise UnsupportedFeature(f"Arrays are nested deeper than {ARRAY_DEPTH_MAX} levels")
    if not definition_of(inner).is_storable or is_anonymous(inner):
        raise UnsupportedFeature(f"Type `{inner.name}` does not support storage")
    if inner.kind == TypeKind.UNDEFINED or inner == ANY_JSON:
        raise UnsupportedFeature(f"Type `{kind.name.upper()}` does not support storage using an index")
    for field in inner.fields:
        if innermost(field.type).kind == TypeKind.NUMERIC and innermost(field.type).precision is None:
            raise UnsupportedFeature("NUMERIC storage in an object is only supported if a precision is specified")
        if innermost(field.type).kind in JSON_TEXT_KINDS | CONSTRUCTED_KINDS:
            raise UnsupportedFeature(f"A part of an object cannot be of type `{field.type.name}`; use OBJECT(IGNORED)")
        if field.type.kind != TypeKind.UNDEFINED:
            check_storable(field.type)


def check_composite(kind: DataType) -> None:
    """Raise UnsupportedFeature if a composite or row type is too large, too deep, or has a disallowed
    attribute type.
    """
    level, count = [kind], 0
    for _ in range(COMPOSITE_DEPTH_MAX + 1):
        level = [innermost(field.type) for outer in level for field in outer.attributes]
        count += len(level)
        if count > COMPOSITE_ATTRIBUTES_MAX:
            raise UnsupportedFeature(f"A composite type has at most {COMPOSITE_ATTRIBUTES_MAX} attributes")
        for inner in level:
            if (
                inner.kind in (TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR, TypeKind.OIDVECTOR, TypeKind.RECORD)
                or inner == ANY_JSON
            ):
                raise UnsupportedFeature(f"An attribute of a composite type cannot be of type `{inner.name}`")
    if level:
        raise UnsupportedFeature(f"Composite types are nested deeper than {COMPOSITE_DEPTH_MAX} levels")
