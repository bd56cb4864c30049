"""Shares the arrays of empty columns, because Arrow gives a NULL as much memory as a value."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import pyarrow as pa

#: The arrays of NULLs that are kept, which is enough for the types of one table.
_SHARED_NULLS_MAX: Final = 16


@lru_cache(maxsize=_SHARED_NULLS_MAX)
def shared_nulls(rows: int, kind: pa.DataType) -> pa.Array:
    """Return an array of NULLs that all empty columns of a batch share. For 900 columns they would take 7 KB a row."""
    return pa.nulls(rows, kind)
