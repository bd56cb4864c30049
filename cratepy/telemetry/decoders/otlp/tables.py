"""Declares the tables for OpenTelemetry's logs, spans and metrics."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.telemetry.decoders.fixed_tables import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    DOUBLES,
    INTEGER,
    LOG_TEXT,
    OBJECT,
    TEXT,
    TIME,
    UNTYPED_OBJECT,
    ColumnType,
    FixedTable,
)

#: OTLP's counts are unsigned. The writer refuses a row whose count exceeds a BIGINT.
_COUNT: Final = ColumnType("BIGINT", pa.uint64())
_COUNTS: Final = ColumnType("BIGINT[]", pa.list_(pa.uint64()))
#: The columns that say where a record comes from.
_ORIGIN: Final = {
    "service": TEXT,
    "resource": OBJECT,
    "resource_schema_url": TEXT,
    "resource_dropped_attributes": BIGINT,
    "scope": ColumnType(
        "OBJECT(DYNAMIC) AS (name TEXT, version TEXT, schema_url TEXT, attributes OBJECT(IGNORED),"
        " dropped_attributes BIGINT)"
    ),
}


def _declare_objects(keys: str) -> ColumnType:
    """Return the type of an array of objects that have attributes and these further keys."""
    return ColumnType(f"ARRAY(OBJECT(DYNAMIC) AS ({keys}, attributes OBJECT(IGNORED)))")


LOGS: Final = FixedTable(
    name="logs",
    columns={
        "time": TIME,
        "observed_time": TIME,
        "severity_number": INTEGER,
        "severity_text": TEXT,
        "body": LOG_TEXT,
        "is_body_json": BOOLEAN,
        "event_name": TEXT,
        "attributes": OBJECT,
        "dropped_attributes": BIGINT,
        "trace_id": TEXT,
        "span_id": TEXT,
        "flags": BIGINT,
        **_ORIGIN,
    },
    derived=frozenset({"service", "is_body_json"}),
)
SPANS: Final = FixedTable(
    name="spans",
    columns={
        "time": TIME,
        "end_time": TIME,
        "duration_ns": BIGINT,
        "trace_id": TEXT,
        "span_id": TEXT,
        "parent_span_id": TEXT,
        "name": TEXT,
        "kind": TEXT,
        "status": TEXT,
        "status_message": TEXT,
        "attributes": OBJECT,
        "dropped_attributes": BIGINT,
        "events": _declare_objects('"time" TIMESTAMPTZ(6), name TEXT, dropped_attributes BIGINT'),
        "dropped_events": BIGINT,
        "links": _declare_objects(
            "trace_id TEXT, span_id TEXT, trace_state TEXT, flags BIGINT, dropped_attributes BIGINT"
        ),
        "dropped_links": BIGINT,
        "trace_state": TEXT,
        "flags": BIGINT,
        **_ORIGIN,
    },
    # In traces that come from Zipkin, a client's span and its server's span share their id.
    key=("trace_id", "span_id", "time"),
    derived=frozenset({"service", "duration_ns"}),
)
METRICS: Final = FixedTable(
    name="metrics",
    columns={
        "time": TIME,
        "start_time": TIME,
        "metric": TEXT,
        "kind": TEXT,
        "unit": TEXT,
        "description": TEXT,
        "metadata": UNTYPED_OBJECT,
        "temporality": TEXT,
        "is_monotonic": BOOLEAN,
        "attributes": OBJECT,
        "series_id": BIGINT,
        # The default lets a node of an earlier version write to the table.
        "point_id": ColumnType("BIGINT DEFAULT 0", BIGINT.arrow),
        "value": DOUBLE,
        "int_value": BIGINT,
        "count": _COUNT,
        "sum": DOUBLE,
        "min": DOUBLE,
        "max": DOUBLE,
        "bucket_bounds": DOUBLES,
        "bucket_counts": _COUNTS,
        "scale": INTEGER,
        "zero_threshold": DOUBLE,
        "zero_count": _COUNT,
        "positive_offset": INTEGER,
        "positive_counts": _COUNTS,
        "negative_offset": INTEGER,
        "negative_counts": _COUNTS,
        "quantiles": DOUBLES,
        "quantile_values": DOUBLES,
        "exemplars": _declare_objects(
            '"time" TIMESTAMPTZ(6), value DOUBLE PRECISION, int_value BIGINT, trace_id TEXT, span_id TEXT'
        ),
        "flags": BIGINT,
        **_ORIGIN,
    },
    key=("series_id", "time", "point_id"),
    sort_key=("metric", "series_id", "time"),
    derived=frozenset({"service", "series_id", "point_id"}),
    series_columns=frozenset(
        {"series_id", "metric", "kind", "unit", "description", "metadata", "temporality", "is_monotonic", "attributes"}
    ).union(_ORIGIN),
)
