"""Decides whether a file for a table of logs holds log records or rows of that table, and in which format.

*Log records* are a program's output, such as ``{"ts": 1700000000, "msg": "started"}``, whose fields have to be mapped
to the table's columns. An export of the table already names those columns, such as ``observed_time``, and is loaded
like any other file. Start at ``holds_log_records``.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from contextlib import closing
from dataclasses import replace
from itertools import islice
from typing import Any, Final

from cratepy import limits
from cratepy.execution.external.files.chunks import read_beginning, read_chunks
from cratepy.execution.external.files.detection import detect_format, may_be_lines
from cratepy.execution.external.files.formats.json_rows import decode_json_lines
from cratepy.execution.external.files.formats.line_records import sample_lines
from cratepy.execution.external.files.log_patterns import list_groups, recognize_pattern
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.sources import SourceFile
from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.line_heads import read_head

#: The lines at the start of a file of log records among which a header of CSV is looked for.
LOG_HEADER_LINES_MAX: Final = 5
#: No logger writes these names, so one of them shows an export.
_EXPORTED_NAMES: Final = frozenset({"is_body_json", "observed_time", "time_partition", "resource_schema_url"})
_HEADER_NAMES: Final = frozenset({*usual.TIME_FIELDS, *usual.MESSAGE_FIELDS, *_EXPORTED_NAMES, "severity_text"})
#: An array of objects, or an object that does not end with its line.
_DOCUMENTS: Final = re.compile(
    rb"\s*+(?:[\x1e\[][\s\[]*+(?:\{|\]\s*+\Z)|\{(?:[^\r\n]*[,{\[])?[ \t]*+[\r\n]|\{[^\r\n]*\} ?\{\")"
)


def holds_log_records(file: SourceFile, options: CopyOptions, columns: Collection[str]) -> bool:
    """Return True for a log, and False if the file names the table's columns or is read with ``header = false``.

    Earlier versions added a column for each field of a log, so a match with a column like ``message`` proves nothing.
    """
    if not options.has_header:
        return False
    beginning = read_beginning(file, options)
    names = {name.lower() for name in _list_names(file, options, beginning)}
    if names & _EXPORTED_NAMES or (names >= {"time", "body"} and names & {"attributes", "resource"}):
        return False
    has_other_message = "body" not in names and not names.isdisjoint(usual.MESSAGE_FIELDS)
    return not names or has_other_message or not names <= {column.lower() for column in columns}


def choose_record_options(file: SourceFile, options: CopyOptions) -> dict[str, Any]:
    """Return the ``format`` in which a file's log records are read, and the ``pattern`` of a well-known log.

    JSON with an object on each line is read as lines, because any other output of its program may lie between them.
    """
    beginning = read_beginning(file, options)
    chosen = _choose_format(file, options, beginning)
    if chosen == "json" and not _DOCUMENTS.match(beginning):
        return {"format": "lines"}
    if chosen == "lines" and options.pattern is None:
        return {"format": chosen, "pattern": recognize_pattern(sample_lines(beginning)) or ""}
    return {"format": chosen}


def _choose_format(file: SourceFile, options: CopyOptions, beginning: bytes) -> str:
    """Return the format of a file. Text is CSV only if its name, an option or the names in its header say so."""
    if options.format is not None:
        return options.format
    if beginning == b"PAR1":
        return "parquet"
    if beginning.lstrip().startswith(b"{") or _DOCUMENTS.match(beginning):
        return "json"
    if not may_be_lines(file, options.given):
        return "csv"
    for line in sample_lines(beginning)[: options.skip_lines + LOG_HEADER_LINES_MAX].to_pylist():
        if read_head(line).time:
            break
        cells = [cell.strip('" ').lower() for cell in re.split(r"[,;|\t]", line)]
        known = _HEADER_NAMES.union(filter(None, (options.time_field, options.message_field))).intersection(cells)
        if cells == ["body"] or (
            known and len(cells) > 1 and all(re.fullmatch(r"[\w@.() -]*", cell) for cell in cells)
        ):
            return "csv" if len(known) > 1 or detect_format(file, beginning, (), options) == "csv" else "lines"
    return "lines"


def _list_names(file: SourceFile, options: CopyOptions, beginning: bytes) -> Collection[str]:
    """Return the names of the columns, of the groups, or of the keys in the first rows of a file."""
    if (chosen := _choose_format(file, options, beginning)) == "lines":
        return list_groups(options.pattern)
    with closing(read_chunks(replace(file, format=chosen), options)) as chunks:
        chunk = next(chunks, None)
    if chunk is None:
        return ()
    if chunk.header is not None:
        return list(filter(None, chunk.header.names))
    if not isinstance(chunk.data, bytes):
        return list(chunk.data.schema.names)
    rows = islice(decode_json_lines(chunk.data, chunk, keeps_digits=False), limits.LOG_SAMPLE_LINES)
    return {key for _, row in rows if isinstance(row, dict) for key in row}
