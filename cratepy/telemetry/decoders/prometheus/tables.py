"""Declares the tables for Prometheus' samples, native histograms, exemplars and metadata."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.protocols.decoding.batches import OnDuplicate
from cratepy.telemetry.decoders.fixed_tables import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    DOUBLES,
    INTEGER,
    OBJECT,
    TEXT,
    TIME,
    ColumnType,
    FixedTable,
)

_SERIES: Final = {"time": TIME, "metric": TEXT, "labels": OBJECT, "series_id": BIGINT}
_INDEXES: Final = ColumnType("BIGINT[]", pa.list_(pa.int64()))

SAMPLES: Final = FixedTable(
    name="samples",
    columns={**_SERIES, "value": DOUBLE, "is_stale": BOOLEAN, "start_time": TIME},
    key=("series_id", "time"),
    sort_key=("metric", "series_id", "time"),
    target=("labels", "instance"),
    derived=frozenset({"series_id", "is_stale", "start_time"}),
    series_columns=frozenset({"metric", "labels", "series_id"}),
)
HISTOGRAMS: Final = FixedTable(
    name="histograms",
    columns={
        **_SERIES,
        "count": DOUBLE,
        "sum": DOUBLE,
        "scale": INTEGER,
        "zero_threshold": DOUBLE,
        "zero_count": DOUBLE,
        "positive_indexes": _INDEXES,
        "positive_counts": DOUBLES,
        "negative_indexes": _INDEXES,
        "negative_counts": DOUBLES,
        "custom_bounds": DOUBLES,
        "reset_hint": TEXT,
        "is_stale": BOOLEAN,
        "start_time": TIME,
    },
    key=SAMPLES.key,
    sort_key=SAMPLES.sort_key,
    target=SAMPLES.target,
    derived=SAMPLES.derived,
)
EXEMPLARS: Final = FixedTable(
    name="exemplars",
    columns={**_SERIES, "value": DOUBLE, "exemplar_labels": OBJECT, "exemplar_id": BIGINT},
    key=("series_id", "time", "exemplar_id"),  # One series can have several exemplars in one millisecond.
    sort_key=SAMPLES.sort_key,
    target=SAMPLES.target,
    derived=frozenset({"series_id", "exemplar_id"}),
)
METADATA: Final = FixedTable(
    name="metadata",
    columns={"metric": TEXT, "type": TEXT, "help": TEXT, "unit": TEXT},
    key=("metric",),
    on_duplicate=OnDuplicate.MERGE,
    is_repeated=True,
)
