"""Prints traces in the JSON encoding of OTLP, which version 3 of Jaeger's API uses.

In that encoding, ids are hexadecimal, enums are numbers, 64-bit integers are strings, and default values are left out.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from cratepy.telemetry.traces.jaeger_format import NO_SERVICE
from cratepy.telemetry.traces.spans import (
    Object,
    PrintedParts,
    PrintedSpan,
    Span,
    encode_json,
    join_array,
    merge_objects,
    read_attributes,
)

_KIND_NUMBERS: Final = {"internal": 1, "server": 2, "client": 3, "producer": 4, "consumer": 5}
_STATUS_NUMBERS: Final = {"ok": 1, "error": 2}


def print_span(span: Span) -> PrintedParts:
    """Return the parts of a span that do not depend on the rest of its trace."""
    start_ns = span.start_us * 1000
    members = _omit_defaults(
        traceState=span.trace_state,
        flags=span.flags,
        name=span.name,
        kind=_KIND_NUMBERS.get(span.kind or ""),
        startTimeUnixNano=str(start_ns),
        endTimeUnixNano=str(start_ns + max(span.duration_ns or 0, 0)),
        attributes=_convert_attributes(span.attributes or {}),
        droppedAttributesCount=span.dropped_attributes,
        events=[_convert_event(time_us, event) for time_us, event in span.list_events()],
        droppedEventsCount=span.dropped_events,
        links=list(map(_convert_link, span.list_links())),
        droppedLinksCount=span.dropped_links,
    )
    members["status"] = _omit_defaults(message=span.status_message, code=_STATUS_NUMBERS.get(span.status or ""))
    return PrintedParts(encode_json(members), (_print_resource(span), _print_scope(span.scope or {})))


def print_trace(trace_id: str, spans: Sequence[PrintedSpan]) -> bytes:
    """Return a trace as elements of ``resourceSpans``, with commas between them."""
    by_resource: dict[bytes, dict[bytes, list[PrintedSpan]]] = {}
    for span in spans:
        resource, scope = span.parts.origin
        by_resource.setdefault(resource, {}).setdefault(scope, []).append(span)

    def complete(span: PrintedSpan) -> bytes:
        ids = {"traceId": trace_id} | _omit_defaults(spanId=span.span_id, parentSpanId=span.parent_id)
        return merge_objects(encode_json(ids), span.parts.members)

    resources = []
    for resource, by_scope in by_resource.items():
        scopes = join_array(
            merge_objects(scope, encode_json({"spans": join_array(map(complete, scope_spans))}))
            for scope, scope_spans in by_scope.items()
        )
        resources.append(merge_objects(resource, encode_json({"scopeSpans": scopes})))
    return b",".join(resources)


def _print_resource(span: Span) -> bytes:
    # The column decides, because a view may have renamed the service.
    attributes = (span.resource or {}) | {"service.name": span.service or NO_SERVICE}
    resource = _omit_defaults(
        attributes=_convert_attributes(attributes), droppedAttributesCount=span.resource_dropped_attributes
    )
    return encode_json({"resource": resource} | _omit_defaults(schemaUrl=span.resource_schema_url))


def _print_scope(scope: Object) -> bytes:
    members = _omit_defaults(name=scope.get("name"), version=scope.get("version")) | _convert_nested_attributes(scope)
    return encode_json({"scope": members} | _omit_defaults(schemaUrl=scope.get("schema_url")))


def _convert_event(time_us: int, event: Object) -> Object:
    return _omit_defaults(timeUnixNano=str(time_us * 1000), name=event.get("name")) | _convert_nested_attributes(event)


def _convert_link(link: Object) -> Object:
    members = _omit_defaults(
        traceId=link["trace_id"],
        spanId=link.get("span_id"),
        traceState=link.get("trace_state"),
        flags=link.get("flags"),
    )
    return members | _convert_nested_attributes(link)


def _convert_nested_attributes(owner: Object) -> Object:
    return _omit_defaults(
        attributes=_convert_attributes(read_attributes(owner)), droppedAttributesCount=owner.get("dropped_attributes")
    )


def _convert_attributes(attributes: Object) -> list[Object]:
    return [{"key": key, "value": _convert_value(attributes[key])} for key in sorted(attributes)]


def _convert_value(value: Any) -> Object:
    """Return an AnyValue. The table has limited its depth."""
    match value:
        case str():
            return {"stringValue": value}
        case None:
            return {}
        case bool():
            return {"boolValue": value}
        case int():
            return {"intValue": str(value)}
        case float():
            return {"doubleValue": value}
        case list():
            return {"arrayValue": _omit_defaults(values=list(map(_convert_value, value)))}
        case dict():
            return {"kvlistValue": _omit_defaults(values=_convert_attributes(value))}
        case _:
            return {"stringValue": str(value)}


def _omit_defaults(**members: Any) -> Object:
    return {name: value for name, value in members.items() if value}
