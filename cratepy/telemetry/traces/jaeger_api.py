"""Answers the requests of Jaeger's query API: the one under ``/api``, which its UI uses, and version 3."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import trio

from cratepy.errors import BadRequest, ResourceUnknown
from cratepy.telemetry.traces import jaeger_format, otlp_format
from cratepy.telemetry.traces.jaeger_format import KINDS, NO_SERVICE
from cratepy.telemetry.traces.jaeger_tags import write_tag_condition
from cratepy.telemetry.traces.parameters import TraceParameters, check_trace_id
from cratepy.telemetry.traces.queries import Match, Summary, TraceQueries
from cratepy.telemetry.traces.span_tables import (
    Period,
    SpanFilter,
    SpanTable,
    list_spellings,
    normalize_trace_id,
    shorten_trace_id,
    write_among,
)
from cratepy.telemetry.traces.spans import Object, TraceCollector, encode_json, join_array
from cratepy.telemetry.traces.trace_calls import Handler

#: How far Jaeger looks back by default, for a search and for dependencies.
_SEARCH_LOOKBACK_US: Final = 2 * 86_400 * 10**6
_DEPENDENCIES_LOOKBACK_MS: Final = 86_400_000
_NOT_FOUND: Final = "trace not found"


def find_handler(resource: str) -> Handler:
    """Return the handler of a path that follows ``/api/``."""
    if resource in _HANDLERS:
        return _HANDLERS[resource]
    if resource.startswith("services/"):
        return partial(_list_operation_names, service=resource.removeprefix("services/").removesuffix("/operations"))
    handler = _get_trace_v3 if resource.startswith("v3/") else _get_trace
    return partial(handler, trace_id=resource.rpartition("/")[2])


# --- under /api ------------------------------------------------------------------------------------------------------


async def _list_services(queries: TraceQueries, _parameters: TraceParameters) -> bytes:
    services = await _read_services(queries)
    return _encode_reply(services, total=len(services))


async def _list_operation_names(queries: TraceQueries, _parameters: TraceParameters, *, service: str) -> bytes:
    operations = await _read_operations(queries, service)
    if not operations and "+" in service:  # Some clients write a space in the path as they would in a form.
        operations = await _read_operations(queries, service.replace("+", " "))
    names = list(dict.fromkeys(operation["name"] for operation in operations))
    return _encode_reply(names, total=len(names))


async def _list_operations(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    operations = await _read_operations(queries, parameters.require("service"), parameters.text("spanKind"))
    return _encode_reply(operations, total=len(operations))


async def _get_trace(queries: TraceQueries, parameters: TraceParameters, *, trace_id: str) -> bytes:
    for hint in ("start", "end"):  # These are only checked, because a trace is always returned whole.
        parameters.integer(hint, default=0)
    traces = await _print_traces(queries, [check_trace_id(trace_id)], is_otlp=False, is_raw=parameters.flag("raw"))
    if not traces:
        raise ResourceUnknown(_NOT_FOUND)
    return await trio.to_thread.run_sync(lambda: _encode_reply(join_array(traces.values())))


async def _search(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    is_raw = parameters.flag("raw")
    named_ids = [check_trace_id(trace_id) for trace_id in parameters.list_values("traceID")]
    trace_ids = named_ids or [match.trace_id for match in await _find(queries, parameters)]
    traces = await _print_traces(queries, trace_ids, is_otlp=False, is_raw=is_raw)
    missing = [trace_id for trace_id in map(normalize_trace_id, named_ids) if trace_id not in traces]
    errors = [{"msg": _NOT_FOUND, "traceID": shorten_trace_id(trace_id)} for trace_id in missing]
    return await trio.to_thread.run_sync(lambda: _encode_reply(join_array(traces.values()), errors=errors))


async def _find(queries: TraceQueries, parameters: TraceParameters) -> list[Match]:
    end_us = parameters.integer("end", default=parameters.now_us)
    start_us = parameters.integer("start", default=min(end_us, parameters.now_us) - _SEARCH_LOOKBACK_US)
    shortest, longest = _read_durations(parameters, "minDuration", "maxDuration")
    wanted = SpanFilter(
        period=Period(start_us, end_us + 1),
        operation=parameters.text("operation"),
        min_duration_ns=shortest,
        max_duration_ns=longest,
        conditions=_write_conditions(queries.table, parameters.require("service"), parameters.tags("tags")),
    )
    return await queries.find_traces(wanted, parameters.limit("limit"))


async def _list_dependencies(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    end_ms = parameters.integer("endTs", default=parameters.now_us // 1000)
    start_ms = end_ms - parameters.integer("lookback", default=_DEPENDENCIES_LOOKBACK_MS)
    links = await _read_dependencies(queries, Period(start_ms * 1000, end_ms * 1000))
    if service := parameters.text("service"):
        links = [link for link in links if service in (link["parent"], link["child"])]
    return _encode_reply(links, warnings=queries.warnings)


def _encode_reply(data: Any, *, total: int = 0, errors: Sequence[Object] = (), warnings: Sequence[str] = ()) -> bytes:
    reply = {"data": data, "total": total, "limit": 0, "offset": 0, "errors": errors or None}
    return encode_json(reply | {"warnings": warnings} if warnings else reply)


# --- under /api/v3 ---------------------------------------------------------------------------------------------------


async def _list_services_v3(queries: TraceQueries, _parameters: TraceParameters) -> bytes:
    return encode_json({"services": await _read_services(queries)})


async def _list_operations_v3(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    kind = parameters.text(parameters.spell("span_kind"))
    return encode_json({"operations": await _read_operations(queries, parameters.require("service"), kind)})


async def _get_trace_v3(queries: TraceQueries, parameters: TraceParameters, *, trace_id: str) -> bytes:
    for hint in map(parameters.spell, ("start_time", "end_time")):
        if parameters.text(hint):
            parameters.time_us(hint)
    is_raw = parameters.flag(parameters.spell("raw_traces"))
    return await _reply_in_otlp(queries, [check_trace_id(trace_id)], is_raw=is_raw)


async def _search_v3(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    is_raw = parameters.flag(parameters.spell("query.raw_traces"))
    matches = await _find_v3(queries, parameters)
    return await _reply_in_otlp(queries, [match.trace_id for match in matches], is_raw=is_raw)


async def _summarize_v3(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    summaries = await queries.summarize(await _find_v3(queries, parameters))
    orphans = await queries.count_orphans([summary.match.trace_id for summary in summaries])
    return await trio.to_thread.run_sync(
        lambda: encode_json({"summaries": [_convert_summary(summary, orphans) for summary in summaries]})
    )


async def _find_v3(queries: TraceQueries, parameters: TraceParameters) -> list[Match]:
    spell = parameters.spell
    start_us = parameters.time_us(spell("query.start_time_min"))
    end_us = parameters.time_us(spell("query.start_time_max"))
    shortest, longest = _read_durations(parameters, spell("query.duration_min"), spell("query.duration_max"))
    service = parameters.text(spell("query.service_name"))
    wanted = SpanFilter(
        period=Period(start_us, end_us + 1),
        operation=parameters.text(spell("query.operation_name")),
        min_duration_ns=shortest,
        max_duration_ns=longest,
        conditions=_write_conditions(queries.table, service, parameters.tags("query.attributes")),
    )
    return await queries.find_traces(wanted, parameters.limit(spell("query.search_depth", "query.num_traces")))


async def _list_dependencies_v3(queries: TraceQueries, parameters: TraceParameters) -> bytes:
    start_us = parameters.time_us(parameters.spell("start_time"))
    end_us = parameters.time_us(parameters.spell("end_time"))
    links = await _read_dependencies(queries, Period(start_us, end_us))
    return encode_json({"dependencies": [link | {"callCount": str(link["callCount"])} for link in links]})


async def _reply_in_otlp(queries: TraceQueries, trace_ids: Sequence[str], *, is_raw: bool) -> bytes:
    traces = await _print_traces(queries, trace_ids, is_otlp=True, is_raw=is_raw)
    if not traces:
        raise ResourceUnknown("No traces found")
    return await trio.to_thread.run_sync(lambda: b'{"result":{"resourceSpans":[%b]}}' % b",".join(traces.values()))


def _convert_summary(summary: Summary, orphans: Counter[str]) -> Object:
    return {
        "traceId": normalize_trace_id(summary.match.trace_id),
        "rootServiceName": summary.head.service or NO_SERVICE,
        "rootOperationName": summary.head.head_name or "",
        "minStartTimeUnixNano": str(summary.start_us * 1000),
        "maxEndTimeUnixNano": str(summary.end_us * 1000),
        "spanCount": summary.spans,
        "errorSpanCount": summary.errors,
        "orphanSpanCount": orphans[summary.match.trace_id],
        "services": [
            {"name": part.service or NO_SERVICE, "spanCount": part.spans, "errorSpanCount": part.errors}
            for part in summary.parts
        ],
    }


# --- what both versions share ----------------------------------------------------------------------------------------


async def _read_services(queries: TraceQueries) -> list[str]:
    return list(dict.fromkeys(service or NO_SERVICE for service in await queries.list_services()))


async def _read_operations(queries: TraceQueries, service: str, wanted_kind: str = "") -> list[Object]:
    rows = await queries.list_operations(_write_service_condition(queries.table, service))

    def convert() -> list[Object]:
        pairs = dict.fromkeys((name or "", kind if kind in KINDS else "") for name, kind in rows)
        return [{"name": name, "spanKind": kind} for name, kind in pairs if wanted_kind in ("", kind)]

    return await trio.to_thread.run_sync(convert)


async def _read_dependencies(queries: TraceQueries, period: Period) -> list[Object]:
    return [
        {"parent": link.parent or NO_SERVICE, "child": link.child or NO_SERVICE, "callCount": link.calls}
        for link in await queries.list_dependencies(period)
    ]


def _read_durations(parameters: TraceParameters, min_name: str, max_name: str) -> tuple[int | None, int | None]:
    shortest = parameters.duration_ns(min_name)
    longest = parameters.duration_ns(max_name)
    if shortest and longest and longest < shortest:
        raise BadRequest(f"'{max_name}' must not be less than '{min_name}'")
    return shortest, longest


def _write_conditions(table: SpanTable, service: str, tags: Mapping[str, str]) -> list[str]:
    conditions = [_write_service_condition(table, service)] if service else []
    return conditions + [write_tag_condition(table, key, value) for key, value in tags.items()]


def _write_service_condition(table: SpanTable, service: str) -> str:
    return write_among(table.service, [service, "", None] if service == NO_SERVICE else [service])


async def _print_traces(
    queries: TraceQueries, trace_ids: Sequence[str], *, is_otlp: bool, is_raw: bool
) -> dict[str, bytes]:
    """Return the JSON text of each trace that exists by its normalized id, in the given order."""
    collector = TraceCollector(otlp_format.print_span if is_otlp else jaeger_format.print_span, queries.reserve)
    print_trace = otlp_format.print_trace if is_otlp else jaeger_format.print_trace
    await queries.read_spans([text for trace_id in trace_ids for text in list_spellings(trace_id)], collector.add)

    def print_all() -> dict[str, bytes]:
        printed = {}
        for trace_id in map(normalize_trace_id, trace_ids):
            if spans := collector.take(trace_id, is_raw=is_raw):
                printed[trace_id] = print_trace(trace_id, spans)
        return printed

    return await trio.to_thread.run_sync(print_all)


_HANDLERS: Final[Mapping[str, Handler]] = {
    "services": _list_services,
    "operations": _list_operations,
    "traces": _search,
    "dependencies": _list_dependencies,
    "v3/services": _list_services_v3,
    "v3/operations": _list_operations_v3,
    "v3/traces": _search_v3,
    "v3/trace-summaries": _summarize_v3,
    "v3/dependencies": _list_dependencies_v3,
}
