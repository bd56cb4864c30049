"""Collects the log records of a shipper's request column by column, and builds their batch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import repeat
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.protocols.decoding.batches import (
    Batch,
    FlatRows,
    Outcome,
    SentRecords,
    count_nested_values,
    digest_request,
    json_column,
    table_name,
)
from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.details import extend_resource, find_details
from cratepy.protocols.log_reader.fields import Fields, has_long_number, spell_long_integers
from cratepy.protocols.log_reader.records import ReadRecords
from cratepy.telemetry.decoders.fixed_tables import JSON_FACTOR, ColumnRows, InvalidRecord, RecordCollector, encode_json
from cratepy.telemetry.decoders.object_examples import ObjectExamples
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.telemetry.decoders.shippers.parameters import Target

#: The attribute that says why a line is stored as text, and the one for the sender's id of a record.
ERROR_ATTRIBUTE: Final = "log.parse_error"
ID_ATTRIBUTE: Final = "log.record.uid"
#: The memory of a record apart from its texts, in Python and in Arrow together.
_RECORD_BYTES: Final = 600
_RESOURCE_BYTES: Final = 300
_COLUMNS: Final = ("severity_number", "severity_text", "body", "is_body_json", "attributes", "trace_id", "span_id")


class LogRecords:
    """The records of one request. Its methods raise like those of `RecordCollector`."""

    def __init__(self, target: Target) -> None:
        self.allowance = target.allowance
        self.context = ReadContext(
            now_us=target.now_us,
            allowance=target.allowance,
            reads_bodies=target.reads_bodies,
            reads_details=target.reads_details,
            is_fluent_bit=target.is_fluent_bit,
        )
        self._target = target
        self._collector = RecordCollector(target.schema, LOGS, target.allowance)
        self.outcome = self._collector.outcome
        self._columns: dict[str, list[Any]] = {name: [] for name in _COLUMNS}
        self._positions: list[int] = []
        #: The time of each record or 0, the sender's id of each, and the number of each one's resource.
        self._times_ns: list[int] = []
        self._ids: list[str | None] = []
        self._origins: list[int] = []
        #: The indexes of the records whose times cannot prove a retry.
        self._unproven: list[int] = []
        #: The JSON text, the service and the severity of each resource.
        self._resources: list[bytes] = []
        self._services: list[str | None] = []
        self._severities: list[str | None] = []
        #: What the fields of a line make of a resource: the number of another one, and attributes.
        self._extended: dict[tuple[int, bytes], tuple[int, Fields]] = {}
        #: For the stretches of records that have both ids and details: their columns and resources without the details.
        self._without_details: list[tuple[slice, dict[str, list[Any]], Sequence[int]]] = []
        self._attribute_examples, self._resource_examples = (ObjectExamples(self.allowance) for _ in range(2))

    def add_resource(self, fields: Fields) -> int:
        """Add a resource, and return its number. As in OTLP, it gets the name of its service as ``service.name``."""
        if (service := usual.find_service(fields)) is not None:
            fields.setdefault("service.name", service)
        (text,) = _encode_objects(objects := [fields])
        self._resource_examples.add(objects, len(text))
        self.allowance.take(_RESOURCE_BYTES + (JSON_FACTOR + 1) * len(text))
        self._resources.append(text)
        self._services.append(service)
        self._severities.append(
            next(filter(None, map(usual.read_severity, map(fields.get, usual.MOVED_SEVERITY_FIELDS))), None)
        )
        return len(self._resources) - 1

    def list_severities(self, origins: Sequence[int]) -> list[str | None]:
        """Return the severities that the resources with these numbers name."""
        return list(map(self._severities.__getitem__, origins))

    def add(self, read: ReadRecords, *, origins: Sequence[int], ids: Sequence[str | None] | None = None) -> None:
        """Add the next records. ``origins`` has the numbers of their resources."""
        if details := find_details(read, self.context):
            if ids and any(ids):
                self._keep_without_details(read, origins)
            details.add_to(read)
            origins = self._extend_resources(read, origins, details.resources)
        attributes, count = read.merge_body_fields(), len(origins)
        last = self._collector.advance(count)
        columns = self._columns
        columns["severity_text"] += read.severity_texts
        columns["severity_number"] += read.severity_numbers
        columns["trace_id"] += read.trace_ids
        columns["span_id"] += read.span_ids
        encoded = _encode_objects(attributes)
        self.allowance.take(_RECORD_BYTES * count + JSON_FACTOR * (text_bytes := sum(map(len, encoded))))
        self._attribute_examples.add(attributes, text_bytes)
        columns["attributes"] += encoded
        columns["body"] += read.bodies
        columns["is_body_json"] += read.is_body_json
        self._times_ns += [time_ns or 0 for time_ns in read.times_ns]
        if read.sent_ns != read.times_ns:
            # Any time tells apart the records that have one id.
            proofs = enumerate(zip(read.sent_ns, ids or repeat(None), strict=False), len(self._ids))
            self._unproven += [index for index, proof in proofs if not any(proof)]
        self._ids += ids or repeat(None, count)
        self._origins += origins
        self._positions += range(last - count + 1, last + 1)

    def _keep_without_details(self, read: ReadRecords, origins: Sequence[int]) -> None:
        """Remember the values of the next records that their details may change."""
        attributes = _encode_objects(read.merge_body_fields())
        self.allowance.take(JSON_FACTOR * sum(map(len, attributes)) + sum(map(len, read.bodies)))
        columns: dict[str, list[Any]] = {
            "attributes": attributes,
            "severity_text": read.severity_texts.copy(),
            "severity_number": read.severity_numbers.copy(),
            "trace_id": read.trace_ids.copy(),
            "span_id": read.span_ids.copy(),
        }
        start = len(self._origins)
        self._without_details.append((slice(start, start + len(origins)), columns, origins))

    def _extend_resources(self, read: ReadRecords, origins: Sequence[int], resources: dict[int, Fields]) -> list[int]:
        """Return the numbers of the records' resources after the fields of their lines have been added to those."""
        extended = list(origins)
        for index, fields in resources.items():
            key = origins[index], encode_json(fields)
            if key not in self._extended:
                resource, displaced = extend_resource(msgspec.json.decode(self._resources[origins[index]]), fields)
                self._extended[key] = self.add_resource(resource), displaced
            extended[index], displaced = self._extended[key]
            if displaced:
                read.body_fields[index] = displaced | read.body_fields[index]
        return extended

    def refuse(self, error: InvalidRecord | CrateError) -> None:
        """Count the next record as refused."""
        self.allowance.take(_RECORD_BYTES)
        if isinstance(error, InvalidRecord):
            self._collector.refuse(error)
        else:
            self.outcome.refuse([self._collector.advance(1)], error, table=table_name(self._target.schema, LOGS.name))

    def warn(self, warning: str) -> None:
        """Add a warning to the outcome, unless it has that one."""
        if warning not in self.outcome.warnings:
            self.outcome.warnings.append(warning)

    def build_batches(self, body: bytes) -> tuple[list[Batch], Outcome]:
        """Return the batch of the records that came from this body, and the outcome that counts the refused ones."""
        target, times_ns = self._target, self._times_ns.copy()
        built = self._build_batches([time_ns // 1000 if time_ns else target.now_us for time_ns in times_ns])
        for index in self._unproven:
            times_ns[index] = 0
        ids = self._ids if any(self._ids) else None
        if not built or (target.shares_times and ids is None and len(set(times_ns)) == 1):
            return built, self.outcome  # An equal request can have the next lines.
        (batch,) = built
        assert batch.positions is not None
        identifying_rows = self._build_identifying_rows()
        if len(batch.positions) < len(times_ns):
            kept = np.array(self._positions).searchsorted(batch.positions).tolist()
            times_ns, ids = [times_ns[index] for index in kept], ids and [ids[index] for index in kept]
            identifying_rows = identifying_rows and identifying_rows.take(kept)
        sent = SentRecords(
            digest=digest_request(body, *target.context),
            times_ns=np.array(times_ns, np.int64),
            ids=ids,
            identifying_rows=identifying_rows,
        )
        return [replace(batch, sent=sent)], self.outcome

    def _build_identifying_rows(self) -> pa.RecordBatch | None:
        """Return the ``identifying_rows`` of `SentRecords`. Their times do not count."""
        if not self._without_details:
            return None
        columns = {name: values.copy() for name, values in self._columns.items()}
        origins = self._origins.copy()
        for stretch, kept_columns, kept_origins in self._without_details:
            origins[stretch] = kept_origins
            for name, values in kept_columns.items():
                columns[name][stretch] = values
        return self._build_columns([0] * len(origins), columns, origins)

    def _build_batches(self, times_us: list[int]) -> list[Batch]:
        target, collector = self._target, self._collector
        # A retry of records with ids is recognized by their columns.
        tuples_max = 0 if any(self._ids) else target.tuples_max
        if times_us and LOGS.find_key(target.keys):
            # Only rows can be compared by the key that a user has given the table.
            self.allowance.take(_RECORD_BYTES * len(times_us))
            columns = self._list_columns(times_us)
            rows = [dict(zip(columns, values, strict=True)) for values in zip(*columns.values(), strict=True)]
            collector.add_rows(LOGS, rows, self._positions)
        elif times_us and collector.is_small(tuples_max):
            return [collector.make_tuples(LOGS, self._list_columns(times_us), self._positions)]
        elif times_us:
            batch = self._build_columns(times_us, self._columns, self._origins)
            positions = np.array(self._positions)
            collector.add_columns(
                LOGS, ColumnRows(rows=batch, positions=positions, conflicts=np.arange(0), flat=self._describe(batch))
            )
        return collector.build_batches(target.keys, tuples_max=tuples_max)

    def _list_columns(self, times_us: list[int]) -> dict[str, list[Any]]:
        return self._columns | {
            "time": times_us,
            "service": list(map(self._services.__getitem__, self._origins)),
            "resource": list(map(self._resources.__getitem__, self._origins)),
            "scope": [b"{}"] * len(times_us),
        }

    def _build_columns(
        self, times_us: list[int], columns: dict[str, list[Any]], resource_numbers: list[int]
    ) -> pa.RecordBatch:
        origins = np.array(resource_numbers, np.int32)
        services = pa.array(self._services, pa.string()).dictionary_encode()
        arrays = {
            "time": pa.array(times_us, LOGS.columns["time"].arrow),
            "service": services.take(origins),
            "resource": json_column(self._resources, origins),
            "scope": json_column([b"{}"], np.zeros_like(origins)),
            "attributes": json_column(columns["attributes"], np.arange(len(origins), dtype=np.int32)),
        }
        for name, values in columns.items():
            if name not in arrays:
                arrays[name] = pa.array(values, LOGS.columns[name].arrow)
        used = (name for name in LOGS.columns if name in arrays and arrays[name].null_count < len(origins))
        return pa.RecordBatch.from_pydict({name: arrays[name] for name in used})

    def _describe(self, rows: pa.RecordBatch) -> FlatRows:
        counts = np.bincount(self._origins, minlength=len(self._resources))
        # The service is in the resource's text too.
        shared_bytes = 2 * int(counts @ list(map(len, self._resources)))
        shared_values = int(counts @ list(map(count_nested_values, self._resources)))
        objects = {"attributes": self._attribute_examples, "resource": self._resource_examples}
        for examples in objects.values():
            examples.sum_up()
        return FlatRows(
            text_bytes=rows.nbytes + shared_bytes,
            keys={name: frozenset(examples.keys) for name, examples in objects.items()} | {"scope": frozenset[str]()},
            examples={name: examples.list_examples() for name, examples in objects.items()} | {"scope": [{}]},
            nested_values=self._attribute_examples.nested_values + shared_values,
        )


def _encode_objects(objects: list[Fields]) -> list[bytes]:
    """Return the JSON texts of objects. An integer beyond 64 bits becomes a string, also in the list."""
    texts = list(map(encode_json, objects))
    if has_long_number(b"".join(texts)):
        for index, text in enumerate(texts):
            if has_long_number(text):
                objects[index] = spell_long_integers(objects[index])
                texts[index] = encode_json(objects[index])
    return texts
