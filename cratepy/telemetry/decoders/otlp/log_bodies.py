"""Reads the bodies of the OTLP log records that have no severity, such as the lines of a file that a Collector tails.

A body such as ``{"level":"error","user":"ann"}`` supplies the severity and attributes that its record lacks.
``UnreadRows`` serves the decoder that works record by record, and ``complete_columns`` the one that works on columns.

A record with a severity comes from a logging library or has been parsed on its way, and is stored as it is.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.details import extend_resource, find_details
from cratepy.protocols.log_reader.fields import Fields
from cratepy.protocols.log_reader.records import ReadRecords, read_records
from cratepy.protocols.log_reader.usual_fields import find_service
from cratepy.support.decoders import make_json_decoder
from cratepy.telemetry.decoders.fixed_tables import JSON_FACTOR, RecordCollector, Row, encode_json
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.types import lazy_compute as pc

#: The records of OTLP whose bodies are read together.
LOG_BODY_CHUNK_RECORDS: Final = 256

#: The memory of the columns of one resource and scope, apart from their texts.
_ORIGIN_BYTES: Final = 500
_SEVERITY_COLUMNS: Final = ("severity_text", "severity_number")
_ID_COLUMNS: Final = ("trace_id", "span_id")
_split_object: Final = make_json_decoder(dict[str, msgspec.Raw]).decode


class UnreadRows:
    """Collects the rows that lack a severity, and completes them in place, a chunk at a time."""

    def __init__(self, records: RecordCollector, context: ReadContext) -> None:
        self._records = records
        self._context = context
        self._rows: list[Row] = []
        self._times_ns: list[int | None] = []
        #: The index of each row among those of the request.
        self._indexes: list[int] = []

    def add(self, row: Row, time_ns: int) -> None:
        """Take the row that has just been collected, with its sender's time, which is 0 if there is none."""
        if row["body"] and self._context.reads_bodies:
            self._rows.append(row)
            self._indexes.append(len(self._records.get_shared_rows(LOGS)) - 1)
            self._times_ns.append(time_ns or None)
            if len(self._rows) == LOG_BODY_CHUNK_RECORDS:
                self.complete()

    def complete(self) -> None:
        """Fill the gaps of the rows that have been added since the last call."""
        if not (rows := self._rows):
            return
        bodies = [row["body"].decode() if row["is_body_json"] else row["body"] for row in rows]
        read, resources = _read_bodies(bodies, self._times_ns, self._context)
        self._extend_origins(read, resources)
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
        self._rows = []
        self._times_ns = []
        self._indexes = []

    def _extend_origins(self, read: ReadRecords, resources: dict[int, Fields]) -> None:
        """Give the rows whose lines name a host, a program or a service a resource with those."""
        origins = self._records.get_shared_rows(LOGS)
        known: dict[tuple[int, bytes], tuple[Row, Fields]] = {}
        replaced = {}
        for index, fields in resources.items():
            if self._rows[index]["is_body_json"]:
                continue
            origin = origins[self._indexes[index]]
            key = id(origin), encode_json(fields)
            if key not in known:
                self._context.allowance.take(_ORIGIN_BYTES + JSON_FACTOR * (len(origin["resource"]) + len(key[1])))
                resource, displaced = extend_resource(msgspec.json.decode(origin["resource"]), fields)
                service = origin["service"] or find_service(resource)
                known[key] = origin | {"resource": encode_json(resource), "service": service}, displaced
            replaced[self._indexes[index]], displaced = known[key]
            if displaced:
                read.body_fields[index] = displaced | read.body_fields[index]
        for index, origin in replaced.items():
            origins[index] = origin


def complete_columns(rows: pa.RecordBatch, times_ns: np.ndarray, context: ReadContext) -> pa.RecordBatch | None:
    """Return the rows with the severities and the ids that their bodies give, or None if a body gives more than that.

    ``times_ns`` is 0 for the rows to which the sender has given no time.
    """
    given = [rows[name] for name in _SEVERITY_COLUMNS if name in rows.schema.names]
    if not all(column.null_count for column in given) or "body" not in rows.schema.names or not context.reads_bodies:
        return rows
    is_unread = rows["body"].is_valid().to_numpy(zero_copy_only=False)
    for column in given:
        is_unread &= column.is_null().to_numpy(zero_copy_only=False)
    indexes = np.flatnonzero(is_unread)
    found: dict[str, list[Any]] = {name: [] for name in (*_SEVERITY_COLUMNS, *_ID_COLUMNS)}
    for start in range(0, len(indexes), LOG_BODY_CHUNK_RECORDS):
        chunk = indexes[start : start + LOG_BODY_CHUNK_RECORDS]
        sent_ns = [time_ns or None for time_ns in times_ns[chunk].tolist()]
        read, _ = _read_bodies(rows["body"].take(chunk).to_pylist(), sent_ns, context)
        if read.body_fields or read.times_ns != sent_ns:
            return None
        found["severity_text"] += read.severity_texts
        found["severity_number"] += read.severity_numbers
        found["trace_id"] += read.trace_ids
        found["span_id"] += read.span_ids
    columns = dict(zip(rows.schema.names, rows.columns, strict=True))
    lacks_ids = is_unread.copy()
    for name in columns.keys() & _ID_COLUMNS:
        lacks_ids &= columns[name].is_null().to_numpy(zero_copy_only=False)
    for name, values in found.items():
        if any(values):
            kind = LOGS.columns[name].arrow
            is_filled = lacks_ids if name in _ID_COLUMNS else is_unread
            known = columns.get(name, pa.nulls(len(rows), kind))
            columns[name] = pc.replace_with_mask(known, is_filled, pa.array(values, kind).filter(is_filled[indexes]))
    return pa.record_batch({name: columns[name] for name in LOGS.columns if name in columns})


def _read_bodies(
    bodies: list[str], times_ns: list[int | None], context: ReadContext
) -> tuple[ReadRecords, dict[int, Fields]]:
    """Return the records of some bodies, and the fields for their resources."""
    read = read_records([{} for _ in bodies], bodies, times_ns, context)
    details = find_details(read, context)
    details.add_to(read)
    return read, details.resources
