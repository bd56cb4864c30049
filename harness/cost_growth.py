"""Judges whether the cost of a query grows faster than its input and its output, with as few runs as possible.

A run on tiny tables shows the fixed cost. The query then runs at two sizes, one four times the other, and is a *cliff*
if the larger costs over eight times as much. It is cancelled early, so that a verdict takes less than a second.

:func:`watch` measures a computation within this process instead, and also how long it would outlive a cancellation.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final, NamedTuple

from cratepy.runtime.abandonment import Abandoned, abandoned_if
from harness.processor_time import Outcome

#: The rows of each table.
SIZES: Final = (100, 1_250, 5_000, 20_000)
#: A result with more rows than this for each row of a table is taken to be quadratic itself.
RESULT_FACTOR_MAX: Final = 6
#: The cost may grow this many times as fast as the rows.
TOLERANCE: Final = 2
#: Smaller costs are rounded up to this, because they are mostly noise.
NOISE_S: Final = 0.02
CANCELLED_S: Final = 0.45
LINEAR, LARGE_RESULT, REFUSED, CLIFF, SLOW = "linear", "large result", "refused", "cliff", "too slow to compare"


def judge(measure: Callable[[int, float], Outcome]) -> str:
    """Return the verdict on a query. ``measure`` counts its rows for a size of the tables, within a limit of time."""
    tiny, small, medium, large = SIZES
    fixed = measure(tiny, CANCELLED_S)
    if fixed.rows is None:
        return REFUSED if fixed.error else SLOW
    if fixed.rows[0][0] > RESULT_FACTOR_MAX * tiny:
        return LARGE_RESULT

    def allow_after(smaller: Outcome) -> float:
        return fixed.seconds + TOLERANCE * large / medium * max(smaller.seconds - fixed.seconds, NOISE_S)

    rows, smaller = medium, measure(medium, fixed.seconds + CANCELLED_S)
    if allow_after(smaller) <= fixed.seconds + CANCELLED_S:
        larger = measure(large, allow_after(smaller))
    else:
        rows, smaller, larger = small, measure(small, fixed.seconds + CANCELLED_S / 2), smaller
    if smaller.rows and smaller.rows[0][0] / rows > TOLERANCE * max(1, fixed.rows[0][0] / tiny):
        return LARGE_RESULT
    if errors := [outcome.error for outcome in (smaller, larger) if outcome.error]:
        return CLIFF if "memory" in errors[0] else REFUSED
    return CLIFF if larger.seconds > allow_after(smaller) else LINEAR if larger.rows else SLOW


class Work(NamedTuple):
    """The cost of a computation, in the unit of the clock that measured it."""

    total: float
    #: The longest stretch in which it did not ask whether it was cancelled.
    unchecked: float


def watch(compute: Callable[[], object], clock: Callable[[], float], *, total_max: float) -> Work:
    """Run a computation, and cancel it beyond ``total_max``. The clock may give processor time, or count steps."""
    started = checked = clock()
    longest = 0.0

    def is_over() -> bool:
        nonlocal checked, longest
        now = clock()
        checked, longest = now, max(longest, now - checked)
        return now - started > total_max

    with contextlib.suppress(Abandoned), abandoned_if(is_over):
        compute()
    is_over()
    return Work(checked - started, longest)
