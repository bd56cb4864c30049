"""Warns of Infinity and NaN in the result of a statement for which PostgreSQL may have raised an error.

A check after each operation would slow down every scan, so only the values that reach the client are looked at.

For example, ``1e308 * 10`` gives Infinity here, where PostgreSQL reports an overflow.
"""

from __future__ import annotations

import math
from typing import Any, Final

import pyarrow as pa

from cratepy.types import lazy_compute as pc

_WARNING: Final = "The result has Infinity or NaN. Unlike in PostgreSQL, a float that is out of range is no error"


def list_float_warnings(rows: list[tuple[Any, ...]] | pa.RecordBatch) -> tuple[str, ...]:
    """Return the warning if a column of floats has a value that is not finite."""
    if isinstance(rows, list):
        are_finite = all(math.isfinite(value) for row in rows for value in row if type(value) is float)
    else:
        floats = (column for column in rows.columns if pa.types.is_floating(column.type))
        are_finite = not any(pc.is_finite(column).false_count for column in floats)
    return () if are_finite else (_WARNING,)
