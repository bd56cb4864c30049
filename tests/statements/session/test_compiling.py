"""Tests that a slow compilation leaves the event loop, and that its thread ends when the caller is cancelled."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial

import pytest
import trio

from cratepy.execution.engine.constants import fold
from cratepy.resources.work_budget import CompilationCancelled, spend_steps
from cratepy.runtime.abandonment import Abandoned
from cratepy.sql.compiler import compile_text
from cratepy.sql.session_view import SessionView
from cratepy.types.text_queries import parse_query
from tests.costs.constructs import NESTED_QUERIES
from tests.server.fakes import Fakes
from tests.sql.plan.building import state


def _is_compiled_on_a_thread(text: str) -> bool:
    compiler = Fakes().services().compiler
    compile_it: Callable[[], object] = partial(
        compile_text,
        text,
        parameter_types=(),
        session=SessionView(),
        state=state(),
        handler_id="n1",
        fold=fold,
        new_id=lambda: "new",
    )

    def work() -> int:
        compile_it()
        return threading.get_ident()

    return bool(trio.run(compiler.run, text, work) != threading.get_ident())


@pytest.mark.parametrize(
    "text",
    ["SELECT 1 + 1, lower('A')", "SELECT g, count(*) FROM ta JOIN tb USING (id) WHERE a > 3 GROUP BY g ORDER BY 2"],
)
def test_an_ordinary_statement_is_compiled_on_the_event_loop(text: str) -> None:
    assert not _is_compiled_on_a_thread(text)


@pytest.mark.parametrize("text", ["SELECT repeat('x', 1000)", NESTED_QUERIES["doubling with filters"](12)])
def test_a_short_statement_that_may_be_slow_is_compiled_on_a_thread(text: str) -> None:
    assert len(text) < 1_000
    assert _is_compiled_on_a_thread(text)


@pytest.mark.parametrize("step", [lambda: spend_steps(1), lambda: parse_query("a & compiled")], ids=["plan", "cast"])
def test_the_thread_of_a_cancelled_compilation_ends(step: Callable[[], object]) -> None:
    has_started, may_go_on, has_ended = threading.Event(), threading.Event(), threading.Event()

    def work() -> None:
        has_started.set()
        may_go_on.wait()
        try:
            step()
        except CompilationCancelled, Abandoned:
            has_ended.set()

    async def cancel_it() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Fakes().services().compiler.run_on_thread, work)
            await trio.to_thread.run_sync(has_started.wait)
            nursery.cancel_scope.cancel()

    trio.run(cancel_it)
    may_go_on.set()
    assert has_ended.wait(30)
