"""Parses chunks of JSON files, with one object per line, into table columns.

There are three paths, each about ten times faster than the next: Arrow's reader with the column types, a msgspec
decoder that knows the column names, and line-by-line parsing, which gives errors line numbers. ``json_splitting.py``
has already put each row on its own line.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import pairwise
from operator import attrgetter
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.json as pajson

from cratepy.errors import BadCopyFileFormat, CrateError
from cratepy.execution.external.files.encodings import (
    count_line_ends,
    count_pairs,
    decode_leniently,
    invalid_character_error,
    is_utf8,
)
from cratepy.execution.external.files.formats.json_splitting import JsonRows, JsonSplitter
from cratepy.execution.external.files.formats.long_numbers import EXACT_JSON, has_long_fractions
from cratepy.execution.external.files.formats.parsed_block import (
    PARSED_KINDS,
    Chunk,
    ParsedBlock,
    UnknownNames,
    check_new_columns,
    may_be_misread,
)
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.functions.exact_values import EXACT_INTEGER_MAX
from cratepy.model.catalog.inferred_types import is_inferred_at, types_by_keys
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.resources import bulk
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import DOUBLE, UNDEFINED, DataType, TypeKind, innermost

#: The size of a parsed cell, and the number of columns from which omitted ones can outweigh the text.
_CELL_BYTES: Final = 8
_SPARSE_COLUMNS_MIN: Final = 32
_DECODER: Final = msgspec.json.Decoder()
#: Returns the rows with the names of columns in place of their keys.
RenameKeys = Callable[[list[dict[str, Any]]], list[dict[str, Any]]]


def make_row_decoder(wanted: Sequence[str]) -> msgspec.json.Decoder[Any]:
    """Build a decoder for objects that have only the ``wanted`` keys.

    It is three times faster than a generic decoder.
    """
    fields: list[tuple[str, Any, Any]] = [(f"f{i}", Any, msgspec.UNSET) for i in range(len(wanted))]
    names = {f"f{i}": name for i, name in enumerate(wanted)}
    row_type = msgspec.defstruct("JsonRow", fields, rename=names, forbid_unknown_fields=True, gc=False)
    return make_json_decoder(row_type)


@dataclass(slots=True)
class JsonParseState:
    """The parser state for one JSON file: the Arrow schemas to try in order, and ``decoder`` as the fallback.

    There are no schemas if a column needs per-value conversion, or if an omitted key must be distinguished from NULL.
    """

    decoder: msgspec.json.Decoder[Any]
    schemas: list[pa.Schema]
    #: True if chunks must be checked for fractions with more digits than double precision holds.
    keeps_digits: bool
    #: The key that the schemas and the decoder expect for each wanted column. Rows with other keys go to ``rename``.
    keys: Sequence[str]
    rename: RenameKeys | None = None


def make_json_parse_state(
    wanted: Sequence[str], layout: TableLayout, *, needs_absent: bool, rename: RenameKeys | None = None
) -> JsonParseState:
    """Create the parser state for a JSON file with the ``wanted`` columns.

    Set ``needs_absent`` if some of them have defaults or are generated, so that omitted keys are tracked.
    """
    types = [column.type for name in wanted if (column := layout.find(name)) is not None]
    keys = [layout.column(name).source_key or name if layout.find(name) else name for name in wanted]
    if len(set(keys)) < len(keys):
        keys = list(wanted)
    schemas = []
    if not needs_absent and len(types) == len(wanted) and all(data_type.kind in PARSED_KINDS for data_type in types):
        # Times may be numbers or strings. Both are tried, and ``parse_json`` keeps the schema that fits.
        for time_type in (pa.int64(), pa.string()):
            fields = [time_type if data_type.is_timestamp else stored_type(data_type) for data_type in types]
            schemas.append(pa.schema(list(zip(keys, fields, strict=True))))
    return JsonParseState(make_row_decoder(keys), schemas, any(map(_keeps_digits, layout.columns)), keys, rename)


def _keeps_digits(column: ColumnDefinition) -> bool:
    """Return True if JSON fractions for this column may need to be parsed exactly, not as doubles.

    That is so if its type was inferred, or contains a NUMERIC or a dynamic object, which may gain such a key.
    """
    kinds = (innermost(kind) for _, kind in types_by_keys(column.type))
    return column.is_inferred or any(kind.kind == TypeKind.NUMERIC or kind.policy == "dynamic" for kind in kinds)


def _parse_with_arrow(data: bytes, schema: pa.Schema) -> pa.Table | None:
    """Parse all rows with Arrow's JSON reader, which releases the GIL. Return None if a row does not fit the schema."""
    try:
        table = pajson.read_json(
            pa.BufferReader(data),
            read_options=pajson.ReadOptions(use_threads=False, block_size=len(data) + 1),
            parse_options=pajson.ParseOptions(explicit_schema=schema, unexpected_field_behavior="error"),
        )
    except pa.ArrowInvalid:
        return None
    return None if may_be_misread(table, b"") else table  # JSON has no hexadecimal numbers.


def split_sparse_chunk(chunk: Chunk, *, columns: int) -> Iterator[Chunk]:
    """Split a chunk of JSON so that each piece fits into a block once its rows have all columns. Others stay whole.

    The parsers make a cell for each key that a row omits, so 4 MiB of short rows could become 700 MB in 900 columns.
    """
    data, rows_max = chunk.data, bulk.block_bytes() // (_CELL_BYTES * max(columns, 1)) + 1
    if (
        columns < _SPARSE_COLUMNS_MIN
        or chunk.has_cells
        or not isinstance(data, bytes)
        or count_line_ends(data) <= rows_max
    ):
        yield chunk
        return
    starts: np.ndarray = np.flatnonzero(np.frombuffer(data, np.uint8)[:-1] == ord("\n"))[rows_max - 1 :: rows_max] + 1
    for number, (start, end) in enumerate(pairwise([0, *starts.tolist(), len(data)])):
        first = number * rows_max
        yield replace(
            chunk,
            data=data[start:end],
            first_line=chunk.line_of(first),
            row_lines=None if chunk.row_lines is None else chunk.row_lines[first : first + rows_max],
            faults={row - first: fault for row, fault in chunk.faults.items() if first <= row < first + rows_max},
        )


def parse_json(
    chunk: Chunk, wanted: Sequence[str], layout: TableLayout, state: JsonParseState, *, unknown: UnknownNames
) -> ParsedBlock:
    """Parse a chunk with one JSON object per line into a `ParsedBlock`, using the fastest parser that accepts it."""
    data = chunk.data
    assert isinstance(data, bytes)
    if not is_utf8(data):
        return _parse_line_by_line(data, wanted, layout, chunk, state, unknown=unknown)
    if state.keeps_digits and has_long_fractions(data):
        return _parse_line_by_line(data, wanted, layout, chunk, state, unknown=unknown)
    lines = count_line_ends(data)
    # Each line must begin an object: Arrow treats a null as a row, and crashes the process if it is the first one. A
    # chunk that needed no splitting has already been checked for this.
    begin_objects = chunk.row_lines is None or (data.startswith(b"{") and count_pairs(data, b"\n{") == lines - 1)
    for schema in state.schemas if begin_objects else ():
        table = _parse_with_arrow(data, schema)
        table = None if table is None else table.rename_columns(list(wanted))
        if table is not None and table.num_rows == lines and not _may_have_rounded(table, layout):
            state.schemas = [schema]
            columns = [table.column(name).combine_chunks() for name in wanted]
            return ParsedBlock(lines, tuple(wanted), columns, chunk.line_of)
    return _parse_objects(data, lines, wanted, layout, chunk, state, unknown=unknown)


def _may_have_rounded(table: pa.Table, layout: TableLayout) -> bool:
    """Return True if an inferred double column has a value so large that it may be a rounded integer from the file."""
    doubles = (c.name for c in layout.columns if c.is_inferred and c.type == DOUBLE and c.name in table.schema.names)
    return any((pc.max(pc.abs(table.column(name))).as_py() or 0) >= EXACT_INTEGER_MAX for name in doubles)


def _parse_objects(
    data: bytes,
    lines: int,
    wanted: Sequence[str],
    layout: TableLayout,
    chunk: Chunk,
    state: JsonParseState,
    *,
    unknown: UnknownNames,
) -> ParsedBlock:
    """Parse a chunk with a decoder from `make_row_decoder`, which needs one object with only wanted keys on each line.

    Any other chunk falls back to line-by-line parsing.
    """
    try:
        rows = state.decoder.decode_lines(data)
    except msgspec.DecodeError, RecursionError:
        return _parse_line_by_line(data, wanted, layout, chunk, state, unknown=unknown)
    if len(rows) != lines:
        # There are blank lines, so rows do not correspond to lines.
        return _parse_line_by_line(data, wanted, layout, chunk, state, unknown=unknown)
    # One column at a time: thirty thousand tuples would keep the garbage collector busier than the parser.
    columns: list[list[Any] | pa.Array] = [list(map(attrgetter(f"f{i}"), rows)) for i in range(len(wanted))]
    absent: dict[str, list[int]] = {}
    for name, values in zip(wanted, columns, strict=True):
        assert isinstance(values, list)
        if msgspec.UNSET in values:
            missing = [row for row, value in enumerate(values) if value is msgspec.UNSET]
            absent[name] = missing
            for row in missing:
                values[row] = None
    return ParsedBlock(len(rows), tuple(wanted), columns, chunk.line_of, {}, absent)


def _parse_line_by_line(
    data: bytes,
    wanted: Sequence[str],
    layout: TableLayout,
    chunk: Chunk,
    state: JsonParseState,
    *,
    unknown: UnknownNames,
) -> ParsedBlock:
    """Parse a JSON chunk line by line. This slow path handles blank lines, malformed rows and unknown keys."""
    errors: dict[int, CrateError] = {}
    rows: list[dict[str, Any]] = []
    lines: list[int] = []
    keeps_digits = has_long_fractions(data)
    for line, found in decode_json_lines(data, chunk, keeps_digits=keeps_digits):
        if isinstance(found, CrateError):
            errors[len(rows)] = found
        lines.append(line)
        rows.append(found if isinstance(found, dict) else {})
    rows = rows if state.rename is None else state.rename(rows)
    for row, record in enumerate(rows if keeps_digits else ()):
        try:
            for name, value in record.items():
                if type(value) in (Decimal, list, dict) and (column := layout.find(name)) is not None:
                    record[name] = _cast_decimals(value, column, column.type, ())
        except RecursionError:
            errors[row] = BadCopyFileFormat("JSON parser error: the values are nested too deeply")
    known = {*layout.position_by_name, *wanted}
    added: dict[str, None] = {}
    for row, record in enumerate(rows):
        if unknown != "ignored" and not record.keys() <= known:
            new = [name for name in record if name not in known]
            try:
                check_new_columns(new, unknown=unknown)
            except CrateError as error:
                errors.setdefault(row, error.without_frames())
            else:
                added.update(dict.fromkeys(new))
    wanted = (*wanted, *added)
    columns: list[list[Any] | pa.Array] = [[record.get(name) for record in rows] for name in wanted]
    absent: dict[str, list[int]] = {}
    for name, values in zip(wanted, columns, strict=True):
        missing = [row for row, value in enumerate(values) if value is None and name not in rows[row]]
        if missing:
            absent[name] = missing
    for row in errors:
        for values in columns:
            assert isinstance(values, list)
            values[row] = None
    return ParsedBlock(len(rows), wanted, columns, lines.__getitem__, errors, absent)


def _cast_decimals(value: Any, column: ColumnDefinition, data_type: DataType | None, keys: Keys) -> Any:
    """Replace the Decimals in a JSON value with floats, except where the declared type is numeric or text.

    Decimals under inferred or new keys are kept. ``keys`` is the value's path in the column, and ``data_type`` its
    type, or None under a key that has no type and cannot be added.
    """
    if type(value) is Decimal:
        if data_type is None:
            return value if column.is_inferred else float(value)
        if is_inferred_at(column, keys) or data_type.kind == TypeKind.UNDEFINED:
            return value
        return value if data_type.is_numeric or data_type.kind == TypeKind.TEXT else float(value)
    if type(value) is list:
        return [_cast_decimals(item, column, data_type and innermost(data_type), keys) for item in value]
    if type(value) is not dict:
        return value
    new = UNDEFINED if data_type and (data_type.policy == "dynamic" or data_type == UNDEFINED) else None
    return {
        key: _cast_decimals(part, column, (data_type and data_type.field(key)) or new, (*keys, key))
        for key, part in value.items()
    }


def decode_json_lines(
    data: bytes, chunk: Chunk, *, keeps_digits: bool
) -> Iterator[tuple[int, dict[str, Any] | CrateError]]:
    """Yield a line number and the parsed object, or an error, for each row of a JSON chunk.

    With ``keeps_digits``, which is slower, fractions that double precision would change become Decimals.
    """
    decoder = EXACT_JSON if keeps_digits else _DECODER
    encoding_error: CrateError | None = None
    start = 0
    for index, text in enumerate(data.removesuffix(b"\n").split(b"\n")):
        line = chunk.line_of(index)
        next_start = start + len(text) + 1
        try:
            found = _decode_line(text, decoder)
        except msgspec.DecodeError as error:
            if index in chunk.faults or is_utf8(text):
                yield line, BadCopyFileFormat(chunk.faults.get(index) or f"JSON parser error: {error}")
            else:
                if encoding_error is None:
                    encoding_error = invalid_character_error(decode_leniently(data[start:]), line, chunk.encoding)
                yield line, encoding_error
        except RecursionError:
            yield line, BadCopyFileFormat("JSON parser error: the values are nested too deeply")
        else:
            for record in found:
                is_object = isinstance(record, dict | CrateError)
                yield line, record if is_object else BadCopyFileFormat("JSON parser error: the line is not an object")
        start = next_start


def _decode_line(line: bytes, decoder: msgspec.json.Decoder[Any]) -> list[Any]:
    """Return the JSON values on one line: a single value, or a value or an error for each of several consecutive
    objects.
    """
    try:
        return [_decode(line, decoder)]
    except msgspec.DecodeError:
        rows = JsonSplitter().split(line + b"\n", 1, is_last=True) if line.startswith(b"{") else JsonRows()
        if len(rows.texts) < 2 or not is_utf8(line):
            raise
    values = []
    for text in rows.texts:
        try:
            values.append(_decode(text.encode("latin-1"), decoder))
        except msgspec.DecodeError as error:
            values.append(BadCopyFileFormat(f"JSON parser error: {error}"))
    return values


def _decode(text: bytes, decoder: msgspec.json.Decoder[Any]) -> Any:
    """Decode one JSON value, accepting NaN and Infinity as Python and Arrow do."""
    try:
        return decoder.decode(text)
    except msgspec.DecodeError:
        if b"NaN" not in text and b"Infinity" not in text:
            raise
        try:
            return json.loads(text, parse_float=decoder.float_hook)
        except ValueError:
            pass  # The first error is more informative.
        raise
