"""Writes a value of any type as PostgreSQL's output functions do, in a time zone and with its display scales."""

from __future__ import annotations

from functools import partial
from typing import Any

from cratepy.types.array_format import array_text
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.display_scales import pad_number
from cratepy.types.float_format import postgres_float_text
from cratepy.types.temporal import MICROS
from cratepy.types.time_formatting import date_text, postgres_interval_text, timestamp_text, timestamptz_text
from cratepy.types.time_zones import TimeZone, offset_text
from cratepy.types.user_type_values import rewrite_components


def output_text(value: Any, data_type: DataType, zone: TimeZone | None) -> str:
    """Return the text of a value that is not NULL. A zone of None stands for UTC."""
    if data_type.element is not None:
        return array_text(value, data_type, partial(output_text, zone=zone))
    match data_type.kind:
        case TypeKind.COMPOSITE | TypeKind.RANGE:
            return rewrite_components(value, data_type, partial(output_text, zone=zone))
        case TypeKind.NUMERIC:
            return pad_number(value, data_type.display_scale)
        case TypeKind.TIMESTAMPTZ:
            return timestamptz_text(value * data_type.unit.micros, MICROS, zone)
        case TypeKind.TIMESTAMP:
            return timestamp_text(value * data_type.unit.micros, MICROS)
        case TypeKind.DATE:
            return date_text(value)
        case TypeKind.INTERVAL:
            return postgres_interval_text(value)
        case TypeKind.TIMETZ:
            return cast_to_text([value[0], 0], data_type).removesuffix("+00") + offset_text(value[1])
        case kind if kind in FLOAT_KINDS:
            return postgres_float_text(value, is_single=kind == TypeKind.REAL)
    return cast_to_text(value, data_type)


def has_own_output(data_type: DataType) -> bool:
    """Return True if :func:`output_text` may differ from the text that a value of the type has for CrateDB."""
    if data_type.element is not None:
        return has_own_output(data_type.element)
    return (
        data_type.kind in (TypeKind.TIMESTAMPTZ, TypeKind.INTERVAL, TypeKind.TIMETZ, *FLOAT_KINDS)
        or data_type.display_scale is not None
        or any(has_own_output(field.type) for field in data_type.attributes)
    )
