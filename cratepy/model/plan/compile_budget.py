"""Counts the work of compiling a statement, so that the compiler can be bounded and cancelled.

The compiler is synchronous. Its walks over expressions and operators call :func:`spend`, which raises when the budget
of the running compilation is used up or was cancelled. Steps are counted rather than timed, so that a statement is
treated in the same way on every machine. See docs/decisions/0035-compile-cost.md.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, TypeVar

from cratepy import limits
from cratepy.errors import Condition, StatementTooComplex

_T = TypeVar("_T")


class NeedsWorkerThread(Condition):
    """The compilation would hold the event loop for too long. The caller starts it again on a worker thread."""


class CompilationCancelled(Condition):
    """Ends a compilation on a worker thread after its caller has stopped waiting for it."""


class CompileBudget:
    """The steps that one compilation may take. ``is_inline`` means that it runs on the event loop."""

    __slots__ = ("is_cancelled", "is_inline", "steps", "steps_max")

    def __init__(self, *, is_inline: bool) -> None:
        self.is_inline = is_inline
        self.is_cancelled = False
        self.steps = 0
        self.steps_max = limits.COMPILE_INLINE_STEPS_MAX if is_inline else limits.COMPILE_BASE_STEPS

    def run(self, work: Callable[[], _T]) -> _T:
        """Call ``work`` with this budget. Raises StatementTooComplex if it exhausts Python's stack."""
        token = _BUDGET.set(self)
        try:
            return work()
        except RecursionError:
            raise StatementTooComplex("Statement is nested too deeply") from None
        finally:
            _BUDGET.reset(token)

    def cancel(self) -> None:
        """Make the compilation fail at its next step. Any thread may call this."""
        self.is_cancelled = True


_BUDGET: Final[ContextVar[CompileBudget | None]] = ContextVar("compile_budget", default=None)


def spend(steps: int) -> None:
    """Charge ``steps`` to the budget of the running compilation, if there is one.

    If the budget is exhausted or cancelled, this raises NeedsWorkerThread on the event loop, and StatementTooComplex or
    CompilationCancelled on a worker thread.
    """
    budget = _BUDGET.get()
    if budget is None:
        return
    budget.steps += steps
    if budget.steps <= budget.steps_max and not budget.is_cancelled:
        return
    if budget.is_inline:
        raise NeedsWorkerThread
    if budget.is_cancelled:
        raise CompilationCancelled
    raise StatementTooComplex(f"Statement is too complex: compiling it takes more than {budget.steps_max} steps")


def count_text(chars: int) -> None:
    """Charge the compile budget for parsing a statement or view.

    On a worker thread, a longer text also raises the budget.
    """
    budget = _BUDGET.get()
    if budget is not None and not budget.is_inline:
        budget.steps_max = min(budget.steps_max + chars * limits.COMPILE_STEPS_PER_CHAR, limits.COMPILE_STEPS_MAX)
    spend(chars)


def leave_event_loop() -> None:
    """Raise NeedsWorkerThread if the compilation runs on the event loop. Call this before work of unknown duration."""
    budget = _BUDGET.get()
    if budget is not None and budget.is_inline:
        raise NeedsWorkerThread
