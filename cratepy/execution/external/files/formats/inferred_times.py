"""Refuses the rows of an Arrow batch whose timestamps an inferred type would change.

A type in milliseconds would cut off microseconds, and a type without a time zone would drop an offset from UTC. Arrow's
casts do both silently, so whole arrays are examined before them. No type holds nanoseconds, and they are ignored here.

A type is *inferred* if it was chosen from earlier values, and not declared. If it has milliseconds, a time that ends in
``.123456`` fails its row, and one that ends in ``.123000`` passes.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.functions.exact_values import changed_value_error
from cratepy.model.catalog.inferred_types import is_inferred_at
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.temporal import MICROS, MILLIS, unit_of_arrow
from cratepy.types.time_formatting import iso_timestamp_text
from cratepy.types.time_zones import offset_text


def refuse_changed_times(array: pa.Array, column: ColumnDefinition | None, errors: dict[int, CrateError]) -> None:
    """Add an error for each row with a timestamp, at any depth, that an inferred type of the column would change."""
    if column is None or not (column.is_inferred or column.inferred_keys) or not _has_timestamps(array.type):
        return
    for keys, data_type, times, rows in _find_times(array, np.arange(len(array)), column.type, ()):
        if not is_inferred_at(column, keys):
            continue
        unit = unit_of_arrow(times.type)
        times = times.cast(pa.timestamp(unit.arrow.unit, times.type.tz), safe=False)
        ticks = _to_ticks(times)
        is_cut = ticks % max(1, unit.per_second // 10**data_type.second_digits) != 0
        offsets_s: np.ndarray = np.zeros(len(ticks), np.int64)
        if data_type.kind == TypeKind.TIMESTAMP and times.type.tz not in (None, "UTC"):
            offsets_s = (_to_local_ticks(times) - ticks) // unit.per_second
        digits = "milliseconds" if data_type.unit is MILLIS else "that type"
        for index in np.flatnonzero(is_cut | (offsets_s != 0)).tolist():
            offset_s = int(offsets_s[index])
            text = iso_timestamp_text(MICROS.convert(int(ticks[index]) + offset_s * unit.per_second, unit), MICROS)
            reason = "the value has an offset from UTC" if offset_s else f"the value is more precise than {digits}"
            shown = text + offset_text(offset_s) if offset_s else text
            errors.setdefault(int(rows[index]), changed_value_error(column.name, keys, shown, data_type, reason))


def _has_timestamps(arrow_type: pa.DataType) -> bool:
    """Return True if the Arrow type is a timestamp or contains one."""
    if pa.types.is_dictionary(arrow_type):
        return _has_timestamps(arrow_type.value_type)
    parts = (arrow_type.field(index).type for index in range(arrow_type.num_fields))
    return pa.types.is_timestamp(arrow_type) or any(map(_has_timestamps, parts))


def _find_times(
    array: pa.Array, rows: np.ndarray, data_type: DataType, keys: Keys
) -> Iterator[tuple[Keys, DataType, pa.Array, np.ndarray]]:
    """Yield the path, the SQL type, the values and their rows for each Arrow timestamp that is stored as a timestamp.

    ``rows`` has the row of each value of ``array``, and ``data_type`` is the SQL type at the path ``keys``.
    """
    arrow_type, inner = array.type, innermost(data_type)
    if pa.types.is_timestamp(arrow_type):
        if inner.is_timestamp:
            yield keys, inner, array, rows
    elif pa.types.is_dictionary(arrow_type):
        yield from _find_times(array.dictionary_decode(), rows, data_type, keys)
    elif pa.types.is_struct(arrow_type):
        for field, part in zip(arrow_type, array.flatten(), strict=True):
            if (part_type := inner.field(field.name)) is not None:
                yield from _find_times(part, rows, part_type, (*keys, field.name))
    elif pa.types.is_map(arrow_type):
        entries, owners = _flatten(array.cast(pa.list_(arrow_type.field(0))), rows)
        names, items = entries.flatten()
        for known in inner.fields if pa.types.is_string(names.type) or pa.types.is_large_string(names.type) else ():
            chosen = pc.indices_nonzero(pc.equal(names, known.name)).to_numpy()
            yield from _find_times(items.take(chosen), owners[chosen], known.type, (*keys, known.name))
    elif pa.types.is_list(arrow_type) or pa.types.is_large_list(arrow_type) or pa.types.is_fixed_size_list(arrow_type):
        yield from _find_times(*_flatten(array, rows), data_type, keys)


def _flatten(lists: pa.Array, rows: np.ndarray) -> tuple[pa.Array, np.ndarray]:
    """Return the elements of the lists, and the row of each."""
    return lists.flatten(), np.repeat(rows, pc.list_value_length(lists).fill_null(0).to_numpy())


def _to_ticks(times: pa.Array) -> np.ndarray:
    """Return the numbers of a timestamp array, with 0 for NULL."""
    ticks: np.ndarray = times.cast(pa.int64()).fill_null(0).to_numpy()
    return ticks


def _to_local_ticks(times: pa.Array) -> np.ndarray:
    """Return what the clocks of the array's time zone show. A zone that is not known counts as UTC."""
    try:
        return _to_ticks(pc.local_timestamp(times))
    except pa.ArrowInvalid:
        return _to_ticks(times)
