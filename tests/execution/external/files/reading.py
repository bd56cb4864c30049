"""Reads the rows of a file chunk by chunk."""

from __future__ import annotations

import re
from typing import Any, Final
from unittest.mock import patch

import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.external.files.chunks import read_chunks
from cratepy.execution.external.files.formats.csv_header import match_table_columns
from cratepy.execution.external.files.formats.csv_rows import CsvParseState, parse_csv
from cratepy.execution.external.files.formats.json_rows import make_json_parse_state, parse_json
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.sources import find_files
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TEXT
from tests.execution.writes.fakes import column, table
from tests.named_limits import limits

LAYOUT: Final = make_layout(
    table((column(1, "id", BIGINT), column(2, "name", TEXT), column(3, "n", INTEGER), column(4, "ok", BOOLEAN)))
)
NAMES: Final = tuple(column.name for column in LAYOUT.columns)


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
