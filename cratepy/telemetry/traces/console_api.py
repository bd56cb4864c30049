"""Answers the console's requests under ``/_traces``. All their times and durations are in microseconds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

import trio

from cratepy.execution.rows.executor import Row
from cratepy.protocols.promql.parameters import invalid_parameter
from cratepy.telemetry.traces.parameters import TraceParameters
from cratepy.telemetry.traces.queries import Measures, Summary, TraceQueries
from cratepy.telemetry.traces.span_tables import Period, SpanFilter, list_spellings, normalize_trace_id
from cratepy.telemetry.traces.spans import Object, encode_json, join_array

#: The steps of a chart of spans.
TRACES_STEPS_MAX: Final = 2_000


async def answer(queries: TraceQueries, parameters: TraceParameters, *, resource: str) -> bytes:
    """Return the reply for a resource, with the statements that it came from and their warnings."""
    reply = await _HANDLERS[resource](queries, parameters)
    reply |= {"statements": queries.statements, "warnings": list(dict.fromkeys(queries.warnings))}
    return await trio.to_thread.run_sync(encode_json, reply)


async def _search(queries: TraceQueries, parameters: TraceParameters) -> Object:
    is_by_duration = parameters.choice("order", ("newest", "slowest")) == "slowest"
    limit = parameters.limit("limit")
    wanted = await _read_filter(queries, parameters)
    matches = await queries.find_traces(wanted, limit, is_by_duration=is_by_duration)
    summaries = await queries.summarize(matches)
    return {"traces": await trio.to_thread.run_sync(lambda: list(map(_convert_summary, summaries)))}


async def _get_trace(queries: TraceQueries, parameters: TraceParameters) -> Object:
    trace_id = parameters.require("id").strip()
    rows = await queries.read_outline(list_spellings(trace_id))
    spans = await trio.to_thread.run_sync(join_array, map(_print_span, rows))
    return {"id": rows[0][0] if rows else normalize_trace_id(trace_id), "spans": spans}


async def _measure_services(queries: TraceQueries, parameters: TraceParameters) -> Object:
    wanted = await _read_filter(queries, parameters)
    step_us = _read_step(parameters, wanted.period)
    kinds: list[Row] = []
    if wanted.service:
        measures, kinds = await queries.measure_operations(wanted, step_us)
    else:
        measures = await queries.measure_services(wanted, step_us)
    return {"rows": await trio.to_thread.run_sync(_convert_measures, measures, kinds)}


async def _measure_steps(queries: TraceQueries, parameters: TraceParameters) -> Object:
    wanted = await _read_filter(queries, parameters)
    parameters.require("step")
    measures = await queries.measure(wanted, _read_step(parameters, wanted.period))
    return {"points": [_convert_point(step) for step in measures if step.time_us is not None]}


async def _list_dependencies(queries: TraceQueries, parameters: TraceParameters) -> Object:
    calls = [
        {"parent": parent, "child": child, "count": count, "errors": errors, "mean": _to_micros(total_ns / count)}
        for parent, child, count, errors, total_ns in await queries.list_dependencies(_read_period(parameters))
    ]
    return {"calls": calls}


async def _list_names(queries: TraceQueries, parameters: TraceParameters) -> Object:
    wanted = await _read_filter(queries, parameters)
    services = await queries.list_services(queries.table.write_time_condition(wanted))
    return {"names": list(filter(None, services))}


def _read_period(parameters: TraceParameters) -> Period:
    for name in ("start", "end"):
        parameters.require(name)
    return Period(parameters.number("start") or 0, parameters.number("end") or 0)


def _read_step(parameters: TraceParameters, period: Period) -> int | None:
    step_us = parameters.number("step")
    if step_us is not None and step_us < max(1000, (period.end_us - period.start_us) / TRACES_STEPS_MAX):
        raise invalid_parameter("step", f"a chart may have {TRACES_STEPS_MAX:,} steps of at least a millisecond")
    return step_us


async def _read_filter(queries: TraceQueries, parameters: TraceParameters) -> SpanFilter:
    wanted = SpanFilter(
        period=_read_period(parameters),
        service=parameters.text("service"),
        operation=parameters.text("operation"),
        status=parameters.text("status"),
        min_duration_ns=parameters.number("min_duration", scale=1000),
        max_duration_ns=parameters.number("max_duration", scale=1000),
        search=parameters.text("q"),
    )
    return await queries.include_long_spans(wanted)


def _print_span(row: Row) -> bytes:
    _, span_id, parent_id, service, name, start_us, duration_ns, status, kind = row
    return encode_json((span_id, parent_id, service, name, start_us, _to_micros(duration_ns), status, kind))


def _convert_summary(summary: Summary) -> Object:
    match = summary.match
    return {
        "id": match.trace_id,
        "start": summary.start_us,
        "duration": summary.end_us - summary.start_us,
        "service": summary.head.service,
        "name": summary.head.head_name,
        "spans": summary.spans,
        "errors": summary.errors,
        "has_root": summary.head.has_root,
        "services": [{"name": part.service, "spans": part.spans, "errors": part.errors} for part in summary.parts],
        "match": {"span": match.span_id, "start": match.start_us, "duration": _to_micros(match.duration_ns)},
    }


def _convert_measures(measures: Sequence[Measures], kinds: Sequence[Row]) -> list[Object]:
    """Return an object for each name, with its steps as ``points``. The whole period comes before its steps."""
    by_name: dict[str | None, Object] = {}
    for measured in measures:
        point = _convert_point(measured)
        if measured.time_us is None:
            totals = dict(zip(("count", "errors", "p50", "p95", "p99", "max"), point[1:], strict=True))
            by_name[measured.name] = {"name": measured.name, **totals, "total": _to_micros(measured.total_ns)}
        else:
            by_name[measured.name].setdefault("points", []).append(point)
    for name, kind in kinds:
        if name in by_name:
            by_name[name]["kind"] = kind
    return list(by_name.values())


def _convert_point(step: Measures) -> list[Any]:
    durations_ns = (step.p50_ns, step.p95_ns, step.p99_ns, step.max_ns)
    return [step.time_us, step.spans, step.errors, *map(_to_micros, durations_ns)]


def _to_micros(duration_ns: float | None) -> float | None:
    return None if duration_ns is None else round(duration_ns) / 1000


_HANDLERS: Final[Mapping[str, Callable[[TraceQueries, TraceParameters], Awaitable[Object]]]] = {
    "search": _search,
    "trace": _get_trace,
    "services": _measure_services,
    "timeline": _measure_steps,
    "dependencies": _list_dependencies,
    "names": _list_names,
}
