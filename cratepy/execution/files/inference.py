"""Looks at files to find their format, their header, their columns and types. For a worker thread."""

from __future__ import annotations

import contextlib
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import BadCopyFileFormat, ColumnUnknown, CrateError
from cratepy.execution.files.chunks import Chunk, beginning, opened, parquet_file, read_chunks
from cratepy.execution.files.csv_rows import CsvMemory, parse_csv
from cratepy.execution.files.encodings import as_text
from cratepy.execution.files.json_rows import json_by_line, json_lines
from cratepy.execution.files.options import copy_options
from cratepy.execution.files.parquet_rows import column_type, is_key
from cratepy.execution.files.records import Record, records
from cratepy.execution.files.scans import csv_names, existing_files, in_file, layout_of, raise_first_error
from cratepy.execution.files.sources import SourceFile
from cratepy.execution.files.text_types import TextColumn, readings, settle
from cratepy.execution.outside import Outside
from cratepy.execution.writes.values import raw_type
from cratepy.model.external import FileCall, FileColumn, FileTable
from cratepy.model.schema import SYSTEM_COLUMNS, SettingValue
from cratepy.model.types import (
    BOOLEAN,
    DOUBLE,
    TEXT,
    TIMESTAMPTZ,
    UNDEFINED,
    DataType,
    Field,
    array_of,
    object_of,
    stored_common_type,
)

#: Records by which the delimiter and the header are found.
_FIRST_RECORDS: Final = 50
_ANY_OBJECT: Final = object_of((), "ignored")


def describe(call: FileCall, outside: Outside) -> FileTable:
    """Raises CrateErrors that name the file and the line."""
    options: dict[str, SettingValue] = {"empty_string_as_null": True, **dict(call.options)}
    checked = copy_options(options, None)
    survey = _Survey(options, call.sample_rows)
    if checked.format in (None, "csv"):
        files = existing_files(call.uris, checked, outside)
        first = next((file for file in files if file.size_bytes), files[0])
        if re.search(r"\.(nd)?jsonl?(\.gz|\.zst)?$", first.uri):
            options.setdefault("format", "json")
        with in_file(first):
            survey.look_at_beginning(as_text(beginning(first, checked)))
    for file in existing_files(call.uris, copy_options(options, None), outside):
        with in_file(file):
            survey.look_at(file)
    types = survey.types()
    if not types:
        raise BadCopyFileFormat(f"{file.uri} is empty: it has no columns")
    names, given = _sql_names(list(types), normalizes=call.normalizes_names), {one.name: one.type for one in call.types}
    if unknown := given.keys() - set(names):
        raise ColumnUnknown(f"Column {min(unknown)} of types is unknown; {file.uri} has {', '.join(names)}")
    columns = tuple(
        FileColumn(name, source, given.get(name, types[source])) for name, source in zip(names, types, strict=True)
    )
    typed = (survey.texts[c.source] for c in columns if c.type.kind != "text" and c.source in survey.texts)
    return FileTable(
        uris=call.uris,
        options=options,
        columns=columns,
        missing_words=tuple(sorted({word for column in typed for word in column.missing_words})),
        notices=tuple(survey.notices),
        rows=None if survey.is_partial else survey.rows,
        converted=tuple(c.source for c in columns if survey.stored_types.get(c.source) != {c.type}),
    )


class _Survey:
    """What was seen of the files so far. It adds to ``options`` what they show."""

    def __init__(self, options: dict[str, SettingValue], rows_max: int | None) -> None:
        self._options = options
        self._rows_max = rows_max
        self._types: dict[str, DataType] = {}
        self._unnamed: set[str] = set()
        self.texts: dict[str, TextColumn] = {}
        self.stored_types: dict[str, set[DataType]] = {}
        self.notices: list[str] = []
        self.rows = 0
        self.is_partial = False

    def look_at_beginning(self, text: str) -> None:
        options = self._options
        options.setdefault(
            "format", "parquet" if text == "PAR1" else "json" if re.match(r"[\s\[]*[{\]]", text) else "csv"
        )
        checked = copy_options(options, None)
        if checked.format != "csv" or text.lstrip('"').startswith("sep="):
            return
        tables = {
            delimiter: [
                record
                for record in islice(records(text, delimiter, 1, is_regular=False), checked.skip_lines + _FIRST_RECORDS)
                if not record.is_blank and record.line > checked.skip_lines
            ]
            for delimiter in checked.delimiter or ",;\t|"
        }
        options["delimiter"] = delimiter = max(tables, key=lambda one: _regularity(tables[one]))
        header = _header(tables[delimiter])
        if header is None or not checked.has_header:
            return
        first = tables[delimiter][0]
        if "skip" in options or (_has_numbers(header) and sum(map(bool, first.cells)) > 1):
            header = first
        if header is not first:
            options["skip"] = header.line - 1
            self.notices.append(f"line {header.line} is taken for the header; say skip => 0 if the first one is")
        if _has_numbers(header) and "header" not in options:
            self.notices.append(
                f"line {header.line} has numbers and is taken for the header; say header => false if it is a row"
            )

    def look_at(self, file: SourceFile) -> None:
        trio.from_thread.check_cancelled()
        if file.format == "parquet":
            with opened(file) as raw, parquet_file(file, raw) as parquet:
                self.rows += parquet.metadata.num_rows
                for field in parquet.schema_arrow:
                    self._note(field.name, column_type(field.type))
                    self.stored_types.setdefault(field.name, set()).add(column_type(field.type))
        elif not self.is_partial:
            with contextlib.closing(read_chunks(file, copy_options(self._options, None))) as chunks:
                for chunk in chunks:
                    trio.from_thread.check_cancelled()
                    wanted = None if self._rows_max is None else self._rows_max - self.rows
                    self.rows += self._json(chunk, wanted) if chunk.header is None else self._csv(chunk, wanted)
                    self.is_partial = self._rows_max is not None and self.rows >= self._rows_max
                    if self.is_partial:
                        break

    def _csv(self, chunk: Chunk, wanted: int | None) -> int:
        assert chunk.header is not None
        names, options = csv_names(chunk), copy_options(self._options, None)
        self._unnamed.update(set(names) - set(chunk.header.names or names))
        for name in names:
            self._note(name, TEXT)
        parsed = parse_csv(chunk, names, names, layout_of(()), options, CsvMemory("texts"), unknown="ignored")
        raise_first_error(parsed)
        for name, values in zip(names, parsed.columns, strict=True):
            self.texts.setdefault(name, TextColumn(readings(self._options))).look_at(
                pa.array(values[:wanted], pa.string())
            )
        return parsed.count

    def _json(self, chunk: Chunk, wanted: int | None) -> int:
        rows = []
        for line, row in islice(json_by_line(json_lines(chunk.data), chunk), wanted):
            if isinstance(row, CrateError):
                raise type(row)(f"line {line}: {row.message}")
            rows.append(row)
        for name, values in _by_key(rows).items():
            self._note(name, _type_of(values, 0))
            texts = pa.array(map(str, values if self._types[name] == TEXT else values[:1]), pa.string())
            self.texts.setdefault(name, TextColumn(readings(self._options, only_times=True))).look_at(texts)
        return len(rows)

    def _note(self, name: str, kind: DataType) -> None:
        self._types[name] = _merged(self._types.get(name, UNDEFINED), kind)
        if len(self._types) > limits.FILE_COLUMNS_MAX:
            raise BadCopyFileFormat(f"it has more than {limits.FILE_COLUMNS_MAX} columns")

    def types(self) -> dict[str, DataType]:
        """By the names in the files. Cells without a name and without a value are no column."""
        self.notices += settle(self.texts, self._options)
        return {
            name: self.texts[name].type(self._options) if kind == TEXT and name in self.texts else _closed(kind)
            for name, kind in self._types.items()
            if name not in self._unnamed or self.texts[name].example is not None
        }


def _has_numbers(row: Record) -> bool:
    return any(re.fullmatch(r"[\d.,:/ -]*\d", cell) for cell in row.cells)


def _regularity(rows: Sequence[Record]) -> tuple[int, int]:
    """How many rows have the most common number of cells above one, and that number; nothing if they are a minority."""
    count, width = max(
        ((n, width) for width, n in Counter(len(row.cells) for row in rows).items() if width > 1), default=(0, 0)
    )
    return (count, width) if count and (2 * count >= len(rows) or len(rows[0].cells) > 1) else (0, 0)


def _header(rows: Sequence[Record]) -> Record | None:
    """The first row that is no title: a title fills one cell, or a few of many."""
    filled = [sum(bool(cell.strip()) for cell in row.cells) for row in rows]
    most = min(max(filled, default=0), _regularity(rows)[1])
    pairs = zip(rows, filled, strict=True)
    return next(
        (row for row, count in pairs if 2 * count > most or (len(row.cells) >= most and row.cells[-1:] != [""])), None
    )


def _by_key(objects: Sequence[dict[str, Any]]) -> dict[str, list[Any]]:
    """The values of each key, without NULLs."""
    found: dict[str, list[Any]] = defaultdict(list)
    for one in objects:
        for key, value in one.items():
            values = found[key]
            if value is not None:
                values.append(value)
    return found


def _type_of(values: Sequence[Any], depth: int) -> DataType:
    """The type that holds all of these JSON values."""
    kinds = set(map(type, values))
    if kinds == {dict}:
        parts = _by_key(values)
        if depth >= limits.FILE_DEPTH_MAX or len(parts) > limits.FILE_OBJECT_KEYS_MAX or not all(map(is_key, parts)):
            return _ANY_OBJECT
        return object_of(tuple(Field(key, _type_of(part, depth + 1)) for key, part in parts.items()))
    if kinds == {list} and depth < limits.FILE_DEPTH_MAX:
        return array_of(_type_of([item for value in values for item in value if item is not None], depth + 1))
    if kinds == {int}:
        return _merged(raw_type(min(values)), raw_type(max(values)))
    return UNDEFINED if not kinds else DOUBLE if kinds <= {int, float} else BOOLEAN if kinds == {bool} else TEXT


def _merged(left: DataType, right: DataType) -> DataType:
    """The type for the values of both; text holds anything."""
    if UNDEFINED in (left, right) or left == right or (left.is_numeric and right.is_numeric):
        return stored_common_type(left, right)
    if left.element is not None and right.element is not None:
        return array_of(_merged(left.element, right.element))
    if left.kind == right.kind == "object":
        keys = dict.fromkeys(field.name for field in left.fields + right.fields)
        if _ANY_OBJECT in (left, right) or len(keys) > limits.FILE_OBJECT_KEYS_MAX:
            return _ANY_OBJECT
        return object_of(
            tuple(Field(key, _merged(left.field(key) or UNDEFINED, right.field(key) or UNDEFINED)) for key in keys)
        )
    return TIMESTAMPTZ if left.is_timestamp and right.is_timestamp else TEXT


def _closed(kind: DataType) -> DataType:
    """What only ever was NULL is text."""
    if kind.element is not None:
        return array_of(_closed(kind.element))
    if kind.fields:
        return object_of(tuple(Field(field.name, _closed(field.type)) for field in kind.fields))
    return TEXT if kind == UNDEFINED else kind


def _sql_names(sources: list[str], *, normalizes: bool) -> list[str]:
    """Different names that columns of a table may have."""
    names: dict[str, None] = {}
    for number, source in enumerate(sources, 1):
        name = (
            re.sub(r"\W+", "_", source.lower()).strip("_") if normalizes else re.sub(r"[.\[\]\x00-\x1f]+", "_", source)
        )
        name = name.lstrip("_") if name in SYSTEM_COLUMNS else name or f"column{number}"
        while name in names or (name != source and name in sources):
            name += f"_{number}"
        names[name] = None
    return list(names)
