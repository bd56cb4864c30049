"""Declares the messages of Prometheus' remote write and remote read for the protobuf library, which codes them.

The names and numbers are those of ``remote.proto``, ``types.proto`` and ``io/prometheus/write/v2/types.proto`` in
Prometheus' ``prompb``. Enums are declared as integers, and the members of a ``oneof`` as ordinary fields, which is the
same on the wire. The samples and histograms of version 2.0 only add a start to those of 1.0.
"""

from __future__ import annotations

import struct
from typing import Final

from cratepy.telemetry.decoders.protobuf.message_classes import declare_messages

#: The bits of the NaN that marks the end of a series. Prometheus writes any other NaN as 0x7FF8000000000001.
STALE_BITS: Final = 0x7FF0000000000002
NAME_LABEL: Final = "__name__"
#: The range of times in milliseconds that is stored and searched: the years 1 to 9999.
TIME_MS_MIN: Final = -62_135_596_800_000
TIME_MS_MAX: Final = 253_402_300_799_999

_STALE_BYTES: Final = STALE_BITS.to_bytes(8, "little")
#: The fields of each message by number, as "type name". A star after the type marks a repeated field.
_MESSAGES: Final = {
    "Label": {1: "string name", 2: "string value"},
    "Sample": {1: "double value", 2: "int64 timestamp", 3: "int64 start_timestamp"},
    "Exemplar": {1: "Label* labels", 2: "double value", 3: "int64 timestamp"},
    "BucketSpan": {1: "sint32 offset", 2: "uint32 length"},
    "Histogram": {
        1: "uint64 count_int",
        2: "double count_float",
        3: "double sum",
        4: "sint32 schema",
        5: "double zero_threshold",
        6: "uint64 zero_count_int",
        7: "double zero_count_float",
        8: "BucketSpan* negative_spans",
        9: "sint64* negative_deltas",
        10: "double* negative_counts",
        11: "BucketSpan* positive_spans",
        12: "sint64* positive_deltas",
        13: "double* positive_counts",
        14: "int32 reset_hint",
        15: "int64 timestamp",
        16: "double* custom_values",
        17: "int64 start_timestamp",
    },
    "TimeSeries": {1: "Label* labels", 2: "Sample* samples", 3: "Exemplar* exemplars", 4: "Histogram* histograms"},
    "MetricMetadata": {1: "int32 type", 2: "string metric_family_name", 4: "string help", 5: "string unit"},
    # Version 2.0 has its series in field 5, so that a receiver of 1.0 would see an empty request.
    "WriteRequest": {1: "TimeSeries* timeseries", 3: "MetricMetadata* metadata", 5: "bytes* series_of_version_2"},
    "ExemplarV2": {1: "uint32* labels_refs", 2: "double value", 3: "int64 timestamp"},
    "MetadataV2": {1: "int32 type", 3: "uint32 help_ref", 4: "uint32 unit_ref"},
    "TimeSeriesV2": {
        1: "uint32* labels_refs",
        2: "Sample* samples",
        3: "Histogram* histograms",
        4: "ExemplarV2* exemplars",
        5: "MetadataV2 metadata",
        6: "int64 created_timestamp",  # The first drafts of 2.0 have one start for the whole series.
    },
    "WriteRequestV2": {
        1: "bytes* series_of_version_1",
        3: "bytes* metadata_of_version_1",
        4: "bytes* symbols",
        5: "TimeSeriesV2* timeseries",
    },
    "LabelMatcher": {1: "int32 type", 2: "string name", 3: "string value"},
    "Query": {1: "int64 start_timestamp_ms", 2: "int64 end_timestamp_ms", 3: "LabelMatcher* matchers"},
    "ReadRequest": {1: "Query* queries", 2: "int32* accepted_response_types"},
    "QueryResult": {1: "TimeSeries* timeseries"},
    "ReadResponse": {1: "QueryResult* results"},
}

_CLASSES: Final = declare_messages("prometheus.proto", _MESSAGES)
WriteRequest: Final = _CLASSES["WriteRequest"]
WriteRequestV2: Final = _CLASSES["WriteRequestV2"]
ReadRequest: Final = _CLASSES["ReadRequest"]
ReadResponse: Final = _CLASSES["ReadResponse"]


def is_stale(value: float) -> bool:
    """Return True if the value is Prometheus' staleness marker, and False for any other NaN or number."""
    return value != value and struct.pack("<d", value) == _STALE_BYTES
