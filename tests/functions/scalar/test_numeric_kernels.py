"""Arrow kernels agree with their row functions."""

from __future__ import annotations

import random

import pyarrow as pa
import pytest

from cratepy.functions.evaluate import row_function
from cratepy.functions.registry import declaration_of
from cratepy.types.data_types import TEXT, TIMESTAMP

_YEAR_MS = 366 * 86_400_000


@pytest.mark.parametrize("unit", ["second", "minute", "hour", "day", "week", "month", "quarter", "year"])
@pytest.mark.parametrize("span_ms", [3 * 86_400_000, 3 * _YEAR_MS, 400 * _YEAR_MS], ids=["days", "years", "centuries"])
def test_the_date_trunc_kernel_matches_the_row_function(unit: str, span_ms: int) -> None:
    chance = random.Random(unit)
    rows = [chance.randrange(-span_ms, span_ms) for _ in range(2_000)]
    values = [-1, 0, 1, None, -86_400_000, *rows]
    truncate = row_function("date_trunc", (TEXT, TIMESTAMP), TIMESTAMP)
    kernel = declaration_of("date_trunc").arrow((TEXT, TIMESTAMP), TIMESTAMP)
    found = kernel(pa.array([unit] * len(values)), pa.array(values, pa.timestamp("ms")))
    assert found is not None
    wanted = [None if value is None else truncate(unit, value) for value in values]
    assert found.cast(pa.int64()).to_pylist() == wanted
