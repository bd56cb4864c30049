"""Encodes the rows of a ``/_sql`` result as JSON, Arrow, newline-delimited JSON or CSV, as ``Accept`` asks.

A streamed response that fails is cut off, which HTTP/1.1 clients notice. A pipe or an HTTP/1.0 proxy hides that, so
every format ends a failed result with bytes that name the error and that readers refuse.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Sequence
from typing import Any, Final, Protocol

import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.http import replies
from cratepy.protocols.http.arrow_results import convert_column, result_field
from cratepy.protocols.postgres.copy_output import LineOutput
from cratepy.server.net.slices import inline_rows_by_value
from cratepy.types.time_zones import TimeZone

#: The Accept headers whose result format is remembered.
HTTP_ACCEPT_HEADERS_MAX: Final = 32

JSON: Final = "application/json"
ARROW: Final = "application/vnd.apache.arrow.stream"
JSON_LINES: Final = "application/x-ndjson"
CSV: Final = "text/csv"
#: The format for each media type that a client can accept.
_FORMATS: Final = {
    **{name: name for name in (JSON, ARROW, JSON_LINES, CSV)},
    **dict.fromkeys(("*/*", "application/*"), JSON),
    **dict.fromkeys(("application/ndjson", "application/jsonl"), JSON_LINES),
}
#: Every message of an Arrow stream starts with this marker. A length of zero after it ends the stream.
_MARKER: Final = b"\xff\xff\xff\xff"
_ZERO_LENGTH: Final = bytes(4)
_CSV_FORMAT: Final = CopyFormat(name="csv", delimiter=",", null="", has_header=True)


@functools.lru_cache(maxsize=HTTP_ACCEPT_HEADERS_MAX)
def choose_format(accept: str) -> str:
    """Return the media type of the format that an Accept header prefers, or JSON if it names none (RFC 9110, 12.5.1).

    Among equal weights a named type wins over a wildcard, then JSON, which such clients have always got, and then the
    first.
    """
    best, best_rank = JSON, (0.0, True, True)
    for item in accept.lower().split(","):
        name, *parameters = (part.strip() for part in item.split(";"))
        try:
            weight = next((float(parameter[2:]) for parameter in parameters if parameter.startswith("q=")), 1.0)
        except ValueError:
            continue
        if name in _FORMATS and (rank := (weight, "*" not in name, name == JSON)) > best_rank:
            best, best_rank = _FORMATS[name], rank
    return best


class ResultEncoder(Protocol):
    """Encodes one result. The body is the head, the batches in order, and then either the tail or the failure."""

    content_type: str
    #: How many rows may be encoded at a time on the event loop.
    inline_rows: int

    def encode_head(self) -> bytes: ...

    def encode_batch(self, batch: pa.RecordBatch) -> bytes: ...

    def encode_tail(self, rowcount: int, duration_ms: float, warnings: Sequence[str]) -> bytes: ...

    def encode_failure(self, error: CrateError) -> bytes: ...


class JsonEncoder:
    """Encodes a result as CrateDB's JSON reply. ``head`` is the JSON before the first row."""

    content_type = replies.JSON_CONTENT_TYPE

    def __init__(self, head: bytes, rows: replies.JsonRows) -> None:
        self._head, self._rows, self._separator = head, rows, b""
        self.inline_rows = rows.inline_rows()

    def encode_head(self) -> bytes:
        return self._head

    def encode_batch(self, batch: pa.RecordBatch) -> bytes:
        separator, self._separator = self._separator, b","
        return separator + self._rows.encode_batch(batch)

    def encode_tail(self, rowcount: int, duration_ms: float, warnings: Sequence[str]) -> bytes:
        return replies.rows_tail(rowcount, duration_ms, warnings)

    def encode_failure(self, error: CrateError) -> bytes:
        """Return a line that is not JSON."""
        return b"\n" + _describe_failure(error) + b"\n"


class ArrowEncoder:
    """Encodes a result as an Arrow IPC stream. Warnings and errors are the metadata of a last, empty batch.

    Readers take a stream that stops between two messages for complete. Each piece therefore ends with the marker of the
    next message, so that the stream is invalid wherever the node stops sending.
    """

    content_type = ARROW

    def __init__(self, columns: Sequence[OutputColumn]) -> None:
        self._types = [column.type for column in columns]
        self._schema = pa.schema(list(map(result_field, _make_names_unique(columns), self._types)))
        self.inline_rows = inline_rows_by_value(len(columns))

    def encode_head(self) -> bytes:
        return b"".join((self._schema.serialize(), _MARKER))

    def encode_batch(self, batch: pa.RecordBatch) -> bytes:
        arrays = list(map(convert_column, batch.columns, self._types))
        converted = pa.record_batch(arrays, schema=self._schema) if arrays else batch.select([])
        return b"".join((converted.serialize()[len(_MARKER) :], _MARKER))

    def encode_tail(self, rowcount: int, duration_ms: float, warnings: Sequence[str]) -> bytes:
        return (self._encode_metadata("cratepy.warnings", warnings) if warnings else b"") + _ZERO_LENGTH

    def encode_failure(self, error: CrateError) -> bytes:
        described = {"message": error.labelled, "code": error.code, "sqlstate": error.sqlstate}
        return self._encode_metadata("cratepy.error", described)

    def _encode_metadata(self, key: str, value: Any) -> bytes:
        """Encode an empty batch whose metadata holds a value as JSON. Only a stream writer can attach metadata."""
        sink = pa.BufferOutputStream()
        empty = pa.record_batch([pa.nulls(0, field.type) for field in self._schema], schema=self._schema)
        with pa.ipc.new_stream(sink, self._schema) as writer:
            writer.write_batch(empty, custom_metadata={key: json.dumps(value)})
        return sink.getvalue().to_pybytes()[len(self.encode_head()) : -len(_ZERO_LENGTH)]


class JsonLinesEncoder:
    """Encodes each row as a JSON object on its own line, with the values of the JSON reply."""

    content_type = JSON_LINES

    def __init__(self, columns: Sequence[OutputColumn], rows: replies.JsonRows) -> None:
        self._names, self._rows = _make_names_unique(columns), rows
        self.inline_rows = inline_rows_by_value(len(columns))

    def encode_head(self) -> bytes:
        return b""

    def encode_batch(self, batch: pa.RecordBatch) -> bytes:
        return self._rows.encode_lines(batch, self._names)

    def encode_tail(self, rowcount: int, duration_ms: float, warnings: Sequence[str]) -> bytes:
        return b""

    def encode_failure(self, error: CrateError) -> bytes:
        """Return a line that is not JSON."""
        return _describe_failure(error) + b"\n"


class CsvEncoder:
    """Encodes a result as ``COPY … TO STDOUT (FORMAT csv, HEADER)`` does, with timestamps in ``zone`` or UTC."""

    content_type = f"{CSV}; charset=utf-8; header=present"

    def __init__(self, columns: Sequence[OutputColumn], zone: TimeZone | None) -> None:
        self._width, self._output = len(columns), LineOutput(_CSV_FORMAT, columns, zone)
        self.inline_rows = inline_rows_by_value(len(columns))

    def encode_head(self) -> bytes:
        return self._output.file_header()

    def encode_batch(self, batch: pa.RecordBatch) -> bytes:
        return self._output.file_lines(batch) if self._width else b"\n" * batch.num_rows

    def encode_tail(self, rowcount: int, duration_ms: float, warnings: Sequence[str]) -> bytes:
        return b""

    def encode_failure(self, error: CrateError) -> bytes:
        """Return a record with one field too many, whose quote is never closed."""
        return b"," * self._width + b'"' + _describe_failure(error).replace(b'"', b"'") + b"\n"


def _describe_failure(error: CrateError) -> bytes:
    """Describe on one line why a result is incomplete."""
    return f"ERROR {error.code}, the result is incomplete: {' '.join(error.labelled.split())}".encode(errors="replace")


def _make_names_unique(columns: Sequence[OutputColumn]) -> list[str]:
    """Return the names of the columns, with ``_1``, ``_2`` and so on after a repeated name.

    Readers that look columns up by name would otherwise lose one.
    """
    given = {column.name for column in columns}
    repeats: dict[str, int] = {}
    names = []
    for column in columns:
        name = column.name
        if name in repeats:
            while name in given:
                repeats[column.name] += 1
                name = f"{column.name}_{repeats[column.name]}"
        repeats.setdefault(column.name, 0)
        names.append(name)
    return names
