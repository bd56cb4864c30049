"""Converts values that were written before their column was widened to the type that it has now."""

from __future__ import annotations

from typing import Any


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
