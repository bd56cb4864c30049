"""Decodes a small body of ordinary lines one by one, which is several times faster than setting up arrays for it.

It is quick enough for the event loop. It reports no errors: a body with a malformed line, a conflict of types or a rare
spelling is declined, and ``batches.py`` decodes it. The points are Python values. As batches they equal those that
``batches.py`` makes of the same body.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

import numpy as np
import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.names import RelationName
from cratepy.protocols.decoding.batches import FlatRows, Outcome, TableBatch, TupleBatch, json_column, table_name
from cratepy.protocols.decoding.decoded_rows import divide_columns
from cratepy.telemetry.decoders.line_protocol.batches import (
    DERIVED_COLUMNS,
    OWN_COLUMNS,
    SERIES_COLUMNS,
    TIME_TYPE,
    UNSIGNED,
    column_name,
    make_batch,
    quote_line,
)
from cratepy.telemetry.decoders.line_protocol.parser import GUESS_BOUNDS, GUESSED_UNITS_NS, is_utf8
from cratepy.telemetry.decoders.line_protocol.series_keys import choose_key_reader
from cratepy.telemetry.decoders.series_cache import KnownSeries

#: The lines, and the tags and fields, of a body that is decoded on the event loop.
INGEST_FEW_LINES_MAX: Final = 100
INGEST_FEW_VALUES_MAX: Final = 1_000
#: The Arrow type of the values of a field, by their Python type.
_ARROW_TYPES: Final[dict[type, pa.DataType]] = {
    float: pa.float64(),
    int: pa.int64(),
    Decimal: UNSIGNED,
    str: pa.string(),
    bool: pa.bool_(),
}
_OWN_TYPES: Final = dict(zip(OWN_COLUMNS, (TIME_TYPE, None, pa.int64(), pa.int16()), strict=True))

#: A series key whose end is the same in both dialects, and the space after it.
_KEY: Final = re.compile(rb'(?![#\t\r])([^ \\"]*(?:\\[^\\"][^ \\"]*)*) ')
#: A field and the comma after it, unless it is the last. The group of its value has a number for each type.
_FIELD: Final = re.compile(
    rb'([^ \t\r,="\\]+)=(?:(-?\d{1,40}(?:\.\d+)?(?:[eE][+-]?\d\d?)?)|(-?\d{1,18})i|(\d{1,19})u|"([^"\\]*)"'
    rb"|(true|false|[tTfF]))(?:,(?=[^ ])|(?= |\Z))"
)
_TIMESTAMP: Final = re.compile(rb"(?: (-?\d{1,19}))?")
#: The rest of a line whose fields are floats and signed integers, as most are: its fields, and its timestamp.
_NUMBERS: Final = re.compile(
    rb'((?:[^ \t\r,="\\]+=-?(?:\d{1,18}i|\d{1,40}(?:\.\d+)?(?:[eE][+-]?\d\d?)?)(?:,(?=[^ ])|(?= |\Z)))+)'
    rb"(?: (-?\d{1,19}))?"
)
_INTEGER_MARK: Final = ord("i")
#: The converter for each group of a field's value.
_CONVERTERS: Final[dict[int | None, Callable[[bytes], Any]]] = {
    2: float,
    3: int,
    4: lambda text: Decimal(int(text)),
    5: bytes.decode,
    6: lambda text: text[0] in b"tT",
}

#: The number of a line, its time in nanoseconds, the keys of its fields, and their values.
_Line = tuple[int, int, tuple[bytes, ...], list[Any]]


class _Measurement(NamedTuple):
    """The lines of one measurement, in their order."""

    table: RelationName
    #: The keys of the fields of all lines, and the Python type of each one's values.
    fields: tuple[bytes, ...]
    kinds: tuple[type, ...]
    #: For each line, the values of ``OWN_COLUMNS`` with the tags as JSON text, and then a value or None for each field.
    rows: list[list[Any]]
    numbers: list[int]

    def list_columns(self) -> dict[str, pa.DataType | None]:
        """Return the name and the Arrow type of each value of a row."""
        pairs = zip(self.fields, self.kinds, strict=True)
        return _OWN_TYPES | {column_name(key.decode()): _ARROW_TYPES[kind] for key, kind in pairs}

    def to_batch(self, indexes: Sequence[int]) -> TableBatch:
        """Return the lines at some ascending indexes as a batch."""
        columns = list(zip(*map(self.rows.__getitem__, indexes), strict=True))
        tags = columns[1]
        arrays, text_bytes = {}, sum(map(len, tags))
        for (name, kind), values in zip(self.list_columns().items(), columns, strict=True):
            if values.count(None) < len(values):
                arrays[name] = json_column(tags, range(len(tags))) if kind is None else pa.array(values, kind)
                text_bytes += arrays[name].nbytes if kind is _ARROW_TYPES[str] else 0
        keys = {OWN_COLUMNS[1]: frozenset[str]().union(*map(orjson.loads, set(tags)))}
        numbers = np.array([self.numbers[index] for index in indexes])
        rows = divide_columns(pa.record_batch(arrays), SERIES_COLUMNS)
        return make_batch(self.table, rows, numbers, FlatRows(text_bytes=text_bytes, keys=keys))


def decode_few_lines(
    body: bytes, *, schema: str, unit_ns: int | None, now_ns: int, is_questdb: bool, cache: KnownSeries
) -> tuple[list[TupleBatch], Outcome] | None:
    """Return a batch for each measurement and an empty outcome, or None if the body is not small and ordinary."""
    texts = body.split(b"\n")
    if len(texts) > INGEST_FEW_LINES_MAX or body.count(b"=") > INGEST_FEW_VALUES_MAX or not is_utf8(body):
        return None
    keys, lines = [], list[_Line]()
    for number, text in enumerate(texts, 1):
        if text:
            default_ns = now_ns + len(lines) if is_questdb else now_ns
            key = _KEY.match(text)
            if key is None or (line := _parse_line(text, key.end(), number, unit_ns, default_ns)) is None:
                return None
            keys.append(key[1])
            lines.append(line)
    by_name: dict[str, list[tuple[_Line, int, bytes]]] = {}
    identities = cache.identify_each(keys, choose_key_reader(is_questdb=is_questdb and b"\\" in body))
    for line, identity in zip(lines, identities, strict=True):
        if identity is None or identity.metric is None:
            return None
        by_name.setdefault(identity.metric, []).append((line, identity.id, identity.labels))
    if len(by_name) > limits.INGEST_FEW_TABLES_MAX:
        return None
    batches, columns_left = [], limits.INGEST_FEW_COLUMNS_MAX
    for name, measurement_lines in by_name.items():
        if (batch := _arrange_lines(table_name(schema, name), measurement_lines, columns_left)) is None:
            return None
        batches.append(batch)
        columns_left -= len(batch.rows[0])
    return batches, Outcome(quote_row=lambda number: quote_line(texts[number - 1]))


def _parse_line(text: bytes, start: int, number: int, unit_ns: int | None, default_ns: int) -> _Line | None:
    """Parse the fields and the timestamp of a line, which begin at ``start``."""
    if (numbers := _NUMBERS.fullmatch(text, start)) is not None:
        parts, count = numbers[1].replace(b"=", b",").split(b","), numbers[2]
        keys = parts[::2]
        values = [int(part[:-1]) if part[-1] == _INTEGER_MARK else float(part) for part in parts[1::2]]
    else:
        keys, values = [], []
        while (found := _FIELD.match(text, start)) is not None:
            keys.append(found[1])
            values.append(_CONVERTERS[found.lastindex](found[found.lastindex or 0]))
            start = found.end()
        if not keys or (timestamp := _TIMESTAMP.fullmatch(text, start)) is None:
            return None
        count = timestamp[1]
    time_ns = default_ns
    if count:
        time_ns = int(count)
        time_ns *= unit_ns or GUESSED_UNITS_NS[bisect_right(GUESS_BOUNDS, abs(time_ns))]
    return (number, time_ns, tuple(keys), values) if abs(time_ns) < 2**63 else None


def _arrange_lines(
    table: RelationName, lines: Sequence[tuple[_Line, int, bytes]], fields_max: int
) -> TupleBatch | None:
    """Make rows of lines with their series' ids and tags. Return None if a field has two types, or for too many."""
    _, _, fields, first = lines[0][0]
    kinds, rows, numbers = tuple(map(type, first)), [], []
    is_uniform = len(set(fields)) == len(fields)
    for (number, time_ns, keys, values), series_id, tags in lines:
        is_uniform = is_uniform and (values is first or (keys == fields and tuple(map(type, values)) == kinds))
        rows.append([time_ns // 1000, tags, series_id, time_ns % 1000, *values])
        numbers.append(number)
    if not is_uniform:
        kind_of: dict[bytes, type] = {}
        for (_, _, keys, values), _, _ in lines:
            for key, kind in zip(keys, map(type, values), strict=True):
                if kind_of.setdefault(key, kind) is not kind:
                    return None
        fields, kinds = tuple(kind_of), tuple(kind_of.values())
    if len(fields) > fields_max:
        return None
    for row, ((_, _, keys, values), _, _) in () if is_uniform else zip(rows, lines, strict=True):
        row[len(OWN_COLUMNS) :] = map(dict(zip(keys, values, strict=True)).get, fields)
    measurement = _Measurement(table, fields, kinds, rows, numbers)
    return TupleBatch(
        table=table,
        shape=(fields, kinds),
        list_columns=measurement.list_columns,
        rows=rows,
        to_batch=measurement.to_batch,
        point_columns=OWN_COLUMNS,
        has_gaps=not is_uniform,
        derived=DERIVED_COLUMNS,
    )
