"""Converts whole columns to and from the formats of the client protocols. The registry names these functions.

:mod:`cratepy.types.wire_formats` does the same for single values.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import DatetimeOverflow
from cratepy.types import lazy_compute as pc
from cratepy.types.temporal import MICROS, POSTGRES_EPOCH_DAYS, TimeUnit
from cratepy.types.wire_formats import encode_timestamp

#: The value of each lower-case hexadecimal digit, by its byte.
_HEX_DIGITS: Final = bytes.maketrans(b"0123456789abcdef", bytes(range(16)))


def encode_dates(dates: pa.Array) -> Any:
    """Convert dates to days since 2000-01-01."""
    return dates.cast(pa.int32()).fill_null(0).to_numpy() - POSTGRES_EPOCH_DAYS


def encode_timestamps(timestamps: pa.Array, unit: TimeUnit) -> Any:
    """Convert timestamps to microseconds since 2000-01-01. Raises ConversionError if one is out of range."""
    ticks = timestamps.cast(pa.int64()).fill_null(0).to_numpy()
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
