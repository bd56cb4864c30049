"""Gives the rows of OTLP's data points their attributes and the ids of their series, many at a time.

A metric has only a few points, and a lookup in the cache of series has a fixed cost. The rows of several metrics are
therefore collected first, and completed together.
"""

from __future__ import annotations

from dataclasses import field
from typing import Final

from cratepy import limits
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.series import KeyByKey, hash_series
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.fixed_tables import JSON_FACTOR, Row
from cratepy.telemetry.decoders.otlp.attributes import EncodedAttributes, convert_point_attributes
from cratepy.telemetry.decoders.series_cache import KnownSeries

#: The most memory that a byte of attributes takes while it is converted. JSON spells a control character in six.
_CONVERSION_FACTOR: Final = 18


@dataclass(slots=True)
class _WaitingRows:
    """Rows that lack their attributes and their series' id. Each list has an item for each row."""

    rows: list[Row] = field(default_factory=list)
    metric_ids: list[int] = field(default_factory=list)
    #: The attributes, as they were sent or as JSON.
    attributes: list[bytes] = field(default_factory=list)
    size_bytes: int = 0


class PointSeries:
    """Sets the columns ``attributes`` and ``series_id`` in rows. Its methods raise like ``Allowance.take``."""

    def __init__(self, cache: KnownSeries, allowance: Allowance) -> None:
        self._cache = cache
        self._allowance = allowance
        self._waiting: dict[KeyByKey | None, _WaitingRows] = {}

    def add(self, rows: list[Row], metric_id: int, attributes: list[bytes], reader: KeyByKey | None) -> None:
        """Complete some rows of one metric, now or in :meth:`finish`.

        ``reader`` converts their attributes. If it is None, they are JSON texts already.
        """
        waiting = self._waiting.get(reader) or self._waiting.setdefault(reader, _WaitingRows())
        waiting.rows += rows
        waiting.metric_ids += [metric_id] * len(rows)
        waiting.attributes += attributes
        waiting.size_bytes += sum(map(len, attributes))
        if waiting.size_bytes >= limits.INGEST_PARSE_CHUNK_BYTES:
            self._complete(self._waiting.pop(reader), reader)

    def finish(self) -> None:
        """Complete all rows that are still waiting."""
        for reader, waiting in self._waiting.items():
            self._complete(waiting, reader)
        self._waiting.clear()

    def _complete(self, waiting: _WaitingRows, reader: KeyByKey | None) -> None:
        texts = waiting.attributes
        if reader is not None:
            with self._allowance.borrow(_CONVERSION_FACTOR * waiting.size_bytes):
                texts = convert_point_attributes(EncodedAttributes(waiting.attributes, reader), self._cache)
            self._allowance.take(JSON_FACTOR * sum(map(len, texts)))
        # This text decides the stored id, so it never changes.
        ids = hash_series(map(b"%d %b".__mod__, zip(waiting.metric_ids, texts, strict=True)))
        for row, text, series_id in zip(waiting.rows, texts, ids.tolist(), strict=True):
            row["attributes"] = text
            row["series_id"] = series_id
