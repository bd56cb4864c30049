"""Converts between microseconds and texts such as ``13:05:00.25``, for whole arrays. A ``time`` is such a text.

To read them, the texts are padded with zeros to one length, and each digit is multiplied by what it counts. To write
them, Arrow formats the time within the hour as a timestamp, whose date and hour are then replaced by the hours.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy
from cratepy.types.temporal import MICROS

#: The microseconds that each character of ``13:05:00.250000`` counts.
_WEIGHTS: Final = np.array(
    [*(seconds * MICROS.per_second for seconds in (36_000, 3_600, 0, 600, 60, 0, 10, 1, 0)), *10 ** np.arange(6)[::-1]]
)
#: Matches the times of day that :func:`read_clocks` can read, apart from 24:00:00.
CLOCK_PATTERN: Final = r"(?:[01]\d|2[0-3]):[0-5]\d(?::[0-5]\d(?:\.\d{1,6})?)?"


def read_clocks(texts: pa.Array) -> Any:
    """Return the microseconds of times of day as a NumPy array. NULL gives 0."""
    padded = pc.ascii_rpad(texts.cast(pa.large_string()).fill_null(""), len(_WEIGHTS), "0")
    characters = np.frombuffer(padded.buffers()[2] or b"", np.uint8, len(texts) * len(_WEIGHTS))
    return (characters.reshape(-1, len(_WEIGHTS)) - ord("0")) @ _WEIGHTS


def format_clocks(micros: Any, is_valid: Any = None) -> pa.Array:
    """Write microseconds that are not negative, without trailing zeros in the fraction. The hours may exceed 24."""
    hours = micros // MICROS.per_hour
    moments = from_numpy(micros - hours * MICROS.per_hour, MICROS.arrow, is_valid).cast(pa.string())
    rest = pc.binary_replace_slice(moments, 0, len("1970-01-01 00"), "")
    rest = pc.ascii_rtrim(pc.ascii_rtrim(rest, "0"), ".")
    hour_texts = pc.ascii_lpad(pa.array(hours).cast(pa.string()), 2, "0")
    return pc.binary_join_element_wise(hour_texts, rest, "")
