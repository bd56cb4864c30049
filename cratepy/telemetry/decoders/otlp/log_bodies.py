"""Reads the bodies of the OTLP log records that have no severity, such as the lines of a file that a Collector tails.

A body such as ``{"level":"error","user":"ann"}`` supplies the severity and attributes that its record lacks.
``UnreadRows`` serves the decoder that works record by record, and ``complete_columns`` the one that works on columns.

A record with a severity comes from a logging library or has been parsed on its way, and is stored as it is.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import BodyTooLarge
from cratepy.protocols.decoding.batches import FlatRows, json_column
from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.details import extend_resource, find_details
from cratepy.protocols.log_reader.fields import Fields
from cratepy.protocols.log_reader.records import ReadRecords, read_records
from cratepy.protocols.log_reader.usual_fields import find_service
from cratepy.support.decoders import make_json_decoder
from cratepy.telemetry.decoders.fixed_tables import JSON_FACTOR, RecordCollector, Row, build_texts, encode_json
from cratepy.telemetry.decoders.object_examples import ObjectExamples
from cratepy.telemetry.decoders.otlp.log_columns import LogColumns
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.types import lazy_compute as pc

#: The records of OTLP whose bodies are read together.
LOG_BODY_CHUNK_RECORDS: Final = 256

#: The memory of the columns of one resource and scope, apart from their texts.
_ORIGIN_BYTES: Final = 500
#: The same for a row whose objects are held in lists.
_ROW_BYTES: Final = 150
_SEVERITY_COLUMNS: Final = ("severity_text", "severity_number")
_ID_COLUMNS: Final = ("trace_id", "span_id")
_split_object: Final = make_json_decoder(dict[str, msgspec.Raw]).decode


class UnreadRows:
    """Collects the rows that lack a severity, and completes them in place, a chunk at a time."""

    def __init__(self, records: RecordCollector, context: ReadContext) -> None:
        self._records = records
        self._resources = _Resources(context)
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
        # Neighbours have to share their origin. The entries keep the earlier origins alive, and so their ids valid.
        known: dict[tuple[int, str], tuple[Row, Row]] = {}
        for index, fields in resources.items():
            if not self._rows[index]["is_body_json"]:
                origin = origins[self._indexes[index]]
                resource, service = self._resources.extend(origin["resource"], fields, read.body_fields[index])
                if (id(origin), resource) not in known:
                    changes = {"resource": resource.encode(), "service": origin["service"] or service}
                    known[id(origin), resource] = origin, origin | changes
                origins[self._indexes[index]] = known[id(origin), resource][1]


class _Resources:
    """Adds the fields of lines to resources, once for each distinct pair."""

    def __init__(self, context: ReadContext) -> None:
        self._allowance = context.allowance
        self._known: dict[tuple[str | bytes, bytes], tuple[str, str | None, Fields]] = {}
        #: The values that have been added to some resource.
        self.added: list[Fields] = []

    def extend(self, text: str | bytes, fields: Fields, attributes: Fields) -> tuple[str, str | None]:
        """Return the JSON text and the service of an extended resource. What does not fit joins the attributes."""
        key = text, encode_json(fields)
        if key not in self._known:
            self._allowance.take(_ORIGIN_BYTES + (JSON_FACTOR + 1) * (len(text) + len(key[1])))
            given = msgspec.json.decode(text)
            resource, displaced = extend_resource(given, fields)
            self.added.append({name: value for name, value in resource.items() if name not in given})
            self._known[key] = encode_json(resource).decode(), find_service(resource), displaced
        extended, service, displaced = self._known[key]
        if displaced:
            attributes.update(displaced | attributes)
        return extended, service


def complete_columns(decoded: LogColumns, context: ReadContext) -> tuple[pa.RecordBatch, FlatRows] | None:
    """Return the rows with what their bodies give, and their description.

    Return None if they have to be decoded record by record, because a body gives a time, or for lack of memory.
    """
    used_before = context.allowance.used_bytes
    try:
        completed = _complete_columns(decoded, context)
    except BodyTooLarge:
        completed = None
    if completed is None:
        context.allowance.used_bytes = used_before
    return completed


def _complete_columns(decoded: LogColumns, context: ReadContext) -> tuple[pa.RecordBatch, FlatRows] | None:
    rows = decoded.rows
    is_unread = _are_missing(rows, _SEVERITY_COLUMNS) & ~_are_missing(rows, ("body",))
    if not context.reads_bodies or not is_unread.any():
        return rows, decoded.flat
    times_ns = decoded.times_ns | decoded.observed_ns  # Zero where the sender has given neither time.
    indexes = np.flatnonzero(is_unread)
    found: dict[str, list[Any]] = {name: [] for name in (*_SEVERITY_COLUMNS, *_ID_COLUMNS)}
    objects: _ObjectColumns | None = None
    for start in range(0, len(indexes), LOG_BODY_CHUNK_RECORDS):
        chunk = indexes[start : start + LOG_BODY_CHUNK_RECORDS]
        sent_ns = [time_ns or None for time_ns in times_ns[chunk].tolist()]
        read, resources = _read_bodies(rows["body"].take(chunk).to_pylist(), sent_ns, context)
        if read.times_ns != sent_ns:
            return None
        if read.body_fields:
            objects = objects or _ObjectColumns(rows, context)
            objects.add(chunk.tolist(), read, resources)
        found["severity_text"] += read.severity_texts
        found["severity_number"] += read.severity_numbers
        found["trace_id"] += read.trace_ids
        found["span_id"] += read.span_ids
    columns = dict(zip(rows.schema.names, rows.columns, strict=True))
    flat = decoded.flat
    lacks_ids = is_unread & _are_missing(rows, _ID_COLUMNS)
    for name, values in found.items():
        if any(values):
            kind = LOGS.columns[name].arrow
            is_filled = lacks_ids if name in _ID_COLUMNS else is_unread
            added = pa.array(values, kind).filter(is_filled[indexes])
            columns[name] = pc.replace_with_mask(columns.get(name, pa.nulls(len(rows), kind)), is_filled, added)
            flat = replace(flat, text_bytes=flat.text_bytes + added.nbytes)
    if objects is not None:
        columns |= objects.build_columns()
        flat = objects.describe(flat)
    used = (name for name in LOGS.columns if name in columns and columns[name].null_count < len(rows))
    return pa.record_batch({name: columns[name] for name in used}), flat


def _are_missing(rows: pa.RecordBatch, names: tuple[str, ...]) -> np.ndarray:
    """Return a mask of the rows that have none of these columns."""
    is_missing: np.ndarray = np.ones(len(rows), bool)
    for name in set(names).intersection(rows.schema.names):
        is_missing &= rows[name].is_null().to_numpy(zero_copy_only=False)
    return is_missing


class _ObjectColumns:
    """The attributes, the resources and the services of all rows, while the fields of their bodies are added."""

    def __init__(self, rows: pa.RecordBatch, context: ReadContext) -> None:
        self._allowance = context.allowance
        self._allowance.take(_ROW_BYTES * len(rows) + JSON_FACTOR * rows["attributes"].nbytes)
        self._is_body_json = rows["is_body_json"].to_pylist()
        self._values = {name: _list_texts(rows, name) for name in ("attributes", "resource", "service")}
        self._resources = _Resources(context)
        self._examples = ObjectExamples(context.allowance)
        self._added_bytes = 0

    def add(self, rows: list[int], read: ReadRecords, resources: dict[int, Fields]) -> None:
        """Add the fields that have been read from the bodies of the rows with these indexes."""
        attributes, resource_texts, services = self._values.values()
        added = []
        added_bytes = 0
        for index, fields in read.body_fields.items():
            row = rows[index]
            if self._is_body_json[row]:
                continue
            if index in resources:
                resource_texts[row], service = self._resources.extend(resource_texts[row], resources[index], fields)
                services[row] = services[row] or service
                self._added_bytes += 2 * len(resource_texts[row].encode())  # The service is in that text too.
            given = _split_object(attributes[row])
            attributes[row] = encode_json(fields | given)
            added_bytes += len(attributes[row])
            for name in given:
                fields.pop(name, None)
            added.append(fields)
        self._allowance.take(JSON_FACTOR * added_bytes)
        self._examples.add(added, added_bytes)
        self._added_bytes += added_bytes

    def build_columns(self) -> dict[str, pa.Array]:
        """Return the three columns."""
        attributes = self._values["attributes"]
        columns = {"attributes": json_column(attributes, np.arange(len(attributes), dtype=np.int32))}
        for name in ("resource", "service"):
            if self._resources.added and any(self._values[name]):
                columns[name] = build_texts(self._values[name], LOGS.columns[name], np.arange(len(attributes)))
        return columns

    def describe(self, flat: FlatRows) -> FlatRows:
        """Return the description of the rows, given that without the fields of their bodies."""
        self._examples.sum_up()
        added = {"attributes": self._examples.list_examples(), "resource": self._resources.added}
        return FlatRows(
            text_bytes=flat.text_bytes + self._added_bytes,
            keys={name: keys.union(*added.get(name, ())) for name, keys in flat.keys.items()},
            examples={name: [*examples, *added.get(name, ())] for name, examples in flat.examples.items()},
            nested_values=flat.nested_values + self._examples.nested_values,
        )


def _list_texts(rows: pa.RecordBatch, name: str) -> list[Any]:
    """Return the values of a dictionary column, which may be missing. Equal ones stay one object."""
    if name not in rows.schema.names:
        return [None] * len(rows)
    entries = rows[name].dictionary
    texts = [*(entries.storage if isinstance(entries, pa.ExtensionArray) else entries).to_pylist(), None]
    return list(map(texts.__getitem__, rows[name].indices.fill_null(-1).to_numpy().tolist()))


def _read_bodies(
    bodies: list[str], times_ns: list[int | None], context: ReadContext
) -> tuple[ReadRecords, dict[int, Fields]]:
    """Return the records of some bodies, and the fields for their resources."""
    read = read_records([{} for _ in bodies], bodies, times_ns, context)
    details = find_details(read, context)
    details.add_to(read)
    return read, details.resources
