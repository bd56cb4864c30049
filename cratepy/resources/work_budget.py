"""Decides when synchronous work has to leave the event loop for a worker thread.

There is one rule. Work is tried on the event loop within a :class:`WorkBudget`, and announces each piece of itself
before doing it. The announcement that exceeds the budget raises NeedsWorkerThread, and the caller repeats the whole
work on a thread. It must therefore be safe to repeat the work after any announcement.

The unit is an estimated nanosecond, which is about what unpacking or processing a byte takes. Nothing is timed, so work
is treated in the same way on every machine and in the simulator. See docs/decisions/0110-one-work-budget.md.

Outside a budget, these announcements do nothing:

- ``spend_work`` comes before work that every execution does.
- ``spend_bytes`` comes before work that fills a cache, such as unpacking a chunk.
- ``expect_work`` comes before many pieces whose sum can be estimated, so as to leave before the first.
- ``spend_steps`` counts the steps of a walk over a plan.
- ``leave_event_loop`` comes before work that is long, or whose duration is unknown.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from cratepy import limits
from cratepy.errors import Condition, StatementTooComplex

#: The step budget for compiling a statement (``cratepy.resources.work_budget``): a base, an allowance for each
#: character of the statement and its views, and a maximum. A step takes about three microseconds.
COMPILE_BASE_STEPS: Final = 300_000
COMPILE_STEPS_PER_CHAR: Final = 100
COMPILE_STEPS_MAX: Final = 10_000_000
#: What a step counts against INLINE_WORK_NS. It is less than its time, because a compilation is rarely repeated.
COMPILE_STEP_NS: Final = 1_000
#: The estimated work that a lookup by key may do on the event loop. One request can make many of them.
INLINE_LOOKUP_WORK_NS: Final = 512 * limits.KIB


#: The cost of what the event loop must never do, such as a refresh.
TOO_SLOW: Final = 2**40


class NeedsWorkerThread(Condition):
    """The work would hold the event loop for too long. The caller starts it again on a worker thread."""


class CompilationCancelled(Condition):
    """Ends a compilation on a worker thread after its caller has stopped waiting for it."""


class WorkBudget:
    """The work that one attempt may do. On a worker thread the limit is infinite, and the work is only counted.

    ``steps_max`` bounds a compilation on a thread (:func:`spend_steps`).
    """

    __slots__ = ("is_cancelled", "left_ns", "repeated_ns", "steps", "steps_max")

    def __init__(self, limit_ns: float | None = None, *, steps_max: float = math.inf) -> None:
        self.left_ns = limits.INLINE_WORK_NS if limit_ns is None else limit_ns
        #: The part of the work so far that a repetition would have to do again, although the caches are then filled.
        self.repeated_ns = 0
        self.steps, self.steps_max = 0, steps_max
        #: Any thread may set this, to end a compilation at its next step.
        self.is_cancelled = False

    def run[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the result of ``work``, or raise NeedsWorkerThread before it exceeds the budget.

        Within another budget, this one is at most what the other has left, and its work is charged to both.
        """
        outer = _BUDGET.get()
        if outer is not None:
            self.left_ns = min(self.left_ns, outer.left_ns)
        limit_ns, token = self.left_ns, _BUDGET.set(self)
        try:
            return work(*args, **kwargs)
        finally:
            _BUDGET.reset(token)
            if outer is not None:
                outer.repeated_ns += self.repeated_ns
                if limit_ns < math.inf:
                    outer.left_ns -= limit_ns - self.left_ns


_BUDGET: Final[ContextVar[WorkBudget | None]] = ContextVar("work_budget", default=None)


def run_if_warm[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T | None:
    """Return the result of a lookup, or None if it was interrupted because too much of what it reads is not cached."""
    try:
        return WorkBudget(INLINE_LOOKUP_WORK_NS).run(work, *args, **kwargs)
    except NeedsWorkerThread:
        return None


def run_to_fill_cache[**P, T](work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Return the result of work that the caller caches, so that none of it counts as work of a repetition."""
    budget = _BUDGET.get()
    repeated_ns = 0 if budget is None else budget.repeated_ns
    result = work(*args, **kwargs)
    if budget is not None:
        budget.repeated_ns = repeated_ns
    return result


def spend_work(nanoseconds: int) -> None:
    """Announce work that no cache saves, with a rough estimate of its time. Raises NeedsWorkerThread."""
    if (budget := _BUDGET.get()) is not None:
        if nanoseconds > budget.left_ns:
            raise NeedsWorkerThread
        budget.left_ns -= nanoseconds
        budget.repeated_ns += nanoseconds


def spend_bytes(size: int) -> None:
    """Announce work that fills a cache, and takes as long as unpacking so many bytes. Raises NeedsWorkerThread."""
    if (budget := _BUDGET.get()) is not None:
        if size > budget.left_ns:
            raise NeedsWorkerThread
        budget.left_ns -= size


def expect_work(nanoseconds: int) -> None:
    """Raise NeedsWorkerThread now if the pieces that will be announced later are unlikely to fit. Nothing is spent."""
    if (budget := _BUDGET.get()) is not None and nanoseconds > budget.left_ns:
        raise NeedsWorkerThread


def leave_event_loop() -> None:
    """Announce work that is long, or whose duration is unknown. Raises NeedsWorkerThread on the event loop."""
    spend_work(TOO_SLOW)


def is_on_event_loop() -> bool:
    """Return True if the current work has a limited budget, and so may be holding the event loop."""
    return (budget := _BUDGET.get()) is not None and budget.left_ns < math.inf


@contextmanager
def count_steps_apart() -> Iterator[None]:
    """Give the block a ``steps_max`` of its own, because it compiles a variant of what has been counted already."""
    budget = _BUDGET.get() or WorkBudget()
    before, budget.steps = budget.steps, 0
    try:
        yield
    finally:
        budget.steps = before


def spend_steps(steps: int) -> None:
    """Announce steps of a walk over expressions or operators, whose result is cached as a plan or a program.

    Raises NeedsWorkerThread on the event loop. On a thread, it raises StatementTooComplex beyond the budget's
    ``steps_max``, and CompilationCancelled once the budget is cancelled.
    """
    if (budget := _BUDGET.get()) is None:
        return
    if (nanoseconds := steps * COMPILE_STEP_NS) > budget.left_ns:
        raise NeedsWorkerThread
    budget.left_ns -= nanoseconds
    budget.steps += steps
    if budget.is_cancelled:
        raise CompilationCancelled
    if budget.steps > budget.steps_max:
        raise StatementTooComplex(f"Statement is too complex: compiling it takes more than {budget.steps_max} steps")


def count_text(chars: int) -> None:
    """Announce the parsing of a statement or view. A longer text also raises the budget's ``steps_max``."""
    if (budget := _BUDGET.get()) is not None:
        budget.steps_max = min(budget.steps_max + chars * COMPILE_STEPS_PER_CHAR, COMPILE_STEPS_MAX)
    spend_steps(chars)


def allow_for_values(chars: int) -> None:
    """Announce the next piece of a long VALUES list or script, whose steps are bounded apart from those before it."""
    if (budget := _BUDGET.get()) is not None:
        budget.steps = -chars * COMPILE_STEPS_PER_CHAR
    spend_steps(chars)


def budget_for_compiling() -> WorkBudget:
    """Return the budget of a compilation on a worker thread."""
    return WorkBudget(math.inf, steps_max=COMPILE_BASE_STEPS)
