"""Tests that rows, errors and line numbers do not depend on the size of the chunks into which a file is cut.

The files are ordinary ones with a few bytes inserted, removed or repeated, because quotes, line endings and split
characters are what goes wrong at a chunk boundary.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import pyarrow as pa
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.external.access_policy import ExternalAccessPolicy
from cratepy.execution.external.files import chunks as copy_chunks
from cratepy.execution.external.files.chunks import read_chunks
from cratepy.execution.external.files.formats import csv_header as copy_header
from cratepy.execution.external.files.formats.csv_header import match_table_columns
from cratepy.execution.external.files.formats.csv_rows import CsvParseState, parse_csv
from cratepy.execution.external.files.formats.json_rows import make_json_parse_state, parse_json
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.sources import find_files
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TEXT
from tests.execution.writes.fakes import column, table

LAYOUT: Final = make_layout(
    table((column(1, "id", BIGINT), column(2, "name", TEXT), column(3, "n", INTEGER), column(4, "ok", BOOLEAN)))
)
NAMES: Final = tuple(column.name for column in LAYOUT.columns)
CSV: Final = (
    'id,name,n,ok\n1,Zoë,5,true\n2,"a ""q"" b",6,f\n3,"two\nlines",7.0,t\n4,,8,\n5,5" pipe,9,true\n',
    'id;name\r\n1;"a;b"\r\n2;c\r\n;;\r\n3;"x"\r\n',
)
JSON: Final = '{"id":1,"name":"Zoë","n":5,"ok":true}\n{"id":2,"n":null}\n\n[{"id":3},\n{"id":4,"name":"x"}]\n'
PIECES: Final = (
    b'"',
    b'""',
    b",",
    b"\n",
    b"\r",
    b"\r\n",
    b";",
    b"\xff",
    b"\xc3",
    b"\0",
    b" ",
    b'"\n',
    b',"',
    b'",',
    b"{",
    b"}",
    b"[",
    b"null\n",
)
CHANGES: Final = st.lists(
    st.tuples(st.integers(0, 400), st.one_of(st.sampled_from(PIECES), st.integers(1, 6))), max_size=5
)


def changed(data: bytes, changes: list[tuple[int, bytes | int]]) -> bytes:
    """Apply the changes, each of which inserts bytes or removes a number of them at an offset."""
    for place, change in changes:
        place %= len(data) + 1
        inserted, removed = (b"", change) if isinstance(change, int) else (change, 0)
        data = data[:place] + inserted + data[place + removed :]
    return data


def rows_of(path: str, options: dict[str, Any], chunk_bytes: int) -> list[tuple[Any, ...]]:
    """Read a file and return the line, error and values of each row, followed by the file's own error if any."""
    checked = parse_copy_options(options, None)
    (file,) = find_files([path], checked, ExternalAccessPolicy())
    found: list[tuple[Any, ...]] = []
    csv, json = CsvParseState(), make_json_parse_state(NAMES, LAYOUT, needs_absent=False)
    with patch.object(limits, "COPY_CHUNK_BYTES", chunk_bytes):
        try:
            for chunk in read_chunks(file, checked):
                if chunk.header is None:
                    parsed = parse_json(chunk, NAMES, LAYOUT, json, unknown="refused")
                else:
                    names = match_table_columns(chunk.header.names, NAMES) or NAMES
                    parsed = parse_csv(chunk, names, NAMES, LAYOUT, checked, csv, unknown="refused")
                convert_strings(parsed, LAYOUT, checked)
                columns = [each.to_pylist() if isinstance(each, pa.Array) else each for each in parsed.columns]
                for row in range(parsed.count):
                    error = parsed.errors.get(row)
                    message = None if error is None else plain(error.message)
                    cells = zip(parsed.targets, columns, strict=True)
                    # A string that a cast accepts may be left for the writer to convert.
                    values = {name: str(each[row]) for name, each in cells if error is None and each[row] is not None}
                    found.append((parsed.line_of(row), message, values))
        except CrateError as error:
            found.append(("file", plain(error.message), None))
    return found


def plain(message: str) -> str:
    """Remove the parts of a message that depend on how much of the file had been read."""
    message = re.sub(r"does not close at the end of its cell|; say skip = .*|; say encoding = .*", "", message)
    return re.sub(r"never closes|Byte \d+ of line \d+ \(\w+\)", "", message).strip()


@pytest.mark.parametrize(("text", "ending"), [(CSV[0], "csv"), (CSV[1], "csv"), (JSON, "json")])
@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(times=st.sampled_from([1, 3]), changes=CHANGES, chunk_bytes=st.sampled_from([1, 7, 50, 200]))
def test_chunks_of_any_size_give_the_same_rows(
    tmp_path: Path, text: str, ending: str, times: int, changes: list[tuple[int, bytes | int]], chunk_bytes: int
) -> None:
    path = tmp_path / f"changed.{ending}"
    path.write_bytes(changed(text.encode() * times, changes))
    with patch.object(copy_header, "HEADER_BYTES", 100), patch.object(copy_chunks, "HEADER_BYTES", 100):
        for options in ({}, {"encoding": "latin1"}, {"empty_string_as_null": True}):
            assert rows_of(str(path), options, chunk_bytes) == rows_of(str(path), options, 4 * 1024 * 1024)
