"""Describes the columns of a file to the parsers, which expect those of a table."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from cratepy.execution.external.files.encodings import decode_leniently
from cratepy.execution.external.files.formats.csv_header import HEADER_BYTES
from cratepy.execution.external.files.formats.csv_records import parse_records
from cratepy.execution.external.files.formats.csv_rows import CsvParseState, parse_csv
from cratepy.execution.external.files.formats.parsed_block import Chunk, ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.writes.rows.layout import TableLayout, make_layout
from cratepy.model.catalog.inferred_types import mark_as_inferred
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.plan.external import FileColumn


def make_file_layout(columns: Sequence[FileColumn], checked: Collection[str] = ()) -> TableLayout:
    """Build the table layout that the parsers need from a file's columns.

    The ``checked`` columns are marked as inferred.
    """
    plain = (ColumnDefinition(oid=oid, name=c.source, type=c.type) for oid, c in enumerate(columns, 1))
    defined = tuple(mark_as_inferred(column) if column.name in checked else column for column in plain)
    return make_layout(TableDefinition(name=RelationName("", "file"), uuid="", oid=0, columns=defined))


def csv_names(chunk: Chunk) -> list[str]:
    """Return the column names of a CSV chunk, naming each unnamed column by its position (``column1``, …)."""
    header = chunk.header
    assert header is not None
    names = header.names
    if not names:
        first = parse_records(decode_leniently(chunk.data[:HEADER_BYTES]), header.delimiter, 1, is_regular=False)
        names = ("",) * max((len(record.cells) for record in first), default=0)
    return [name or f"column{number}" + "_" * (f"column{number}" in names) for number, name in enumerate(names, 1)]


def parse_csv_strings(chunk: Chunk, options: CopyOptions) -> ParsedBlock:
    """Parse all columns of a chunk of CSV as strings."""
    names = csv_names(chunk)
    return parse_csv(chunk, names, names, make_file_layout(()), options, CsvParseState("texts"), unknown="ignored")
