"""Turns JSON documents into log records: their time, message and origin are taken out, and the rest are attributes.

Nested objects are flattened, so ``{"log": {"level": 1}}`` and ``{"log.level": 1}`` are the same, as in Elasticsearch,
and the keys are those that OTLP would have.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain, repeat
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.protocols.ingest.fixed_tables import encode_json
from cratepy.protocols.ingest.shippers import usual_fields as usual
from cratepy.protocols.ingest.shippers.json_texts import NOT_JSON, parse_chunks
from cratepy.protocols.ingest.shippers.parameters import FieldNames
from cratepy.protocols.ingest.shippers.records import (
    ERROR_ATTRIBUTE,
    ID_ATTRIBUTE,
    Fields,
    LogRecords,
    put_field,
    take_field,
)
from cratepy.protocols.ingest.shippers.times import read_times_ns

INDEX_FIELD: Final = "elasticsearch.index"
#: Stands for a field that a document lacks. It has a text that no value of JSON has.
_MISSING: Final = msgspec.Raw(b"?")
#: The fields that may be looked for in documents, for each field that they have.
_LOOKUPS_PER_FIELD: Final = 8
_NAME_BYTES: Final = 64
_TEXT_WARNING: Final = f"A line that is not a JSON object was stored as text, with the attribute {ERROR_ATTRIBUTE}"
_TIME_WARNING: Final = "A record without a time that can be read was stored with the time of its arrival"


class DocumentReader:
    """Adds the documents of one request to its records."""

    def __init__(self, records: LogRecords, names: FieldNames) -> None:
        self._records, self._names = records, names
        #: The number of each resource, by the names of its fields and the text of its index and values.
        self._origins: dict[tuple[str, ...], dict[bytes, int]] = {}

    def add(
        self,
        texts: Sequence[bytes],
        *,
        indexes: Sequence[str | None] | None = None,
        ids: Sequence[str | None] | None = None,
    ) -> None:
        """Add a record for each text, or count it as refused. ``indexes`` and ``ids`` are those of Elasticsearch."""
        for start, values in parse_chunks(texts, self._records):
            chunk = slice(start, start + len(values))
            self._add_chunk(
                values, texts[chunk], indexes[chunk] if indexes else [None] * len(values), ids and ids[chunk]
            )

    def _add_chunk(
        self, values: list[Any], texts: Sequence[bytes], indexes: Sequence[str | None], ids: Sequence[str | None] | None
    ) -> None:
        names = self._names
        documents = flatten_all([value if type(value) is dict else {} for value in values])
        present = set[str]().union(*documents)
        times_ns = take_field(
            documents, present, names.time or usual.TIME_FIELDS, partial(read_times_ns, names.time_unit_ns)
        )
        if None in times_ns:
            if names.time:
                take_field(documents, present, usual.TIME_FIELDS, partial(read_times_ns, None), found=times_ns)
            if None in times_ns:
                self._records.warn(_TIME_WARNING)
        bodies = take_field(documents, present, (*names.message, *usual.MESSAGE_FIELDS), usual.read_texts)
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
        origins = self._take_resources(documents, sorted(shared), indexes)
        for document, given_id in zip(documents, ids or (), strict=False):
            if given_id is not None:
                put_field(document, ID_ATTRIBUTE, given_id)
        self._records.add(
            documents, times_ns=times_ns, bodies=bodies, origins=origins, is_body_json=is_body_json, ids=ids
        )

    def _take_resources(self, documents: list[Fields], names: list[str], indexes: Sequence[str | None]) -> list[int]:
        """Take the named fields out of the documents, and return the number of each one's resource."""
        if len(names) * len(documents) > _LOOKUPS_PER_FIELD * (sum(map(len, documents)) + len(documents)):
            # The documents have few of the names in common.
            origins, wanted, middle = list[int](), set(names), len(documents) // 2
            for half in (slice(middle), slice(middle, None)):
                field_names = sorted(wanted.intersection(chain.from_iterable(documents[half])))
                origins += self._take_resources(documents[half], field_names, indexes[half])
            return origins
        columns = [list(map(dict.pop, documents, repeat(name), repeat(_MISSING))) for name in names]
        rows = list(zip(indexes, *columns, strict=True))
        texts, known = list(map(encode_json, rows)), self._origins.setdefault(tuple(names), {})
        for text, row in dict(zip(texts, rows, strict=True)).items():
            if text not in known:
                self._records.allowance.take(len(text) + _NAME_BYTES * len(names))
                fields = {name: value for name, value in zip(names, row[1:], strict=True) if value is not _MISSING}
                if row[0] is not None:
                    put_field(fields, INDEX_FIELD, row[0])
                known[text] = self._records.add_resource(fields)
        return list(map(known.__getitem__, texts))


def flatten_all(documents: list[Fields]) -> list[Fields]:
    """Return the documents with dotted names in place of nested objects."""
    if dict not in set(map(type, chain.from_iterable(map(dict.values, documents)))):
        return documents
    return list(map(_flatten, documents))


def _flatten(document: Fields) -> Fields:
    """Return a document with dotted names, or unchanged if two names would be equal.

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
