"""Defines a span with all its columns, and collects the spans of traces in the form in which a reply prints them.

Decoded attributes take several times the memory of their text. A span is therefore printed as soon as it is read,
except for its ids, which depend on the other spans of its trace.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from cratepy.support.records import dataclass
from cratepy.telemetry.traces.span_tables import SpanTable, normalize_trace_id
from cratepy.types.data_types import TypeKind, innermost

#: The memory of a printed span apart from its text, and the copies of that text that exist at once.
_SPAN_BYTES: Final = 400
_TEXT_COPIES: Final = 3

Object = dict[str, Any]
#: A user's own table may have values that JSON lacks, such as intervals.
encode_json: Final = msgspec.json.Encoder(enc_hook=str).encode


class Span(NamedTuple):
    """A row of a table of spans. A column that the table lacks is None."""

    trace_id: str
    span_id: str | None
    parent_span_id: str | None
    start_us: int
    duration_ns: int | None
    name: str | None
    service: str | None
    kind: str | None
    status: str | None
    status_message: str | None
    trace_state: str | None
    resource_schema_url: str | None
    flags: int | None
    dropped_attributes: int | None
    dropped_events: int | None
    dropped_links: int | None
    resource_dropped_attributes: int | None
    attributes: Object | None
    resource: Object | None
    scope: Object | None
    events: list[Any] | None
    links: list[Any] | None
    event_times_us: list[int | None] | None

    def list_events(self) -> list[tuple[int, Object]]:
        """Return each event after its time, which is the start of the span if it has none."""
        pairs = itertools.zip_longest(self.event_times_us or (), self.events or ())
        return [(time_us or self.start_us, event) for time_us, event in pairs if isinstance(event, dict)]

    def list_links(self) -> list[Object]:
        """Return the links that name a trace."""
        return [link for link in self.links or () if isinstance(link, dict) and link.get("trace_id")]


def write_span_columns(table: SpanTable) -> str:
    """Return the select list for the fields of `Span`."""
    texts = ("kind", "status", "status_message", "trace_state", "resource_schema_url")
    integers = ("flags", "dropped_attributes", "dropped_events", "dropped_links", "resource_dropped_attributes")
    columns = [table.trace_id, table.span_id, table.parent_id, table.start, table.duration_ns]
    columns += [table.operation, table.service, *map(table.text, texts)]
    columns += map(table.integer, integers)
    columns += [name if table.has(name, TypeKind.OBJECT) else "NULL" for name in ("attributes", "resource", "scope")]
    columns += [name if table.has_objects(name) else "NULL" for name in ("events", "links")]
    has_times = table.has_objects("events") and innermost(table.columns["events"]).field("time") is not None
    columns.append("events['time']::timestamptz(6)[]" if has_times else "NULL")
    return ", ".join(columns)


def read_attributes(owner: Object) -> Object:
    """Return the attributes of an event, a link or a scope."""
    attributes = owner.get("attributes")
    return attributes if isinstance(attributes, dict) else {}


class PrintedParts(NamedTuple):
    """The JSON texts of a span in one format."""

    #: An object with the members that do not depend on other spans.
    members: bytes
    #: The objects that many spans share: the resource, and perhaps the scope.
    origin: tuple[bytes, ...]
    #: The references to other spans, if the format lists the parent among them.
    references: Sequence[Object] = ()


@dataclass(slots=True)
class PrintedSpan:
    """A span of which only the ids are still to be printed."""

    span_id: str
    parent_id: str | None
    kind: str | None
    start_us: int
    parts: PrintedParts


class TraceCollector:
    """Prints spans as they arrive, and groups them by their traces."""

    def __init__(self, print_span: Callable[[Span], PrintedParts], reserve: Callable[[int], None]) -> None:
        self._print_span = print_span
        self._reserve = reserve
        self._origins: dict[tuple[bytes, ...], tuple[bytes, ...]] = {}
        self._traces: dict[str, list[PrintedSpan]] = {}

    def add(self, span: Span) -> None:
        """Print a span, and reserve its memory."""
        members, origin, references = self._print_span(span)
        trace_id = normalize_trace_id(span.trace_id)
        text_bytes = len(members)
        key = (trace_id.encode(), *origin)  # Each trace of a reply repeats its origins.
        if key not in self._origins:
            self._origins[key] = origin
            text_bytes += sum(map(len, origin))
        self._reserve(_SPAN_BYTES * (1 + len(references)) + _TEXT_COPIES * text_bytes)
        parts = PrintedParts(members, self._origins[key], references)
        printed = PrintedSpan(span.span_id or "", span.parent_span_id, span.kind, span.start_us, parts)
        self._traces.setdefault(trace_id, []).append(printed)

    def take(self, trace_id: str, *, is_raw: bool) -> list[PrintedSpan]:
        """Return the spans of a trace by their starts, and forget them. Unless ``is_raw``, shared ids are separated."""
        spans = self._traces.pop(normalize_trace_id(trace_id), [])
        spans.sort(key=lambda span: span.start_us)
        if not is_raw:
            _separate_shared_ids(spans)
        return spans


def _separate_shared_ids(spans: Sequence[PrintedSpan]) -> None:
    """Give a server's span that has its client's id, as in Zipkin, an id of its own below that client."""
    client_ids = {span.span_id for span in spans if span.kind == "client"}
    servers = [span for span in spans if span.kind == "server" and span.span_id in client_ids]
    if not servers:
        return
    used_ids = {span.span_id for span in spans} | {span.parent_id for span in spans}
    free_ids = itertools.filterfalse(used_ids.__contains__, map("{:016x}".format, itertools.count(1)))
    renamed = list(zip(servers, free_ids, strict=False))
    new_parents: dict[str | None, str] = {server.span_id: new_id for server, new_id in renamed}
    for span in spans:
        span.parent_id = new_parents.get(span.parent_id, span.parent_id)
    for server, new_id in renamed:
        server.parent_id = server.span_id
        server.span_id = new_id


def merge_objects(first: bytes, second: bytes) -> bytes:
    """Return a JSON object with the members of two, of which neither is empty."""
    return b"%b,%b" % (first[:-1], second[1:])


def join_array(items: Iterable[bytes]) -> msgspec.Raw:
    """Return JSON texts as an array, which ``encode_json`` includes as it is."""
    return msgspec.Raw(b"[%b]" % b",".join(items))
