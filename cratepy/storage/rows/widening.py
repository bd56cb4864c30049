"""Finds the widest of the types that a column has had, and converts the values of older rows to it."""

from __future__ import annotations

from typing import Any

import pyarrow as pa


def choose_wider_field(first: pa.Field, second: pa.Field) -> pa.Field:
    """Return the one of two versions of a stored column whose type holds the values of both.

    A column keeps its source only while its type is widened (``model.catalog.inferred_types``), so one version is
    always at least as wide as the other. If they are equally wide, the first is returned.
    """
    return second if first.type != second.type and _is_wider(second.type, first.type) else first


def _is_wider(wider: pa.DataType, narrower: pa.DataType) -> bool:
    """Return True if a column of the stored type ``narrower`` can have been widened to ``wider``."""
    while pa.types.is_list(wider) and pa.types.is_list(narrower):
        wider, narrower = wider.value_type, narrower.value_type
    if pa.types.is_decimal(wider) and pa.types.is_decimal(narrower):
        return bool(wider.precision > narrower.precision)
    # A column that has had only NULLs or empty arrays has the type null.
    return bool(pa.types.is_null(narrower) or (pa.types.is_floating(wider) and pa.types.is_integer(narrower)))


def pad_to_scale(value: Any, scale: int) -> Any:
    """Pad the text of a numeric, or of each one in a list, with zeros to ``scale`` digits after the point."""
    if value is None:
        return value
    if type(value) is list:
        return [pad_to_scale(item, scale) for item in value]
    whole, _, fraction = value.partition(".")
    return f"{whole}.{fraction.ljust(scale, '0')}"


def as_double(value: Any) -> Any:
    """Convert integers to floats, also inside nested lists, and leave other values unchanged."""
    if type(value) is list:
        return [as_double(item) for item in value]
    return float(value) if type(value) is int else value
