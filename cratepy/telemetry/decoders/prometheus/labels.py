"""Checks the labels of Prometheus' series, and turns them into the identities of ``series``.

As in Prometheus, the order of labels does not matter, and a label with an empty value is the same as no label.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from cratepy import limits
from cratepy.protocols.decoding.batches import shorten
from cratepy.protocols.decoding.series import SeriesIdentity, fingerprint_text, series_id
from cratepy.telemetry.decoders.fixed_tables import InvalidRecord, encode_json
from cratepy.telemetry.decoders.prometheus.messages import NAME_LABEL


def read_labels(message: Any) -> dict[str, str]:
    """Return the labels of a series or an exemplar of version 1.0 that have a value. Raises InvalidRecord."""
    pairs = message.labels[:]  # A slice of a repeated field is a list, which is faster to iterate over.
    return _check_labels({pair.name: pair.value for pair in pairs}, len(pairs), lambda: [pair.name for pair in pairs])


def pair_labels(texts: Sequence[str]) -> dict[str, str]:
    """Return the labels that have a value, from their alternating names and values. Raises InvalidRecord."""
    if len(texts) % 2:
        raise InvalidRecord("The references to the names and values of labels are not pairs")
    names = texts[::2]
    return _check_labels(dict(zip(names, texts[1::2], strict=True)), len(names), lambda: names)


def identify_series(labels: dict[str, str]) -> SeriesIdentity:
    """Return the identity of a series, and remove its metric from the labels. Raises InvalidRecord."""
    if not labels:
        raise InvalidRecord("The series has no labels")
    metric = labels.pop(NAME_LABEL, None)
    text = encode_json(labels)
    fingerprint = fingerprint_text("labels", text)
    if metric is not None:
        fingerprint ^= fingerprint_text("metric", metric.encode())
    return SeriesIdentity(series_id(encode_json(metric) + text), fingerprint, metric, frozenset(labels), text)


def _check_labels(labels: dict[str, str], count: int, list_names: Callable[[], Sequence[str]]) -> dict[str, str]:
    """Return the labels that have a value. Raises InvalidRecord if a name is empty, or ``count`` shows a repetition."""
    if len(labels) < count or "" in labels:
        names = [shorten(name) for name in list_names()[: limits.INGEST_ERRORS_MAX]]
        raise InvalidRecord(f"The name of a label is empty or repeated in {names}")
    return labels if all(labels.values()) else {name: value for name, value in labels.items() if value}
