"""Reads the bodies of the OTLP log records that have no severity, such as the lines of a file that a Collector tails.

A body such as ``{"level":"error","user":"ann"}`` supplies the severity and attributes that its record lacks.
``UnreadRows`` serves the decoder that works record by record, and ``add_severities`` the one that works on columns.

A record with a severity comes from a logging library or has been parsed on its way, and is stored as it is.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.records import ReadRecords, read_records
from cratepy.support.decoders import make_json_decoder
from cratepy.telemetry.decoders.fixed_tables import JSON_FACTOR, Row, encode_json
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.types import lazy_compute as pc

#: The records of OTLP whose bodies are read together.
LOG_BODY_CHUNK_RECORDS: Final = 256

_SEVERITY_COLUMNS: Final = ("severity_text", "severity_number")
_split_object: Final = make_json_decoder(dict[str, msgspec.Raw]).decode


class UnreadRows:
    """Collects the rows that lack a severity, and completes them in place, a chunk at a time."""

    def __init__(self, context: ReadContext) -> None:
        self._context = context
        self._rows: list[Row] = []
        self._times_ns: list[int | None] = []

    def add(self, row: Row, time_ns: int) -> None:
        """Take a row with its sender's time, which is 0 if there is none."""
        if row["body"] and self._context.reads_bodies:
            self._rows.append(row)
            self._times_ns.append(time_ns or None)
            if len(self._rows) == LOG_BODY_CHUNK_RECORDS:
                self.complete()

    def complete(self) -> None:
        """Fill the gaps of the rows that have been added since the last call."""
        if not (rows := self._rows):
            return
        bodies = [row["body"].decode() if row["is_body_json"] else row["body"] for row in rows]
        read = _read_bodies(bodies, self._times_ns, self._context)
        for index, row in enumerate(rows):
            row["severity_text"], row["severity_number"] = read.severity_texts[index], read.severity_numbers[index]
            if time_ns := read.times_ns[index]:
                row["time"] = time_ns // 1000
            if row["trace_id"] is None and row["span_id"] is None:
                row["trace_id"], row["span_id"] = read.trace_ids[index], read.span_ids[index]
            # The sender of a map has chosen which of its values are attributes.
            if not row["is_body_json"] and (fields := read.body_fields.get(index)):
                row["attributes"] = encode_json(fields | _split_object(row["attributes"]))
                self._context.allowance.take(JSON_FACTOR * len(row["attributes"]))
        self._rows, self._times_ns = [], []


def add_severities(rows: pa.RecordBatch, times_ns: np.ndarray, context: ReadContext) -> pa.RecordBatch | None:
    """Return the rows with the severities that their bodies give. Return None if a body gives more than that.

    ``times_ns`` is 0 for the rows to which the sender has given no time.
    """
    given = [rows[name] for name in _SEVERITY_COLUMNS if name in rows.schema.names]
    if not all(column.null_count for column in given) or "body" not in rows.schema.names or not context.reads_bodies:
        return rows
    is_unread = rows["body"].is_valid().to_numpy(zero_copy_only=False)
    for column in given:
        is_unread &= column.is_null().to_numpy(zero_copy_only=False)
    indexes, found = np.flatnonzero(is_unread), (list[Any](), list[Any]())
    for start in range(0, len(indexes), LOG_BODY_CHUNK_RECORDS):
        chunk = indexes[start : start + LOG_BODY_CHUNK_RECORDS]
        sent_ns = [time_ns or None for time_ns in times_ns[chunk].tolist()]
        read = _read_bodies(rows["body"].take(chunk).to_pylist(), sent_ns, context)
        if read.body_fields or read.times_ns != sent_ns:
            return None
        found[0].extend(read.severity_texts)
        found[1].extend(read.severity_numbers)
    columns = dict(zip(rows.schema.names, rows.columns, strict=True))
    for name, values in zip(_SEVERITY_COLUMNS, found, strict=True):
        if any(values):
            kind = LOGS.columns[name].arrow
            known = columns.get(name, pa.nulls(len(rows), kind))
            columns[name] = pc.replace_with_mask(known, is_unread, pa.array(values, kind))
    return pa.record_batch({name: columns[name] for name in LOGS.columns if name in columns})


def _read_bodies(bodies: list[str], times_ns: list[int | None], context: ReadContext) -> ReadRecords:
    return read_records([{} for _ in bodies], bodies, times_ns, context)
