"""Writes arrays of any type as strings, for the kernels that put values into JSON, a template or a joined text.

Each writer returns an array of the type ``string``, with NULL also for the values that it leaves to the row function.

A *kernel* computes a function for whole columns, and the *row function* for one row in Python. A value has two texts:
that of a cast to text (``cast_to_text``), and the one that PostgreSQL would send to a client (``output_text``).
"""

from __future__ import annotations

from functools import partial

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import to_numbers
from cratepy.functions.scalar.time.interval_texts import format_intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.array_casts import Kernel
from cratepy.types.data_types import CHARACTER_KINDS, FLOAT_KINDS, JSON_TEXT_KINDS, TEXT, DataType, TypeKind
from cratepy.types.display_scales import pad_numbers
from cratepy.types.float_format import float_texts
from cratepy.types.registry import definition_of
from cratepy.types.string_arrays import null_rows
from cratepy.types.time_formatting import timestamp_texts
from cratepy.types.time_zones import TimeZone


def find_text_writer(source: DataType) -> Kernel | None:
    """Return the array form of ``cast_to_text`` for a type, or None if there is none."""
    if source.kind in (*CHARACTER_KINDS, *JSON_TEXT_KINDS, TypeKind.UUID, TypeKind.IP, TypeKind.UNDEFINED):
        return lambda array: array.cast(pa.string())
    if source.kind == TypeKind.BOOLEAN:
        return lambda array: pc.if_else(array, "t", "f")
    if source.kind in FLOAT_KINDS:
        return float_texts
    if source.kind == TypeKind.INTERVAL:
        return format_intervals
    cast = definition_of(TEXT).find_array_cast(source, TEXT)
    return None if cast is None else lambda array: (cast(array) if len(array) else pa.nulls(0)).cast(pa.string())


def find_output_writer(source: DataType, zone: TimeZone | None) -> Kernel | None:
    """Return the array form of ``output_text`` for a type, or None if there is none."""
    if source.is_timestamp:
        return partial(_write_timestamps, source, zone)
    if source.kind in FLOAT_KINDS:
        return partial(float_texts, is_postgres=True)
    if source.kind == TypeKind.INTERVAL:
        return partial(format_intervals, is_postgres=True)
    if source.kind == TypeKind.TIMETZ or (write := find_text_writer(source)) is None:
        return None
    # A numeric with a display scale is padded with zeros to that many places, as in 1.50.
    if (scale := source.display_scale) is None:
        return write
    return lambda array: pad_numbers(write(array), scale)


def _write_timestamps(source: DataType, zone: TimeZone | None, array: pa.Array) -> pa.Array:
    ticks, unit = to_numbers(array), source.unit
    # A time that a zone's offset could move out of the years 1 to 9999 is left to the row function.
    is_distant = (ticks < unit.year_1 + unit.per_day) | (ticks >= unit.year_10000 - unit.per_day)
    return timestamp_texts(null_rows(array, np.flatnonzero(is_distant)), source, zone, is_trimmed=True)
