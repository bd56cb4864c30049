"""Parses chunks of plain lines into columns of strings, which are then converted like the cells of CSV.

No line is dropped. The column ``message`` has the whole record, unless the pattern has a group of that name and matches
the record's first line. A line whose time cannot be read counts as one that does not match.

For example, the pattern ``(?P<level>[A-Z]+): (?P<message>.*)`` splits ``WARN: disk full`` into ``WARN`` and
``disk full``. By default, the line ``hello`` becomes a row with a NULL level and the message ``hello``.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from cratepy.errors import BadCopyFileFormat, ColumnUnknown
from cratepy.execution.external.files.encodings import is_utf8
from cratepy.execution.external.files.formats.csv_header import match_table_columns
from cratepy.execution.external.files.formats.line_records import find_record_starts, split_lines
from cratepy.execution.external.files.formats.parsed_block import Chunk, ParsedBlock
from cratepy.execution.external.files.log_patterns import (
    KNOWN_PATTERNS,
    LINE_NUMBER,
    MESSAGE,
    TIME,
    extract_groups,
    list_columns,
    list_groups,
)
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.values.log_times import parse_times
from cratepy.types import lazy_compute as pc


def parse_lines(chunk: Chunk, options: CopyOptions) -> ParsedBlock:
    """Parse a chunk of whole records into the columns of `list_columns`."""
    assert isinstance(chunk.data, bytes)
    assert chunk.line_format is not None
    lines = split_lines(chunk.data)
    starts = find_record_starts(lines, chunk.line_format)
    line_numbers: np.ndarray = starts + chunk.first_line
    parsed = ParsedBlock(len(starts), (), [], lambda row: int(line_numbers[row]))
    if not is_utf8(chunk.data):
        parsed.warnings[".encoding"] = (
            f"some bytes are not {chunk.encoding.name.upper()}, and are stored in the form \\xff; "
            "the option encoding names another character set"
        )
    first_lines = lines if len(starts) == len(lines) else lines.take(starts)
    columns = {LINE_NUMBER: pa.array(line_numbers).cast(pa.string()), MESSAGE: first_lines}
    if options.pattern:
        columns |= _match_pattern(first_lines, options, parsed, first_month=chunk.line_format.first_month)
    if len(starts) < len(lines):
        # Append each record's further lines to its message.
        is_start: np.ndarray = np.zeros(len(lines), bool)
        is_start[starts] = True
        parts = pc.replace_with_mask(lines, is_start, columns[MESSAGE])
        records = pa.ListArray.from_arrays(pa.array(np.append(starts, len(lines)), pa.int32()), parts)
        columns[MESSAGE] = pc.binary_join(records, "\n")
    parsed.targets = tuple(list_columns(options.pattern, keeps_unmatched=options.needs_message))
    parsed.columns = [columns[name] for name in parsed.targets]
    return parsed


def choose_line_targets(options: CopyOptions, columns: Sequence[str], *, is_listed: bool = False) -> dict[str, str]:
    """Return the table's column for each column of a file of lines that is imported.

    The numbers of lines need no column, nor does the whole line if a pattern splits it. Without a pattern, the only
    other column takes the lines whatever its name is. If the ``columns`` are listed, other groups are left out.
    Raises ColumnUnknown if whole lines or joined ones have no column.
    """
    groups = list_groups(options.pattern)
    names = list(list_columns(options.pattern, keeps_unmatched=options.needs_message))
    targets = {
        name: column
        for name, column in zip(names, match_table_columns(names, columns), strict=True)
        if column in columns or (name in groups and not is_listed)
    }
    others = [column for column in columns if column not in targets.values()]
    if MESSAGE not in targets and not groups and len(others) == 1:
        targets[MESSAGE] = others[0]
    if MESSAGE not in targets and (not groups or options.multiline):
        raise ColumnUnknown(f"Column {MESSAGE} unknown; the lines of the file need it, or a pattern that splits them")
    return targets


def _match_pattern(
    lines: pa.Array, options: CopyOptions, parsed: ParsedBlock, *, first_month: int
) -> dict[str, pa.Array]:
    """Return the groups of the pattern for each line, and report in ``parsed`` the lines that do not match it."""
    assert options.pattern
    columns, is_matched = extract_groups(lines, options.pattern)
    name = TIME if options.pattern in KNOWN_PATTERNS else options.time_field
    if name is not None and name in columns:
        times = parse_times(columns[name], options, parsed.warnings, first_month=first_month)
        is_matched = pc.and_(is_matched, pc.or_(times.is_valid(), columns[name].is_null()))
        columns[name] = times
    if not is_matched.false_count:
        return columns
    rows = np.flatnonzero(~is_matched.to_numpy(zero_copy_only=False))
    if not options.keeps_unmatched:
        parsed.errors = dict.fromkeys(rows.tolist(), BadCopyFileFormat("The line does not match the pattern"))
    elif len(filled := np.flatnonzero(pc.binary_length(lines).to_numpy()[rows])):
        parsed.warnings[".unmatched"] = (
            f"some lines do not match the pattern, such as line {parsed.line_of(rows[filled[0]])}; each is a row that "
            f"has the whole line in the column {MESSAGE}"
            + ("" if options.multiline else "; say multiline => true to join such a line to the one before")
        )
    return {name: pc.if_else(is_matched, texts, lines if name == MESSAGE else None) for name, texts in columns.items()}
