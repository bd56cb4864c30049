"""Encodes results and errors as HTTP replies, byte for byte as CrateDB's clients expect them.

Keys are in CrateDB's order, characters outside the BMP are escaped as surrogate pairs, doubles use Java's style, and
NaN and Infinity are strings. Objects in Arrow batches are already JSON, and are passed through unless they have
numeric or real keys.
"""

from __future__ import annotations

import http
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final

import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError, InvalidSearch
from cratepy.functions.stored_keys import read_stored_value
from cratepy.model.plan.relations import OutputColumn
from cratepy.types.arrow import from_arrow
from cratepy.types.casts import has_time_form, to_json_value
from cratepy.types.data_types import DATETIME_KINDS, DataType, TypeKind, innermost
from cratepy.types.display_scales import pad_number
from cratepy.types.float_format import double_text
from cratepy.types.object_numbers import has_typed_numbers, make_json_writer, write_json_column
from cratepy.types.registry import definition_of, http_type_id
from cratepy.types.time_formatting import iso_8601_text
from cratepy.types.time_zones import TimeZone
from cratepy.types.wire_columns import documents_to_json
from cratepy.types.wire_formats import document_to_json

Convert = Callable[[Any], Any]

#: Up to this many rows, a Python loop converts a column faster than its array form.
_FEW_ROWS: Final = 48
_ASTRAL: Final = re.compile(rb"[\xf0-\xf4][\x80-\xbf]{3}")
JSON_CONTENT_TYPE: Final = "application/json; charset=UTF-8"
_REASONS: Final = {status.value: status.phrase for status in http.HTTPStatus} | {413: "Request Entity Too Large"}


def reply(
    status: int,
    body: bytes,
    *,
    content_type: str | None = JSON_CONTENT_TYPE,
    extra: str = "",
    is_head: bool = False,
) -> bytes:
    """Build a complete HTTP response. ``extra`` holds further header lines, each ending in CRLF.

    With ``is_head``, the body is left out, but Content-Length still gives its size.
    """
    kind = f"content-type: {content_type}\r\n" if content_type else ""
    head = f"HTTP/1.1 {status} {_REASONS[status]}\r\n{kind}{extra}content-length: {len(body)}\r\n\r\n"
    return head.encode("latin-1") if is_head else head.encode("latin-1") + body


def stream_head(*, content_type: str, extra: str, is_chunked: bool) -> bytes:
    """Build the status line and headers of a 200 response whose length is not known yet."""
    coding = "transfer-encoding: chunked\r\n" if is_chunked else ""
    return f"HTTP/1.1 200 OK\r\ncontent-type: {content_type}\r\n{extra}{coding}\r\n".encode("latin-1")


def chunk(data: bytes) -> bytes:
    """Frame data as one chunk of the chunked transfer encoding."""
    return b"".join((b"%x\r\n" % len(data), data, b"\r\n"))


LAST_CHUNK: Final = b"0\r\n\r\n"


def rows_head(columns: Sequence[OutputColumn], *, with_types: bool, early_warnings: Sequence[str] = ()) -> bytes:
    """Return the JSON before the first row. ``early_warnings`` are for a client that may not read to the end."""
    parts = [b'{"cols":', _dump([column.name for column in columns])]
    if with_types:
        parts += [b',"col_types":', orjson.dumps([http_type_id(column.type) for column in columns])]
    if early_warnings:
        parts += [b',"early_warnings":', _dump(list(early_warnings))]
    parts.append(b',"rows":[')
    return b"".join(parts)


def rows_tail(rowcount: int, duration_ms: float, warnings: Sequence[str] = ()) -> bytes:
    """Return the JSON after the last row."""
    return f'],"rowcount":{rowcount},"duration":{_duration(duration_ms)}'.encode() + _body_end(warnings)


def count_body(
    rowcount: int, duration_ms: float, *, with_types: bool, is_blank: bool = False, warnings: Sequence[str] = ()
) -> bytes:
    """Return the JSON body for a statement without a result set.

    It has one empty row, or none for a blank statement.
    """
    types = ',"col_types":[]' if with_types else ""
    rows = "[]" if is_blank else "[[]]"
    head = f'{{"cols":[]{types},"rows":{rows},"rowcount":{rowcount},"duration":{_duration(duration_ms)}'.encode()
    return head + _body_end(warnings)


def _body_end(warnings: Sequence[str]) -> bytes:
    """Return the JSON that ends a reply body: the key ``warnings`` if there are any, and the closing brace.

    CrateDB has no such key, and its clients ignore it.
    """
    return b',"warnings":' + _dump(list(warnings)) + b"}" if warnings else b"}"


def bulk_body(
    runs: Iterable[tuple[int, CrateError | None, int]], duration_ms: float, warnings: Sequence[str] = ()
) -> bytes:
    """Return the JSON body for a bulk request from runs of (rowcount, error, number of consecutive items).

    A failed item has rowcount -2 and its error.
    """
    results: list[bytes] = []
    for rowcount, error, times in runs:
        result: dict[str, Any] = {"rowcount": rowcount}
        if error is not None:
            result = {"rowcount": -2, "error": {"code": error.code, "message": error.labelled}}
        results.append(b",".join([_dump(result)] * times))
    head = f'{{"cols":[],"duration":{_duration(duration_ms)},"results":['
    return b"".join((head.encode(), b",".join(results), b"]", _body_end(warnings)))


def error_body(error: CrateError, trace: str | None = None) -> bytes:
    """Encode an error as a JSON reply body, with ``error_trace`` if a trace is given."""
    body: dict[str, Any] = {"error": {"message": error.labelled, "code": error.code}}
    if isinstance(error, InvalidSearch):
        body["error"]["position"] = error.search_position
    if trace is not None:
        body["error_trace"] = trace
    return _dump(body)


def sqlstate_header(error: CrateError) -> str:
    """Return the header line that names the SQLSTATE of an error, which CrateDB's body has no place for."""
    return f"X-Cratepy-Sqlstate: {error.sqlstate}\r\n"


def _duration(milliseconds: float) -> str:
    """Format a duration in milliseconds, rounded to six decimal places."""
    return double_text(round(milliseconds, 6))


def _dump(value: Any) -> bytes:
    """Encode a value as JSON, escaping characters above U+FFFF and replacing lone surrogates."""
    try:
        return escape_astral(orjson.dumps(value))
    except orjson.JSONEncodeError:
        # A lone surrogate in a message, which can only come from the client's own text.
        return escape_astral(orjson.dumps(_replace_surrogates(value)))


def _replace_surrogates(value: Any) -> Any:
    """Return the JSON value with ``?`` for each lone surrogate in its strings, so that it can be encoded.

    The keys of objects are not changed.
    """
    if isinstance(value, str):
        return value.encode("utf-8", "replace").decode()
    if isinstance(value, dict):
        return {key: _replace_surrogates(item) for key, item in value.items()}
    return [_replace_surrogates(item) for item in value] if isinstance(value, list) else value


def escape_astral(data: bytes) -> bytes:
    """Replace each four-byte UTF-8 sequence by an escaped surrogate pair, as CrateDB's JSON library does."""
    if data.isascii() or _ASTRAL.search(data) is None:
        return data
    return _ASTRAL.sub(_to_surrogate_pair, data)


def _to_surrogate_pair(match: re.Match[bytes]) -> bytes:
    """Return the JSON surrogate pair escape for a matched four-byte UTF-8 character."""
    code = ord(match.group().decode()) - 0x10000
    return f"\\u{0xD800 + (code >> 10):04X}\\u{0xDC00 + (code & 0x3FF):04X}".encode()


class JsonRows:
    """Encodes the rows of one result as comma-separated JSON arrays, without the enclosing brackets.

    Timestamps and dates are epoch milliseconds, or ISO 8601 strings in ``iso_zone`` if that is given.
    """

    def __init__(self, columns: Sequence[OutputColumn], *, iso_zone: TimeZone | None = None) -> None:
        self._columns = tuple(columns)
        self._converts = [_converter(column.type, iso_zone=iso_zone) for column in columns]
        self._is_plain = not any(self._converts)

    def inline_rows(self) -> int:
        """Return how many rows of the result may be encoded at a time on the event loop."""
        cost = 0
        for column, convert in zip(self._columns, self._converts, strict=True):
            definition = definition_of(column.type)
            has_array_form = convert is definition.to_json and definition.column_to_json is not None
            is_cheap = has_array_form or (convert is None and column.type.element is None)
            cost += 1 if is_cheap else limits.ENCODE_BY_VALUE_COST
        return max(1, limits.ENCODE_INLINE_VALUES // max(1, cost))

    def encode(self, rows: Sequence[Sequence[Any]]) -> bytes:
        """Encode rows of SQL values as comma-separated JSON arrays."""
        if self._is_plain:
            return escape_astral(orjson.dumps(rows)[1:-1])
        converts = self._converts
        converted = [
            [
                value if value is None or convert is None else convert(value)
                for value, convert in zip(row, converts, strict=True)
            ]
            for row in rows
        ]
        return escape_astral(orjson.dumps(converted)[1:-1])

    def encode_batch(self, batch: pa.RecordBatch) -> bytes:
        """Encode the rows of an Arrow batch as comma-separated JSON arrays, converting column by column."""
        return escape_astral(orjson.dumps(list(self._convert_batch(batch)))[1:-1])

    def encode_lines(self, batch: pa.RecordBatch, names: Sequence[str]) -> bytes:
        """Encode each row of an Arrow batch as a JSON object with these keys, followed by a newline."""
        rows = (dict(zip(names, row, strict=True)) for row in self._convert_batch(batch))
        # The text of an object is passed through, and may have been stored with line breaks between its tokens.
        return b"".join([orjson.dumps(row).translate(None, b"\r\n") + b"\n" for row in rows])

    def _convert_batch(self, batch: pa.RecordBatch) -> Iterable[tuple[Any, ...]]:
        """Return the rows of a batch as tuples of values that orjson serializes correctly."""
        if not self._columns:
            return [()] * batch.num_rows
        columns = [
            _json_column(batch.column(i), column.type, convert)
            for i, (column, convert) in enumerate(zip(self._columns, self._converts, strict=True))
        ]
        return zip(*columns, strict=True)


class JsonLines:
    """Encodes each row of a batch separately: as a JSON array, or as an object if ``names`` are given.

    An object omits a NULL whose name is in ``omitted_nulls``.
    """

    def __init__(
        self,
        columns: Sequence[OutputColumn],
        names: Sequence[str] | None,
        *,
        omitted_nulls: frozenset[str] = frozenset(),
    ) -> None:
        self._omitted_nulls = omitted_nulls
        self._types = [column.type for column in columns]
        self._converts = list(map(_export_converter, self._types))
        self._names = names

    def encode(self, batch: pa.RecordBatch) -> list[bytes]:
        """Return one JSON line per row. Extra columns of the batch are ignored."""
        columns = [
            _json_column(batch.column(i), data_type, convert)
            for i, (data_type, convert) in enumerate(zip(self._types, self._converts, strict=True))
        ]
        rows = zip(*columns, strict=True)
        if self._names is None:
            return [orjson.dumps(row) for row in rows]
        names, omitted = self._names, self._omitted_nulls
        if not omitted:
            return [orjson.dumps(dict(zip(names, row, strict=True))) for row in rows]
        return [
            orjson.dumps(
                {n: value for n, value in zip(names, row, strict=True) if value is not None or n not in omitted}
            )
            for row in rows
        ]


class _TypedObjectConverter:
    """Prepares an object with NUMERIC or REAL keys for orjson. A whole column of them has a faster way."""

    def __init__(self, data_type: DataType) -> None:
        self._write = make_json_writer(data_type)

    def __call__(self, value: Any) -> orjson.Fragment:
        return orjson.Fragment(self._write(value))


def _json_column(array: pa.Array, data_type: DataType, convert: Convert | None) -> list[Any]:
    """Convert an Arrow column to a list of values that orjson serializes correctly."""
    if array.null_count == len(array):
        return [None] * len(array)
    definition = definition_of(data_type)
    is_long = len(array) > _FEW_ROWS or convert is document_to_json
    if is_long and convert is definition.to_json and definition.column_to_json is not None:
        return definition.column_to_json(array)
    if is_long and isinstance(convert, _TypedObjectConverter):
        return documents_to_json(write_json_column(array, data_type))
    values = from_arrow(array, data_type)
    if convert is None:
        return values
    return [None if value is None else convert(value) for value in values]


def _export_converter(data_type: DataType) -> Convert | None:
    """Return the converter for a file, whose values an import must read back: bare bits, and times as in objects."""
    if has_time_form(data_type):
        return partial(to_json_value, data_type=data_type)
    return None if data_type.kind == TypeKind.BIT else _converter(data_type)


def _converter(data_type: DataType, *, iso_zone: TimeZone | None = None) -> Convert | None:
    """Return the function that prepares values of the type for orjson, or None if they need no conversion."""
    if iso_zone is not None and data_type.kind in DATETIME_KINDS:
        return partial(iso_8601_text, data_type=data_type, zone=iso_zone)
    if iso_zone is not None and data_type.kind == TypeKind.OBJECT and _has_times(data_type):
        write = make_json_writer(data_type)
        return lambda value: orjson.Fragment(write(_with_iso_times(value, data_type, iso_zone)))
    if data_type.element is None and has_typed_numbers(data_type):
        return _TypedObjectConverter(data_type)
    if data_type.element is not None:
        convert = _converter(data_type.element, iso_zone=iso_zone)
        return None if convert is None else lambda value: [None if v is None else convert(v) for v in value]
    if data_type.kind == TypeKind.RECORD:
        converts = [_converter(field.type, iso_zone=iso_zone) for field in data_type.fields]
        if not any(converts):
            return None
        return lambda value: [
            item if item is None or convert is None else convert(item)
            for item, convert in zip(value, converts, strict=False)
        ]
    if (scale := data_type.display_scale) is not None:
        return lambda value: orjson.Fragment(pad_number(value, scale))
    return definition_of(data_type).to_json


def _has_times(data_type: DataType) -> bool:
    """Return True if the type is a timestamp or a date, or has one in its elements or keys."""
    leaf = innermost(data_type)
    return leaf.kind in DATETIME_KINDS or any(_has_times(field.type) for field in leaf.fields)


def _with_iso_times(value: Any, data_type: DataType, zone: TimeZone) -> Any:
    """Return a part of an object with the values of its timestamp and date keys as ISO 8601 strings."""
    if isinstance(value, list) and data_type.element is not None:
        return [_with_iso_times(item, data_type.element, zone) for item in value]
    if isinstance(value, dict):
        typed = (field for field in data_type.fields if field.name in value)
        return value | {field.name: _with_iso_times(value[field.name], field.type, zone) for field in typed}
    time = read_stored_value(value, data_type) if data_type.kind in DATETIME_KINDS else None
    return value if time is None else iso_8601_text(time, data_type, zone)
