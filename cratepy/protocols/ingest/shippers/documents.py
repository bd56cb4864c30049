"""Turns JSON documents into log records: their time, message and origin are taken out, and the rest are attributes.

Nested objects are flattened, so ``{"log": {"level": 1}}`` and ``{"log.level": 1}`` are the same, as in Elasticsearch,
and the keys are those that OTLP would have.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from cratepy import limits
from cratepy.protocols.ingest.fixed_tables import encode_json
from cratepy.protocols.ingest.shippers import usual_fields as usual
from cratepy.protocols.ingest.shippers.json_texts import NOT_JSON, parse_runs
from cratepy.protocols.ingest.shippers.parameters import FieldNames
from cratepy.protocols.ingest.shippers.records import (
    ERROR_ATTRIBUTE,
    ID_ATTRIBUTE,
    Fields,
    LogRecords,
    put_field,
    take_field,
)
from cratepy.protocols.ingest.shippers.times import read_time_ns

INDEX_FIELD: Final = "elasticsearch.index"
_TEXT_WARNING: Final = f"A line that is not a JSON object was stored as text, with the attribute {ERROR_ATTRIBUTE}"
_TIME_WARNING: Final = "A record without a time that can be read was stored with the time of its arrival"


class DocumentReader:
    """Adds the documents of one request to its records."""

    def __init__(self, records: LogRecords, names: FieldNames) -> None:
        self._records, self._names = records, names
        #: The number of each resource, by its index and the text of its fields.
        self._origins: dict[tuple[str | None, bytes], int] = {}

    def add(
        self,
        texts: Sequence[bytes],
        *,
        indexes: Sequence[str | None] | None = None,
        ids: Sequence[str | None] | None = None,
    ) -> None:
        """Add a record for each text, or count it as refused. ``indexes`` and ``ids`` are those of Elasticsearch."""
        for start, values in parse_runs(texts, self._records):
            own = slice(start, start + len(values))
            self._add_run(values, texts[own], indexes[own] if indexes else [None] * len(values), ids and ids[own])

    def _add_run(
        self, values: list[Any], texts: Sequence[bytes], indexes: Sequence[str | None], ids: Sequence[str | None] | None
    ) -> None:
        names = self._names
        documents = [
            (flatten(value) if dict in map(type, value.values()) else value) if type(value) is dict else {}
            for value in values
        ]
        present = set[str]().union(*documents)
        times_ns = take_field(
            documents, present, names.time or usual.TIME_FIELDS, partial(read_time_ns, names.time_unit_ns)
        )
        if None in times_ns:
            if names.time:
                take_field(documents, present, usual.TIME_FIELDS, partial(read_time_ns, None), found=times_ns)
            if None in times_ns:
                self._records.warn(_TIME_WARNING)
        bodies = take_field(documents, present, (*names.message, *usual.MESSAGE_FIELDS), usual.read_text)
        is_body_json = [False] * len(values)
        for index in [index for index, body in enumerate(bodies) if body is None] if None in bodies else ():
            bodies[index], is_body_json[index] = (
                texts[index].removesuffix(b"\r").decode(),
                values[index] is not NOT_JSON,
            )
            if type(values[index]) is not dict:
                documents[index][ERROR_ATTRIBUTE] = "not a JSON object"
                self._records.warn(_TEXT_WARNING)
        shared = {name for name in present if name in names.resource or usual.is_resource_field(name)}
        origins = list(map(partial(self._take_resource, shared), documents, indexes))
        for document, own_id in zip(documents, ids or (), strict=False):
            if own_id is not None:
                put_field(document, ID_ATTRIBUTE, own_id)
        self._records.add(
            documents, times_ns=times_ns, bodies=bodies, origins=origins, is_body_json=is_body_json, ids=ids
        )

    def _take_resource(self, shared: set[str], document: Fields, index: str | None) -> int:
        """Take the fields of the resource out of a document, and return the number of that resource."""
        fields = {name: document.pop(name) for name in shared.intersection(document)}
        if (origin := self._origins.get(key := (index, encode_json(fields)))) is None:
            if index is not None:
                put_field(fields, INDEX_FIELD, index)
            origin = self._origins[key] = self._records.add_resource(fields)
        return origin


def flatten(document: Fields) -> Fields:
    """Return a document with dotted names in place of nested objects, or unchanged if two names would be equal.

    An object stays one if it is empty, or if its name is so long that repeating it would multiply the record's size.
    """
    flat: Fields = {}
    return flat if _copy_flat(document, "", flat) == len(flat) else document


def _copy_flat(source: Fields, prefix: str, flat: Fields) -> int:
    """Copy the values of an object and of those within it, and return their number."""
    count = len(source)
    for key, value in source.items():
        if type(value) is dict and value and len(prefix) + len(key) < limits.LOG_FLAT_PREFIX_CHARS_MAX:
            count += _copy_flat(value, f"{prefix}{key}.", flat) - 1
        else:
            flat[prefix + key] = value
    return count
