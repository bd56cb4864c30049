"""Prints traces in Jaeger's own JSON, following "OpenTelemetry to Jaeger Transformation" in the specification.

A resource becomes a *process*, an event a *log*, and the parent and the links become *references*. Whatever else Jaeger
has no field for becomes a *tag*. ``jaeger_tags`` searches for the same tags.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from cratepy.telemetry.traces.span_tables import shorten_trace_id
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

#: Jaeger's name for the service of a resource that names none.
NO_SERVICE: Final = "missing-service-name"
KINDS: Final = ("internal", "server", "client", "producer", "consumer")
_TAG_TYPES: Final = {str: "string", bool: "bool", int: "int64", float: "float64"}
#: JavaScript would round a larger integer, so it is sent as a string.
_EXACT_INTEGER_MAX: Final = 2**53 - 1


def print_span(span: Span) -> PrintedParts:
    """Return the parts of a span that do not depend on the rest of its trace."""
    members = {
        "operationName": span.name or "",
        "startTime": span.start_us,
        "duration": max(span.duration_ns or 0, 0) // 1000,
        "tags": _convert_tags([*(span.attributes or {}).items(), *_list_derived_tags(span)]),
        "logs": [_convert_event(time_us, event) for time_us, event in span.list_events()],
    }
    resource = [(key, value) for key, value in (span.resource or {}).items() if key != "service.name"]
    process = {"serviceName": span.service or NO_SERVICE, "tags": _convert_tags(resource)}
    return PrintedParts(encode_json(members), (encode_json(process),), tuple(map(_convert_link, span.list_links())))


def print_trace(trace_id: str, spans: Sequence[PrintedSpan]) -> bytes:
    """Return a trace as an element of a reply's ``data``."""
    trace_id = shorten_trace_id(trace_id)
    span_ids = {span.span_id for span in spans}
    process_ids: dict[bytes, str] = {}

    def complete(span: PrintedSpan) -> bytes:
        references = list(span.parts.references)
        warnings = None
        if span.parent_id:
            parent = {"refType": "CHILD_OF", "traceID": trace_id, "spanID": span.parent_id}
            # A link to the parent only says what kind of reference that is.
            links_to_parent = [link for link in references if link | {"refType": "CHILD_OF"} == parent]
            references = (links_to_parent[-1:] or [parent]) + [
                link for link in references if link not in links_to_parent
            ]
            if span.parent_id not in span_ids:
                warnings = [f"The parent span {span.parent_id} is missing"]
        members = {
            "traceID": trace_id,
            "spanID": span.span_id,
            "references": references,
            "processID": process_ids.setdefault(span.parts.origin[0], f"p{len(process_ids) + 1}"),
            "warnings": warnings,
        }
        return merge_objects(encode_json(members), span.parts.members)

    printed = join_array(map(complete, spans))
    processes = {process_id: msgspec.Raw(process) for process, process_id in process_ids.items()}
    return encode_json({"traceID": trace_id, "spans": printed, "processes": processes, "warnings": None})


def _list_derived_tags(span: Span) -> list[tuple[str, Any]]:
    scope = span.scope or {}
    tags = {
        "error": span.status == "error",
        "otel.scope.name": scope.get("name"),
        "otel.scope.version": scope.get("version"),
        "otel.status_code": {"ok": "OK", "error": "ERROR"}.get(span.status or ""),
        "otel.status_description": span.status_message,
        "span.kind": span.kind in KINDS and span.kind,
        "w3c.tracestate": span.trace_state,
    }
    return [(key, value) for key, value in tags.items() if value]


def _convert_tags(pairs: Iterable[tuple[str, Any]]) -> list[Object]:
    return [_convert_tag(key, value) for key, value in sorted(pairs, key=lambda pair: pair[0])]


def _convert_tag(key: str, value: Any) -> Object:
    """Return a typed tag. Jaeger has no arrays or objects, so these become their JSON text."""
    tag_type = _TAG_TYPES.get(type(value))
    if tag_type is None:
        return {"key": key, "type": "string", "value": "" if value is None else encode_json(value).decode()}
    if tag_type == "int64" and abs(value) > _EXACT_INTEGER_MAX:
        value = str(value)
    return {"key": key, "type": tag_type, "value": value}


def _convert_event(time_us: int, event: Object) -> Object:
    """Return a log, whose first field is the name of the event."""
    attributes = dict(read_attributes(event))
    name = attributes.pop("event", event.get("name") or None)
    fields = [] if name is None else [_convert_tag("event", name)]
    return {"timestamp": time_us, "fields": fields + _convert_tags(attributes.items())}


def _convert_link(link: Object) -> Object:
    is_child = read_attributes(link).get("opentracing.ref_type") == "child_of"
    return {
        "refType": "CHILD_OF" if is_child else "FOLLOWS_FROM",
        "traceID": shorten_trace_id(str(link["trace_id"])),
        "spanID": link.get("span_id") or "0" * 16,
    }
