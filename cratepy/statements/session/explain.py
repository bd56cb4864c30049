"""Executes EXPLAIN, and measures the statement of EXPLAIN ANALYZE.

That statement is compiled and executed like one that a client sends, so it takes the same access paths. The only
difference is that its context has ``is_profiled`` set, which makes the nodes keep their figures. A write really writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from cratepy.execution.results import Result
from cratepy.model.catalog.stored_compatibility import find_mark_end
from cratepy.model.plan.plans import CompiledStatement, ExplainedWrite, ExplainPlan, QueryPlan
from cratepy.model.settings.access_paths import PathWork
from cratepy.types.data_types import JSON

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session


async def run_explain(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> Result:
    """Return the text of a plan. With ANALYZE, run it and add its row count, time, phases and access paths."""
    plan, columns = compiled.plan, compiled.columns
    assert isinstance(plan, ExplainPlan)
    assert columns is not None
    if plan.analyze is None:
        return Result(columns=columns, rows=list(plan.lines))
    inner = await _compile_inner(session, compiled, plan)
    context = replace(session.make_context(compiled, parameters), is_profiled=True, path_notes=inner.path_notes.copy())
    execution, clock = session.services.execution, session.services.clock
    started = clock.monotonic()
    if isinstance(inner.plan, QueryPlan):
        result = await execution.execute(inner, context, timeout_s=session.settings.statement_timeout_s)
    else:
        result = await session.execute_explained(inner, context)
    try:
        while result.columns is not None and result.rows is None and await result.receive() is not None:
            pass
    finally:
        await result.aclose()
    took_ms, rowcount = (clock.monotonic() - started) * 1000, max(result.rowcount, 0)
    profile = await execution.collect_profile(context.job_id, inner.plan)
    paths = [_describe_path(*key, work or PathWork()) for key, work in context.path_notes.copy().items()]
    if plan.has_hidden_rows:
        profile = ["The figures of phases and access paths are left out, because they count rows that a view hides"]
        paths = []
    if columns[0].type == JSON:
        (document,) = msgspec.json.decode(plan.lines[0][0])
        document["Plan"]["Actual Rows"] = rowcount
        document |= {"Execution Time": round(took_ms, 3), "Profile": profile, "Access Paths": paths}
        rows = [(msgspec.json.encode([document]).decode(),)]
    else:
        figures = [f"Execution: rows={rowcount}, total={took_ms:.3f} ms", *profile, *map(_format_path, paths)]
        rows = [(plan.lines[0][0],), ("\n".join(figures),)]
    return Result(columns=columns, rows=[*rows], warnings=result.warnings, notices=result.notices)


def unwrap_write(compiled: CompiledStatement, write: ExplainedWrite) -> CompiledStatement:
    """Return the write of a compiled EXPLAIN ANALYZE as a statement of its own. It keeps the whole text."""
    return replace(compiled, plan=write.plan, columns=write.columns, tag=write.tag, is_described=False)


async def _compile_inner(session: Session, compiled: CompiledStatement, plan: ExplainPlan) -> CompiledStatement:
    """Return the statement of EXPLAIN ANALYZE. A query comes from the plan cache or a template if it could use them."""
    assert plan.analyze is not None
    if isinstance(plan.analyze, ExplainedWrite):
        return unwrap_write(compiled, plan.analyze)
    # Otherwise the query's text might mean something else on its own.
    is_separable = session.settings.dump_mode == "off" and not find_mark_end(compiled.text)
    if compiled.is_cacheable and not compiled.parameter_types and is_separable:
        return await session.compile(plan.text)
    return replace(compiled, plan=plan.analyze, columns=plan.analyze.columns, is_described=False)


def _describe_path(name: str, reason: str, work: PathWork) -> dict[str, Any]:
    """Return the note of an access path as an object of EXPLAIN (FORMAT JSON), without the figures that it lacks."""
    time_ms = None if work.seconds is None else round(work.seconds * 1000, 3)
    optional = {"Reason": reason or None, "Rows": work.rows, "Blocks": work.blocks, "Time": time_ms}
    return {"Name": name, "Taken": not reason} | {key: value for key, value in optional.items() if value is not None}


def _format_path(path: dict[str, Any]) -> str:
    """Return the line for a described access path."""
    outcome = "taken" if path["Taken"] else f"declined because {path['Reason']}"
    figures = [f"{key.lower()}={path[key]}" for key in ("Rows", "Blocks") if key in path]
    if "Time" in path:
        figures.append(f"time={path['Time']:.3f} ms")
    return f"Path {path['Name']}: {outcome}" + (f" ({', '.join(figures)})" if figures else "")
