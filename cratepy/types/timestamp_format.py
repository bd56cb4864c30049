"""Formats timestamps and dates for a cast to text, in PostgreSQL's format without an offset, since all are UTC.

The text parses back to the same value: years before 1 and after 9999 have a sign, as in ISO 8601. Timestamps that are
sent to clients without a cast use another format, in :mod:`cratepy.types.client_format`.
"""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.intervals import DAY_MS, civil_from_days, days_from_civil

_FIRST_MS: Final = days_from_civil(1, 1, 1) * DAY_MS
_LAST_MS: Final = days_from_civil(10_000, 1, 1) * DAY_MS - 1
#: Trailing zeros of a fraction, together with the point if nothing else follows it.
_ZEROS: Final = r"\.0+$|(\.\d*[1-9])0+$"


def date_text(midnight_ms: int) -> str:
    """Format a date, given in epoch milliseconds, as ``2026-11-20``."""
    year, month, day = civil_from_days(midnight_ms // DAY_MS)
    shown = f"{year:04d}" if 1 <= year <= 9999 else f"{year:+05d}"
    return f"{shown}-{month:02d}-{day:02d}"


def timestamp_text(timestamp_ms: int) -> str:
    """Format a timestamp as ``2026-11-20 13:00:00``, followed by a fraction such as ``.25`` if it has one."""
    seconds, fraction = divmod(timestamp_ms % DAY_MS, 1000)
    clock = f"{seconds // 3600:02d}:{seconds // 60 % 60:02d}:{seconds % 60:02d}"
    part = f".{fraction:03d}".rstrip("0") if fraction else ""
    return f"{date_text(timestamp_ms)} {clock}{part}"


def timestamp_texts(array: Any) -> Any:
    """Format an Arrow array of timestamps or dates as strings. Return None if a year would need a sign."""
    ends = pc.min_max(array.cast(pa.timestamp("ms")).cast(pa.int64())).as_py()
    if ends["min"] is not None and not _FIRST_MS <= ends["min"] <= ends["max"] <= _LAST_MS:
        return None
    texts = array.cast(pa.string())
    return texts if pa.types.is_date(array.type) else pc.replace_substring_regex(texts, _ZEROS, r"\1")
