"""Adds JSON documents to the records of a request, and gives those from one origin the same resource."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, repeat
from typing import Any, Final

import msgspec

from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.context import FieldNames
from cratepy.protocols.log_reader.fields import Fields, put_field
from cratepy.protocols.log_reader.records import read_documents
from cratepy.telemetry.decoders.fixed_tables import encode_json
from cratepy.telemetry.decoders.shippers.json_texts import NOT_JSON, parse_chunks
from cratepy.telemetry.decoders.shippers.records import ERROR_ATTRIBUTE, ID_ATTRIBUTE, LogRecords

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
        read = read_documents(values, lambda at: texts[at].removesuffix(b"\r").decode(), names, self._records.context)
        documents = read.attributes
        if None in read.times_ns:
            self._records.warn(_TIME_WARNING)
        for index, value in enumerate(values) if None in read.sent_ns else ():
            if type(value) is not dict:
                documents[index][ERROR_ATTRIBUTE], read.is_body_json[index] = "not a JSON object", value is not NOT_JSON
                self._records.warn(_TEXT_WARNING)
        shared = {name for name in read.names if name in names.resource or usual.is_resource_field(name)}
        origins = self._take_resources(documents, sorted(shared), indexes)
        for document, given_id in zip(documents, ids or (), strict=False):
            if given_id is not None:
                put_field(document, ID_ATTRIBUTE, given_id)
        self._records.add(read, origins=origins, ids=ids)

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
