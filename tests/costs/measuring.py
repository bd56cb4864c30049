"""Compiles a query, has the engine plan each of its fragments, and counts the work."""

from __future__ import annotations

import cProfile
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import msgspec

from cratepy import limits
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.engine.constants import fold
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.rendering import relations as rendering
from cratepy.execution.engine.sessions import ExecutionMode
from cratepy.model.plan.plans import QueryPlan, StatementContext
from cratepy.model.plan.relations import ExchangeInput, KeyRead, Relation, RowCount, Scan, output_columns
from cratepy.model.plan.walk import operators
from cratepy.model.settings.access_paths import CLOSED_PATHS
from cratepy.resources.work_budget import budget_for_compiling
from cratepy.sql.compiler import compile_text
from cratepy.sql.plan.verification import VERIFY_PLANS
from cratepy.sql.session_view import SessionView
from tests.sql.plan.building import state

CONTEXT = StatementContext(
    job_id="job", handler_id="n1", user="crate", text="", now_ms=0, subquery_values=(None,) * 10_000
)


@mock.patch.dict(os.environ, {VERIFY_PLANS: "0"})  # Users do not pay for that walk.
def compile_query(text: str, *, nodes: int = 1, closed_paths: str = "") -> QueryPlan:
    """Compile the query within the budget that a worker thread has."""
    (compiled,) = budget_for_compiling().run(
        lambda: compile_text(
            text,
            parameter_types=(),
            session=SessionView(settings={CLOSED_PATHS: closed_paths}),
            state=state(nodes),
            handler_id="n1",
            fold=fold,
            new_id=lambda: "new",
        )
    )
    assert isinstance(compiled.plan, QueryPlan)
    return compiled.plan


def measure(
    text: str, engine: Engine, *, nodes: int = 1, counts_calls: bool = True, closed_paths: str = ""
) -> dict[str, int]:
    """Return the Python calls of each stage and the size of what each stage produces."""
    costs: dict[str, int] = {}

    def run(stage: str, work: Callable[[], Any]) -> Any:
        if not counts_calls:
            return work()
        results: list[Any] = []
        costs[f"{stage} calls"] = count_calls(lambda: results.append(work()))
        return results[0]

    def prepare(relation: Relation) -> Any:
        # Stages would hide how the whole query grows.
        with mock.patch.multiple(rendering, is_worth_a_stage=lambda _sql: False, SEPARATE_WINDOWS_MIN=2**31):
            return engine._prepare_fragment(
                relation, list(_inputs(relation)), CONTEXT, FragmentStatus(), ExecutionMode.SPILLING
            )

    plan = run("compiler", lambda: compile_query(text, nodes=nodes, closed_paths=closed_paths))
    fragments = run("renderer", lambda: list(map(prepare, _relations(plan))))
    shown = _run_on_large_stack(
        lambda: [fragment.plan_data_frame().execution_plan().display_indent() for fragment in fragments]
    )
    costs["plan bytes"] = len(msgspec.msgpack.encode(plan))
    costs["SQL characters"] = sum(len(fragment.sql) for fragment in fragments)
    costs["engine plan characters"] = sum(len(word) for one in shown for word in one.split())
    return costs


def count_calls(work: Callable[[], object], *, of: Callable[..., Any] | None = None) -> int:
    """Return how often ``work`` calls or resumes any Python function, or the given one."""
    with cProfile.Profile(subcalls=False, builtins=False) as profile:
        work()
    return sum(entry.callcount for entry in profile.getstats() if of is None or entry.code is of.__code__)


def _run_on_large_stack(work: Callable[[], list[str]]) -> list[str]:
    """Run the work on a thread with the stack that a node's threads have."""
    previous = threading.stack_size(limits.THREAD_STACK_BYTES)
    try:
        with ThreadPoolExecutor(1) as executor:
            return executor.submit(work).result()
    finally:
        threading.stack_size(previous)


def _relations(plan: QueryPlan) -> Iterator[Relation]:
    for subplan in plan.subplans:
        yield from _relations(subplan.plan)
    yield from (phase.relation for phase in plan.phases)


def _inputs(relation: Relation) -> Iterator[FragmentInput]:
    for leaf in operators(relation):
        if isinstance(leaf, Scan | KeyRead | RowCount | ExchangeInput):
            columns = output_columns(leaf)
            yield FragmentInput(columns, [[batch_of_rows([(None,) * len(columns)] * 2, columns)]])
