"""Checks the verdicts of the hunt for cliffs on queries whose costs are given by formulas."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from harness.cost_growth import CLIFF, LARGE_RESULT, LINEAR, SLOW, judge
from harness.processor_time import Outcome


@pytest.mark.parametrize(
    ("row_s", "pair_s", "count", "verdict"),
    [
        (1e-7, 0, int, LINEAR),
        (5e-5, 0, int, LINEAR),
        (1e-6, 1e-9, int, CLIFF),
        (1e-6, 2e-8, int, CLIFF),
        (1e-6, 1e-6, int, SLOW),
        (1e-6, 1e-9, lambda rows: rows * rows, LARGE_RESULT),
        (1e-6, 1e-9, lambda rows: rows * rows // 200, LARGE_RESULT),
    ],
)
def test_verdicts(row_s: float, pair_s: float, count: Callable[[int], int], verdict: str) -> None:
    def measure(rows: int, limit_s: float) -> Outcome:
        seconds = 0.03 + row_s * rows + pair_s * rows * rows
        return Outcome(seconds, [(count(rows),)]) if seconds <= limit_s else Outcome(limit_s + 0.01)

    assert judge(measure) == verdict
