"""Decodes OTLP's requests into rows: one for each log record, span or data point.

The meaning of each field comes from the ``.proto`` files of opentelemetry-proto. Protobuf cannot tell an empty string
or a zero from a field that was not set, so these become NULL wherever OTLP gives them that meaning. Times are cut from
nanoseconds to microseconds.

A request nests resources (such as a service), their scopes (such as a library) and their records. The resource and the
scope are a record's *origin*. A *part* is a nested message that ``MessageReader`` may not have parsed yet.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec
import numpy as np
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from cratepy.errors import BadRequest
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import Batch, Outcome, SentRecords, digest_request, shorten
from cratepy.protocols.decoding.invalid_text import REPAIR_WARNING
from cratepy.protocols.decoding.series import series_id
from cratepy.protocols.log_reader.context import ReadContext
from cratepy.telemetry.decoders.fixed_tables import (
    ELEMENT_BYTES,
    JSON_FACTOR,
    ColumnRows,
    InvalidRecord,
    MalformedRecord,
    RecordCollector,
    Row,
    TableKeys,
    encode_json,
    name_enum,
)
from cratepy.telemetry.decoders.otlp.attributes import (
    convert_attributes,
    convert_value,
    describe_resource,
    list_point_attributes,
)
from cratepy.telemetry.decoders.otlp.log_bodies import UnreadRows, complete_columns
from cratepy.telemetry.decoders.otlp.log_columns import decode_log_columns
from cratepy.telemetry.decoders.otlp.point_series import PointSeries
from cratepy.telemetry.decoders.otlp.tables import LOGS, METRICS, SPANS
from cratepy.telemetry.decoders.otlp.validity import (
    EMPTY_EXEMPLAR,
    NO_RECORDED_VALUE,
    NO_TEMPORALITY,
    SPAN_ID_BYTES,
    TRACE_ID_BYTES,
    Warnings,
    check_point,
    format_id,
)
from cratepy.telemetry.decoders.protobuf.message_reader import MessageReader, check_kind, descriptor_of
from cratepy.telemetry.decoders.series_cache import NO_CACHE, KnownSeries
from cratepy.types.canonical_strings import spell_non_finite

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SPAN_KINDS: Final = ("unspecified", "internal", "server", "client", "producer", "consumer")
_STATUSES: Final = ("unset", "ok", "error")
_TEMPORALITIES: Final = ("unspecified", "delta", "cumulative")
#: What identifies a series besides its resource, its scope and its attributes ("Metrics Data Model").
_METRIC_IDENTITY: Final = ("metric", "kind", "unit", "temporality", "is_monotonic")
#: The message of each signal, and its fields that hold the resources, their scopes and their records.
_SIGNALS: Final[dict[str, tuple[Any, str, str, str]]] = {
    "logs": (ExportLogsServiceRequest, "resource_logs", "scope_logs", "log_records"),
    "traces": (ExportTraceServiceRequest, "resource_spans", "scope_spans", "spans"),
    "metrics": (ExportMetricsServiceRequest, "resource_metrics", "scope_metrics", "metrics"),
}
_TABLES: Final = {"logs": LOGS, "traces": SPANS, "metrics": METRICS}
#: The kinds of metrics by the names of their messages.
_METRIC_KINDS: Final = {
    "Gauge": "gauge",
    "Sum": "sum",
    "Histogram": "histogram",
    "ExponentialHistogram": "exponential_histogram",
    "Summary": "summary",
}
#: The rows of a metric's points that are built before their memory is counted.
_UNCOUNTED_POINTS_MAX: Final = 64
#: Unlike JSON, MessagePack tells NaN from the infinities.
_encode_exactly: Final = msgspec.msgpack.Encoder(order="sorted").encode

#: The parts of one scope's records, the columns for their origin, and bytes that identify the origin.
_Scope = tuple[Iterable[Any], Row, bytes]


def decode_export_request(
    body: bytes,
    *,
    signal: str,
    is_json: bool,
    schema: str,
    now_us: int,
    allowance: Allowance | None = None,
    keys: TableKeys | None = None,
    cache: KnownSeries = NO_CACHE,
    tuples_max: int = 0,
    reads_bodies: bool = True,
    reads_details: bool = True,
) -> tuple[list[Batch], Outcome]:
    """Return the batch for the signal's table in the schema, and an outcome that counts the invalid records.

    ``signal`` is "logs", "traces" or "metrics". A log record without any time gets ``now_us``. Up to ``tuples_max``
    records may be returned as tuples. Raises CrateError if the decompressed body is bad as a whole, or if the allowance
    lacks the memory for it.
    """
    records = RecordCollector(schema, _TABLES[signal], allowance or Allowance())
    context = ReadContext(
        now_us=now_us, allowance=records.allowance, reads_bodies=reads_bodies, reads_details=reads_details
    )
    # Only rows are compared for equal keys, which a user's own table of logs may have.
    is_columnar = signal == "logs" and not is_json and not LOGS.find_key(keys or {})
    if is_columnar and (found := _add_log_columns(body, records, cache, context)) is not None:
        return [replace(batch, sent=found) for batch in records.build_batches({})], records.outcome
    reader = MessageReader(_SIGNALS[signal][0], body, allowance=records.allowance, is_json=is_json)
    scopes = _walk_scopes(reader, signal, records, cache)
    sent, warnings = None, Warnings()
    if signal == "logs":
        times_ns, observed_ns = _add_logs(reader, scopes, records, context, warnings)
        sent = SentRecords(digest=digest_request(body, "otlp"), times_ns=times_ns, observed_ns=observed_ns)
    elif signal == "traces":
        _add_spans(reader, scopes, records, warnings, is_json=is_json)
    else:
        _add_metrics(reader, scopes, records, cache, warnings)
    records.outcome.warnings += sorted(warnings)
    if records.is_empty:
        _check_signal(body, signal, is_json=is_json)
    if reader.has_repaired:
        records.outcome.warnings.append(REPAIR_WARNING)
    batches = records.build_batches(keys or {}, tuples_max=tuples_max)
    return batches if sent is None else [replace(batch, sent=sent) for batch in batches], records.outcome


def _check_signal(body: bytes, signal: str, *, is_json: bool) -> None:
    """Raise BadRequest if a body without records is not empty and does not even have the signal's field."""
    message_class, name = _SIGNALS[signal][:2]
    field = message_class.DESCRIPTOR.fields_by_name[name]
    if is_json:
        is_empty = b"".join(body.split(None, 2)) in (b"", b"{}")
        is_own = is_empty or any(f'"{spelling}"'.encode() in body for spelling in (name, field.json_name))
    else:
        is_own = not body or body[0] >> 3 == field.number  # A tag's low three bits are its wire type.
    if not is_own:
        raise BadRequest(f"The body is not an {message_class.__name__}: it has no {field.json_name}. Check the URL.")


# --- what all signals share ------------------------------------------------------------------------------------------


def _walk_scopes(reader: MessageReader, signal: str, records: RecordCollector, cache: KnownSeries) -> Iterator[_Scope]:
    _, resources_field, scopes_field, records_field = _SIGNALS[signal]
    for resource_part in reader.open(reader.root, resources_field)[1]:
        group, scope_parts = reader.open(resource_part, scopes_field)
        try:
            check_kind(group)
        except InvalidRecord as error:
            records.refuse(error)
            continue
        service, text = describe_resource(group.resource, cache)
        records.allowance.take(JSON_FACTOR * len(text))
        resource = {
            "service": service,
            "resource": text,
            "resource_schema_url": group.schema_url or None,
            "resource_dropped_attributes": group.resource.dropped_attributes_count or None,
        }
        resource_id = series_id(text)
        for scope_part in scope_parts:
            scoped, parts = reader.open(scope_part, records_field)
            scope = scoped.scope
            keys = {
                "name": scope.name or None,
                "version": scope.version or None,
                "schema_url": scoped.schema_url or None,
            }
            text = encode_json(_omit_nulls(keys | _convert_nested_attributes(scope)))
            records.allowance.take(JSON_FACTOR * len(text))
            yield parts, {**resource, "scope": text}, b"%d %d" % (resource_id, series_id(text))


def _convert_nested_attributes(message: Any) -> Row:
    """Return the keys for the attributes of a scope, an event or a link."""
    return {
        "attributes": convert_attributes(message.attributes) or None,
        "dropped_attributes": message.dropped_attributes_count or None,
    }


def _encode_objects(objects: list[Row]) -> bytes | None:
    """Return the JSON text of an array of objects, or None if there are none."""
    return encode_json(list(map(_omit_nulls, objects))) if objects else None


def _omit_nulls(keys: Row) -> Row:
    return {key: value for key, value in keys.items() if value is not None}


def _convert_time(time_ns: int) -> int | None:
    """Return a time in microseconds, or None if it is not set."""
    return time_ns // 1000 if time_ns else None


def _convert_nested_time(time_ns: int) -> datetime | None:
    """Return a time for a key of an object, or None if it is not set."""
    return _EPOCH + timedelta(microseconds=time_ns // 1000) if time_ns else None


# --- logs ------------------------------------------------------------------------------------------------------------


def _add_log_columns(
    body: bytes, records: RecordCollector, cache: KnownSeries, context: ReadContext
) -> SentRecords | None:
    """Add all records of a binary request at once, or return None if they have to be read one by one."""

    def list_origins(request: bytes) -> list[Row] | None:
        """Return the origins of a request whose records have been cut out, or None if it is damaged."""
        checked = RecordCollector("", LOGS, records.allowance)
        reader = MessageReader(ExportLogsServiceRequest, request, allowance=records.allowance)
        scopes = list(_walk_scopes(reader, "logs", checked, cache))
        # A damaged message gives a part that stands for its records.
        is_damaged = not checked.is_empty or reader.has_repaired or any(list(parts) for parts, _, _ in scopes)
        return None if is_damaged else [origin for _, origin, _ in scopes]

    if (columns := decode_log_columns(body, list_origins, records.allowance, now_us=context.now_us)) is None:
        return None
    if (completed := complete_columns(columns, context)) is None:
        records.allowance.used_bytes -= columns.rows.nbytes
        return None
    rows, flat = completed
    positions = np.arange(1, records.advance(columns.rows.num_rows) + 1)
    records.add_columns(LOGS, ColumnRows(rows=rows, positions=positions, conflicts=np.arange(0), flat=flat))
    return SentRecords(digest=digest_request(body, "otlp"), times_ns=columns.times_ns, observed_ns=columns.observed_ns)


def _add_logs(
    reader: MessageReader, scopes: Iterable[_Scope], records: RecordCollector, context: ReadContext, warnings: Warnings
) -> np.ndarray:
    """Add the log records, and return the times and the observed times that the sender has given the valid ones."""
    times_ns, unread = list[int](), UnreadRows(records, context)
    for parts, origin, _ in scopes:
        for part in parts:
            try:
                row = _convert_log_record(record := reader.parse(part), context.now_us, warnings)
            except InvalidRecord as error:
                records.refuse(error)
                continue
            json_bytes = len(row["attributes"]) + (len(row["body"]) if row["is_body_json"] else 0)
            records.add(LOGS, row, JSON_FACTOR * json_bytes, shared=origin)
            times_ns += record.time_unix_nano, record.observed_time_unix_nano
            if not (row["severity_number"] or row["severity_text"]):
                unread.add(row, record.time_unix_nano or record.observed_time_unix_nano)
    unread.complete()
    return np.array(times_ns, np.uint64).reshape(-1, 2).T


def _convert_log_record(record: Any, now_us: int, warnings: Warnings) -> Row:
    """Return the row of a log record. Raises MalformedRecord if it is a span or a metric."""
    observed_ns = record.observed_time_unix_nano
    if not (time_ns := record.time_unix_nano or observed_ns):
        check_kind(record)
    body = record.body.string_value or convert_value(record.body)
    is_json = body is not None and not isinstance(body, str)
    return {
        "time": time_ns // 1000 if time_ns else now_us,
        "observed_time": _convert_time(observed_ns),
        "severity_number": record.severity_number or None,
        "severity_text": record.severity_text or None,
        "body": encode_json(body) if is_json else body,
        "is_body_json": is_json,
        "event_name": record.event_name or None,
        "attributes": encode_json(convert_attributes(record.attributes)),
        "dropped_attributes": record.dropped_attributes_count or None,
        "trace_id": format_id(record.trace_id, TRACE_ID_BYTES, warnings),
        "span_id": format_id(record.span_id, SPAN_ID_BYTES, warnings),
        "flags": record.flags or None,
    }


# --- traces ----------------------------------------------------------------------------------------------------------


def _add_spans(
    reader: MessageReader, scopes: Iterable[_Scope], records: RecordCollector, warnings: Warnings, *, is_json: bool
) -> None:
    for parts, origin, _ in scopes:
        for part in parts:
            try:
                span = reader.parse(part)
                if not is_json and not span.start_time_unix_nano:
                    _check_is_span(span)
                row = _convert_span(span, warnings)
            except InvalidRecord as error:
                records.refuse(error)
                continue
            json_bytes = len(row["attributes"]) + len(row["events"] or b"") + len(row["links"] or b"")
            records.add(SPANS, row, JSON_FACTOR * json_bytes, shared=origin)


def _check_is_span(span: Any) -> None:
    """Raise MalformedRecord if a span without a start is a log record or a metric."""
    check_kind(span)
    # A gauge has no field of a wrong type. Its name and its description take the places of the ids.
    if span.trace_id and len(span.trace_id) != TRACE_ID_BYTES and len(span.span_id) != SPAN_ID_BYTES:
        raise MalformedRecord("Not a valid Span: it has neither ids nor a start. Check the URL")


def _convert_span(span: Any, warnings: Warnings) -> Row:
    """Return the row of a span. Raises InvalidRecord if its ids or times are invalid."""
    trace_id, span_id = span.trace_id, span.span_id
    start_ns, end_ns, status = span.start_time_unix_nano, span.end_time_unix_nano, span.status
    if len(trace_id) != TRACE_ID_BYTES or len(span_id) != SPAN_ID_BYTES or not (any(trace_id) and any(span_id)):
        raise InvalidRecord("A span needs a trace id of 16 bytes and a span id of 8 bytes, neither of them all zeros")
    if not start_ns or max(start_ns, end_ns) >= 2**63:
        raise InvalidRecord("A span needs a start time, and its times must lie before the year 2262")
    return {
        "time": _convert_time(start_ns),
        "end_time": _convert_time(end_ns),
        "duration_ns": end_ns - start_ns if end_ns else None,
        "trace_id": trace_id.hex(),
        "span_id": span_id.hex(),
        "parent_span_id": format_id(span.parent_span_id, SPAN_ID_BYTES, warnings),
        "name": span.name,
        "kind": name_enum(span.kind, _SPAN_KINDS),
        "status": name_enum(status.code, _STATUSES),
        "status_message": status.message or None,
        "attributes": encode_json(convert_attributes(span.attributes)),
        "dropped_attributes": span.dropped_attributes_count or None,
        "events": _encode_objects(list(map(_convert_event, span.events))) if span.events else None,
        "dropped_events": span.dropped_events_count or None,
        "links": _encode_objects([_convert_link(link, warnings) for link in span.links]) if span.links else None,
        "dropped_links": span.dropped_links_count or None,
        "trace_state": span.trace_state or None,
        "flags": span.flags or None,
    }


def _convert_event(event: Any) -> Row:
    return {"time": _convert_nested_time(event.time_unix_nano), "name": event.name, **_convert_nested_attributes(event)}


def _convert_link(link: Any, warnings: Warnings) -> Row:
    return {
        "trace_id": format_id(link.trace_id, TRACE_ID_BYTES, warnings),
        "span_id": format_id(link.span_id, SPAN_ID_BYTES, warnings),
        "trace_state": link.trace_state or None,
        "flags": link.flags or None,
        **_convert_nested_attributes(link),
    }


# --- metrics ---------------------------------------------------------------------------------------------------------


def _add_metrics(
    reader: MessageReader, scopes: Iterable[_Scope], records: RecordCollector, cache: KnownSeries, warnings: Warnings
) -> None:
    series = PointSeries(cache, records.allowance)
    for parts, origin, origin_id in scopes:
        for part in parts:
            metric, data_parts = reader.open(part, "data")
            try:
                check_kind(metric)
            except InvalidRecord as error:
                records.refuse(error)
                continue
            has_data = False
            for data_part in data_parts:
                _add_points(reader, metric, data_part, (origin, origin_id), records, series, warnings)
                has_data = True
            if not has_data and not records.outcome.warnings:
                records.outcome.warnings.append(f"Metric {shorten(metric.name)!r} has no data of a known kind")
    series.finish()


def _add_points(
    reader: MessageReader,
    metric: Any,
    data_part: Any,
    origin: tuple[Row, bytes],
    records: RecordCollector,
    series: PointSeries,
    warnings: Warnings,
) -> None:
    """Add the data points of one metric. ``origin`` has the columns for their origin, and its id."""
    kind = _METRIC_KINDS[descriptor_of(data_part).name]
    origin_columns, origin_id = origin
    data, parts = reader.open(data_part, "data_points")
    convert = _POINT_CONVERTERS[kind]
    temporality = getattr(data, "aggregation_temporality", None)
    shared = {
        **origin_columns,
        "metric": metric.name,
        "kind": kind,
        "unit": metric.unit or None,
        "description": metric.description or None,
        "metadata": encode_json(convert_attributes(metric.metadata)) if metric.metadata else None,
        "temporality": None if temporality is None else name_enum(temporality, _TEMPORALITIES),
        "is_monotonic": getattr(data, "is_monotonic", None),
    }
    records.allowance.take(JSON_FACTOR * len(shared["metadata"] or b""))
    metric_id = series_id(origin_id + encode_json([shared[name] for name in _METRIC_IDENTITY]))
    if temporality is not None and shared["temporality"] not in ("delta", "cumulative"):
        warnings.add(NO_TEMPORALITY)
    is_delta = shared["temporality"] == "delta"
    has_lists = convert is not _convert_number
    # A message that had to be split comes without its points.
    encoded = list_point_attributes(data)
    rows: list[Row] = []
    attributes: list[bytes] = []

    def add_rows() -> None:
        if not rows:
            return
        records.add_all(METRICS, rows, shared=shared)
        series.add(rows, metric_id, attributes, None if encoded is None else encoded.reader)
        rows.clear()
        attributes.clear()

    for index, part in enumerate(parts):
        try:
            point = reader.parse(part)
            if not (time_ns := point.time_unix_nano) or not shared["metric"]:
                raise InvalidRecord("A data point needs a time, and its metric needs a name")
            row = convert(point)
            if (has_lists or not row) and not point.flags & NO_RECORDED_VALUE:
                check_point(kind, row, warnings)
        except InvalidRecord as error:
            add_rows()  # The points before this one get their positions first.
            records.refuse(error)
            continue
        if has_lists:
            elements = sum(len(value) for value in row.values() if isinstance(value, list))
            records.allowance.take(ELEMENT_BYTES * elements)
        start_ns = point.start_time_unix_nano
        # Deltas add up, so each one counts that differs in any way. This id is stored, so it never changes.
        # Other points are told apart by the nanoseconds that the column "time" drops.
        row["point_id"] = series_id(_encode_exactly((time_ns, start_ns, row))) if is_delta else time_ns % 1000
        row["time"] = time_ns // 1000
        if start_ns:
            row["start_time"] = start_ns // 1000
        if point.flags:
            row["flags"] = point.flags
        if kind != "summary" and point.exemplars:
            row["exemplars"] = _encode_objects(_convert_exemplars(point.exemplars, warnings))
            records.allowance.take(JSON_FACTOR * len(row["exemplars"] or b""))
        if encoded is None:
            attributes.append(encode_json(convert_attributes(point.attributes)))
            records.allowance.take(JSON_FACTOR * len(attributes[-1]))
        else:
            attributes.append(encoded.keys[index])
        rows.append(row)
        if len(rows) == _UNCOUNTED_POINTS_MAX:
            add_rows()
    add_rows()


def _convert_number(point: Any) -> Row:
    """Return the value of a gauge, a sum or an exemplar. An integer is also kept exactly."""
    match point.WhichOneof("value"):
        case "as_double":
            return {"value": point.as_double}
        case "as_int":
            return {"value": float(point.as_int), "int_value": point.as_int}
        case _:
            return {}


def _convert_totals(point: Any) -> Row:
    """Return the count of a histogram, and those of its sum, minimum and maximum that are set."""
    return {"count": point.count} | {
        name: getattr(point, name) for name in ("sum", "min", "max") if point.HasField(name)
    }


def _convert_histogram(point: Any) -> Row:
    return {
        **_convert_totals(point),
        "bucket_bounds": point.explicit_bounds[:],
        "bucket_counts": point.bucket_counts[:],
    }


def _convert_exponential_histogram(point: Any) -> Row:
    return {
        **_convert_totals(point),
        "scale": point.scale,
        "zero_threshold": point.zero_threshold,
        "zero_count": point.zero_count,
        "positive_offset": point.positive.offset,
        "positive_counts": point.positive.bucket_counts[:],
        "negative_offset": point.negative.offset,
        "negative_counts": point.negative.bucket_counts[:],
    }


def _convert_summary(point: Any) -> Row:
    return {
        "count": point.count,
        "sum": point.sum,
        "quantiles": [pair.quantile for pair in point.quantile_values],
        "quantile_values": [pair.value for pair in point.quantile_values],
    }


def _convert_exemplars(exemplars: Any, warnings: Warnings) -> list[Row]:
    valid = [_convert_exemplar(exemplar, warnings) for exemplar in exemplars if exemplar.WhichOneof("value")]
    if len(valid) < len(exemplars):
        warnings.add(EMPTY_EXEMPLAR)
    return valid


def _convert_exemplar(exemplar: Any, warnings: Warnings) -> Row:
    return {
        "time": _convert_nested_time(exemplar.time_unix_nano),
        "trace_id": format_id(exemplar.trace_id, TRACE_ID_BYTES, warnings),
        "span_id": format_id(exemplar.span_id, SPAN_ID_BYTES, warnings),
        "attributes": convert_attributes(exemplar.filtered_attributes) or None,
        **spell_non_finite(_convert_number(exemplar)),
    }


_POINT_CONVERTERS: Final[dict[str, Callable[[Any], Row]]] = {
    "gauge": _convert_number,
    "sum": _convert_number,
    "histogram": _convert_histogram,
    "exponential_histogram": _convert_exponential_histogram,
    "summary": _convert_summary,
}
