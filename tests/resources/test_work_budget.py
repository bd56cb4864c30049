"""Every kind of work is charged to the one budget, whoever has opened it."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

import pytest

from cratepy.resources.work_budget import (
    NeedsWorkerThread,
    WorkBudget,
    expect_work,
    leave_event_loop,
    run_if_warm,
    spend_bytes,
    spend_steps,
    spend_work,
)
from cratepy.types.memory_checks import reserve
from tests.named_limits import limits

THIRD = limits.INLINE_WORK_NS // 3
#: Each takes a third of the budget.
ANNOUNCEMENTS = [
    partial(spend_work, THIRD),
    partial(spend_bytes, THIRD),
    partial(spend_steps, THIRD // limits.COMPILE_STEP_NS),
    partial(reserve, "a value", THIRD),
]


@pytest.mark.parametrize("last", ANNOUNCEMENTS)
def test_work_of_different_kinds_adds_up(last: Callable[[], None]) -> None:
    budget = WorkBudget()
    for announce in ANNOUNCEMENTS:
        if announce is not last:
            budget.run(announce)
    with pytest.raises(NeedsWorkerThread):
        budget.run(last)
    last()  # The budget has ended with the attempt.


def test_a_thread_counts_only_the_work_that_no_cache_saves() -> None:
    budget = WorkBudget(math.inf)
    for announce in ANNOUNCEMENTS:
        budget.run(announce)
    assert budget.repeated_ns == 2 * THIRD
    budget.run(leave_event_loop)
    assert budget.repeated_ns > limits.INLINE_WORK_NS


def test_an_inner_budget_cannot_extend_the_outer_one() -> None:
    outer = WorkBudget()
    for _ in range(3):
        outer.run(lambda: WorkBudget().run(spend_work, THIRD))
    assert outer.repeated_ns == 3 * THIRD
    assert outer.run(run_if_warm, lambda: (spend_bytes(100), "found")) is None


def test_expected_work_has_to_fit_but_is_not_spent() -> None:
    budget = WorkBudget()
    budget.run(expect_work, 3 * THIRD)
    budget.run(spend_work, 2 * THIRD)
    with pytest.raises(NeedsWorkerThread):
        budget.run(expect_work, 2 * THIRD)
