"""Converts whole columns to and from the formats of the client protocols. The registry names these functions.

:mod:`cratepy.types.wire_formats` does the same for single values.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy.errors import DatetimeOverflow
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, to_numpy
from cratepy.types.float_format import float_texts, has_no_exponent, scientific_texts
from cratepy.types.temporal import MICROS, POSTGRES_EPOCH_DAYS, TimeUnit
from cratepy.types.time_formatting import epoch_millis_text
from cratepy.types.wire_formats import encode_timestamp

#: The value of each lower-case hexadecimal digit, by its byte.
_HEX_DIGITS: Final = bytes.maketrans(b"0123456789abcdef", bytes(range(16)))


def _view_with_zeros(array: pa.Array) -> Any:
    """Return the values of a fixed-width array, with times as integers and zero for NULL."""
    numbers, is_valid = to_numpy(array)
    return numbers if is_valid is None else np.where(is_valid, numbers, 0)


def encode_dates(dates: pa.Array) -> Any:
    """Convert dates to days since 2000-01-01."""
    return _view_with_zeros(dates) - POSTGRES_EPOCH_DAYS


def encode_timestamps(timestamps: pa.Array, unit: TimeUnit) -> Any:
    """Convert timestamps to microseconds since 2000-01-01. Raises ConversionError if one is out of range."""
    ticks = _view_with_zeros(timestamps)
    for bound in (ticks.min(initial=0), ticks.max(initial=0)):
        encode_timestamp(int(bound), unit)  # Raises if it is out of range.
    return (ticks - unit.postgres_epoch) * unit.micros


def decode_timestamps(micros: Any, unit: TimeUnit) -> Any:
    """Convert microseconds since 2000-01-01 to ticks. Return None if a timestamp is infinite or nearly so."""
    if len(micros) and not (int(micros.min()) > -(2**63) and int(micros.max()) < 2**63 - MICROS.postgres_epoch):
        return None
    return micros // unit.micros + unit.postgres_epoch


def decode_byteas(texts: pa.Array) -> pa.Array:
    """Decode the canonical strings of ``bytea`` values to bytes."""
    validity, offset_bytes, data = pc.utf8_slice_codeunits(texts, 2).buffers()
    offsets: Any = np.frombuffer(offset_bytes, np.int32, len(texts) + 1)
    digits: Any = np.frombuffer(data.to_pybytes()[: offsets[-1]].translate(_HEX_DIGITS), np.uint8)
    buffers = [validity, pa.py_buffer(offsets // 2), pa.py_buffer(digits[::2] << 4 | digits[1::2])]
    return pa.Array.from_buffers(pa.binary(), len(texts), buffers)


def parse_times(texts: pa.Array) -> pa.Array:
    """Parse times of day such as ``13:05:00.25``. Raises DatetimeOverflow for ``24:00:00``, which Arrow lacks."""
    if pc.any(pc.starts_with(texts, "24")).as_py():
        raise DatetimeOverflow("Arrow has no time 24:00:00. Cast the column to text")
    moments = pc.binary_join_element_wise("1970-01-01", texts, " ").cast(pa.timestamp("us"))
    return moments.cast(pa.time64("us"))


def floats_to_json(floats: pa.Array) -> list[Any]:
    """Prepare doubles or reals for orjson, so that it writes them in Java's style, and as strings unless finite."""
    numbers = _view_with_zeros(floats)
    is_single = numbers.dtype == np.float32
    values: list[Any] = _to_fragments(float_texts(floats)) if is_single else floats.to_pylist()
    if (is_plain := has_no_exponent(numbers)).all():
        return values
    rows = np.flatnonzero(~np.isfinite(numbers) if is_single else ~is_plain)
    texts = scientific_texts(numbers[rows]).to_pylist() if len(rows) else []
    for row, text in zip(rows.tolist(), texts, strict=True):
        values[row] = text if text[-1] in "Ny" else orjson.Fragment(text)
    return values


def micros_to_json(timestamps: pa.Array) -> list[Any]:
    """Prepare timestamps in microseconds for orjson, as epoch milliseconds with a fraction if there is one."""
    micros, is_valid = to_numpy(timestamps)
    millis = micros // MICROS.per_millisecond
    values: list[Any] = from_numpy(millis, pa.int64(), is_valid).to_pylist()
    has_fraction = millis * MICROS.per_millisecond != micros
    rows = np.flatnonzero(has_fraction if is_valid is None else has_fraction & is_valid)
    for row, value in zip(rows.tolist(), micros[rows].tolist(), strict=True):
        values[row] = orjson.Fragment(epoch_millis_text(value))
    return values


def documents_to_json(texts: pa.Array) -> list[Any]:
    """Prepare objects for orjson, which copies their JSON text."""
    return _to_fragments(texts)


def _to_fragments(texts: pa.Array) -> list[Any]:
    return [None if text is None else orjson.Fragment(text) for text in texts.to_pylist()]
