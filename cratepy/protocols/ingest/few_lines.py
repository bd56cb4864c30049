"""Decodes a small body of ordinary lines one by one, which is several times faster than setting up arrays for it.

It is quick enough for the event loop. It reports no errors: a body with a malformed line, a conflict of types or a rare
spelling is declined, and ``line_batches`` decodes it. That module gives every other body the same batches.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import field
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.caches import BulkCache
from cratepy.protocols.ingest.batches import FlatRows, Outcome, TableBatch, json_column, table_name
from cratepy.protocols.ingest.line_batches import OWN_COLUMNS, TIME_TYPE, UNSIGNED, column_name, make_batch, quote_line
from cratepy.protocols.ingest.line_protocol import GUESS_BOUNDS, GUESSED_UNITS_NS, is_utf8
from cratepy.protocols.ingest.line_series import identify_keys
from cratepy.protocols.ingest.series import unite_names, unpack_one_series
from cratepy.records import dataclass

#: A series key whose end is the same in both dialects, and the space after it.
_KEY: Final = re.compile(rb'(?![#\t\r])([^ \\"]*(?:\\[^\\"][^ \\"]*)*) ')
#: A field and the comma after it, unless it is the last. The group of its value has a number for each type.
_FIELD: Final = re.compile(
    rb'([^ \t\r,="\\]+)=(?:(-?\d{1,40}(?:\.\d+)?(?:[eE][+-]?\d\d?)?)|(-?\d{1,18})i|(\d{1,19})u|"([^"\\]*)"'
    rb"|(true|false|[tTfF]))(?:,(?=[^ ])|(?= |\Z))"
)
_TIMESTAMP: Final = re.compile(rb"(?: (-?\d{1,19}))?")
#: The converter and the Arrow type for each group of a field's value.
_KINDS: Final[dict[int | None, tuple[Callable[[bytes], Any], pa.DataType]]] = {
    2: (float, pa.float64()),
    3: (int, pa.int64()),
    4: (int, UNSIGNED),
    5: (bytes.decode, pa.string()),
    6: (lambda text: text[0] in b"tT", pa.bool_()),
}


@dataclass(frozen=True, slots=True)
class _Line:
    number: int
    size_bytes: int
    time_ns: int
    fields: list[re.Match[bytes]]


@dataclass(frozen=True, slots=True)
class _Measurement:
    """The lines of one measurement, with the id, the names of the tags and the tags of each."""

    lines: list[_Line] = field(default_factory=list)
    series: list[tuple[int, bytes, bytes]] = field(default_factory=list)


def decode_few_lines(
    body: bytes, *, schema: str, unit_ns: int | None, now_ns: int, is_questdb: bool, cache: BulkCache
) -> tuple[list[TableBatch], Outcome] | None:
    """Return what ``decode_lines`` returns for a body, or None if it is not small and ordinary."""
    texts = body.split(b"\n")
    if len(texts) > limits.INGEST_FEW_LINES_MAX or body.count(b"=") > limits.INGEST_FEW_VALUES_MAX or not is_utf8(body):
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
    measurements: dict[bytes, _Measurement] = {}
    for line, identity in zip(lines, identify_keys(keys, cache, is_questdb=is_questdb and b"\\" in body), strict=True):
        if identity is None:
            return None
        series_id, name, names, tags = unpack_one_series(identity)
        own = measurements.get(name) or measurements.setdefault(name, _Measurement())
        own.lines.append(line)
        own.series.append((series_id, names, tags))
    if len(measurements) > limits.INGEST_FEW_TABLES_MAX:
        return None
    batches, columns_left = [], limits.INGEST_FEW_COLUMNS_MAX
    for name, own in measurements.items():
        if (batch := _build_batch(own, schema, name.decode(), columns_left)) is None:
            return None
        batches.append(batch)
        columns_left -= batch.rows.num_columns
    return batches, Outcome(quote_row=lambda number: quote_line(texts[number - 1]))


def _parse_line(text: bytes, start: int, number: int, unit_ns: int | None, default_ns: int) -> _Line | None:
    """Parse the fields and the timestamp of a line, which begin at ``start``."""
    fields = []
    while (found := _FIELD.match(text, start)) is not None:
        fields.append(found)
        start = found.end()
    if not fields or (timestamp := _TIMESTAMP.fullmatch(text, start)) is None:
        return None
    time_ns = default_ns
    if timestamp[1]:
        count = int(timestamp[1])
        time_ns = count * (unit_ns or GUESSED_UNITS_NS[bisect_right(GUESS_BOUNDS, abs(count))])
    return _Line(number, len(text), time_ns, fields) if abs(time_ns) < 2**63 else None


def _build_batch(own: _Measurement, schema: str, name: str, columns_max: int) -> TableBatch | None:
    """Return the batch of a measurement, or None if a field has two types or there are too many."""
    count, columns = len(own.lines), dict[bytes, tuple[int | None, list[Any]]]()
    for row, line in enumerate(own.lines):
        for found in line.fields:
            group = found.lastindex
            kind, values = columns.get(found[1]) or columns.setdefault(found[1], (group, [None] * count))
            if kind != group:
                return None
            values[row] = _KINDS[group][0](found[group or 0])
    if len(columns) > columns_max:
        return None
    ids, names, tags = zip(*own.series, strict=True)
    arrays = [
        pa.array([line.time_ns // 1000 for line in own.lines], TIME_TYPE),
        json_column(tags, range(count)),
        pa.array(ids, pa.int64()),
        pa.array([line.time_ns % 1000 for line in own.lines], pa.int16()),
        *(pa.array(values, _KINDS[kind][1]) for kind, values in columns.values()),
    ]
    rows = pa.RecordBatch.from_arrays(arrays, names=[*OWN_COLUMNS, *(column_name(key.decode()) for key in columns)])
    text_bytes = sum(map(len, tags)) + sum(line.size_bytes for line in own.lines)
    flat = FlatRows(text_bytes=text_bytes, keys={OWN_COLUMNS[1]: unite_names(set(names))})
    return make_batch(table_name(schema, name), rows, np.array([line.number for line in own.lines]), flat)
