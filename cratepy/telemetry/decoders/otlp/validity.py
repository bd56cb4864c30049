"""Checks ids and data points against the rules in the comments of OTLP's ``.proto`` files.

A point whose values have no meaning is rejected. A record that is useful in spite of a fault is stored, and the reply
names the fault in a partial success without rejected records, which is how OTLP gives warnings.
"""

from __future__ import annotations

import math
from operator import lt
from typing import Final

from cratepy.telemetry.decoders.fixed_tables import InvalidRecord, Row

TRACE_ID_BYTES: Final = 16
SPAN_ID_BYTES: Final = 8
#: The flag of a point that marks the end of its series. Its other fields have to be ignored.
NO_RECORDED_VALUE: Final = 1

INVALID_ID: Final = "A trace id that does not have 16 bytes, or a span id that does not have 8, was stored as NULL"
EMPTY_EXEMPLAR: Final = "An exemplar without a value was left out"
WRONG_COUNT: Final = "The count of a histogram differs from the sum of its buckets"
NO_LAST_BUCKET: Final = "A histogram has no count for the bucket above its last bound"
UNORDERED_QUANTILES: Final = "The quantiles of a summary do not increase"
NO_TEMPORALITY: Final = "A sum or histogram has neither a delta nor a cumulative aggregation temporality"

#: The warnings for one request. They quote nothing, so there are only a few.
Warnings = set[str]


def format_id(id: bytes, size_bytes: int, warnings: Warnings) -> str | None:
    """Return a trace id or span id in hexadecimal, or None if it is empty, all zeros or of another size."""
    if not any(id):
        return None
    if len(id) != size_bytes:
        warnings.add(INVALID_ID)
        return None
    return id.hex()


def check_point(kind: str, values: Row, warnings: Warnings) -> None:
    """Raise InvalidRecord if the values of a point have no meaning, and add a warning for a lesser fault."""
    if not values:
        raise InvalidRecord("A data point of a gauge or a sum needs a value")
    match kind:
        case "histogram":
            bounds, counts = values["bucket_bounds"], values["bucket_counts"]
            # Versions of Micrometer and Envoy leave out the last bucket, whose count follows from the total.
            if bounds and len(counts) == len(bounds):
                warnings.add(NO_LAST_BUCKET)
            elif len(counts) != len(bounds) + 1 and (counts or bounds):
                raise InvalidRecord(
                    f"A histogram needs one more bucket count than bounds, but has {len(counts)} for {len(bounds)}"
                )
            if not _is_increasing(bounds):
                raise InvalidRecord("The bounds of a histogram must increase")
            # A sender that reads its counters one after the other can be off by a few observations.
            if len(counts) > len(bounds) and sum(counts) != values["count"]:
                warnings.add(WRONG_COUNT)
        case "exponential_histogram":
            in_buckets = values["zero_count"] + sum(values["positive_counts"]) + sum(values["negative_counts"])
            if in_buckets != values["count"]:
                warnings.add(WRONG_COUNT)
        case "summary":
            if not all(0 <= quantile <= 1 for quantile in values["quantiles"]):
                raise InvalidRecord("The quantiles of a summary must lie between 0 and 1")
            if not _is_increasing(values["quantiles"]):
                warnings.add(UNORDERED_QUANTILES)


def _is_increasing(numbers: list[float]) -> bool:
    return not numbers or (not math.isnan(numbers[0]) and all(map(lt, numbers, numbers[1:])))
