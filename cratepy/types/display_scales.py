"""Writes numerics without a precision with the trailing zeros that PostgreSQL would show.

Such a value holds no trailing zeros, so that equal numbers are equal in every representation. The analyzer derives a
*display scale* from the expression (``sql.analyze.expression.scales``), and zeros are appended where the value becomes
text. No digit is ever removed, so a display scale cannot change a value.

A scale in each value would need another column for every numeric. A scale in each type would make equal numbers differ
in type, which adds casts to comparisons and changes the stored columns of rollups.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pyarrow as pa
from msgspec.structs import replace

from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind

#: The least digits after the point of a number other than zero, and those of zero. They differ in expressions such as
#: ``coalesce(sum(amount), 0)``.
Scale = tuple[int, int]
#: One scale for each numeric in a type, in the order of :func:`list_numerics`.
Scales = tuple[Scale, ...]


def list_numerics(data_type: DataType) -> list[DataType]:
    """Return the numeric types in a type: itself, that of its elements, or those in its attributes."""
    if data_type.element is not None:
        return list_numerics(data_type.element)
    if data_type.kind == TypeKind.COMPOSITE:
        return [numeric for field in data_type.attributes for numeric in list_numerics(field.type)]
    return [data_type] if data_type.kind == TypeKind.NUMERIC else []


def with_display_scales(data_type: DataType, scales: Iterator[Scale]) -> DataType:
    """Return the type with the next of the scales on each of its numerics. Those with a precision keep their own."""
    if data_type.element is not None:
        return replace(data_type, element=with_display_scales(data_type.element, scales))
    if data_type.kind == TypeKind.COMPOSITE and data_type.named is not None:
        fields = tuple(
            replace(attribute, type=with_display_scales(attribute.type, scales)) for attribute in data_type.attributes
        )
        return replace(data_type, named=replace(data_type.named, attributes=fields))
    if data_type.kind != TypeKind.NUMERIC:
        return data_type
    scale = next(scales, (0, 0))
    return replace(data_type, display_scale=scale) if any(scale) and data_type.precision is None else data_type


def pad_number(text: str, scale: Scale | None) -> str:
    """Append zeros to the canonical text of a numeric until it has the digits of a display scale."""
    if scale is None:
        return text
    whole, _, fraction = text.partition(".")
    fraction = fraction.ljust(scale[text == "0"], "0")
    return f"{whole}.{fraction}" if fraction else whole


def pad_numbers(texts: Any, scale: Scale) -> Any:
    """Apply :func:`pad_number` to an Arrow array of ``string`` or ``large_string``."""
    padded, digits = texts, scale[0]
    if digits:
        points = pc.find_substring(texts, ".")
        # The point and the digits after it take the place of as many characters of an ending such as ".00".
        present = pc.if_else(pc.less(points, 0), 0, pc.subtract(pc.binary_length(texts), points))
        endings = pa.array([("." + "0" * digits)[count:] for count in range(digits + 2)], texts.type)
        missing = endings.take(pc.min_element_wise(present, digits + 1))
        padded = pc.binary_join_element_wise(texts, missing, endings[-1])
    return padded if scale[1] == digits else pc.if_else(pc.equal(texts, "0"), pad_number("0", scale), padded)
