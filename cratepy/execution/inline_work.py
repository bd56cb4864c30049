"""Runs a computation of a statement on the event loop if it is short, and otherwise on a thread."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from cratepy.model.plan.plans import StatementContext
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.runtime.tasks import run_in_thread


async def compute_inline_or_in_thread[*Arguments, Result](
    context: StatementContext, compute: Callable[[*Arguments], Result], *arguments: *Arguments
) -> Result:
    """Call ``compute`` on the event loop, or on a thread for user-defined functions and large values.

    With large values it is called a second time, so it must be safe to repeat. If the caller is cancelled, the thread
    is abandoned, and ends at its next call of a SQL function.
    """
    if not context.calls_user_functions:
        with contextlib.suppress(NeedsWorkerThread):
            return WorkBudget().run(compute, *arguments)
    return await run_in_thread(compute, *arguments, abandon_on_cancel=True)
