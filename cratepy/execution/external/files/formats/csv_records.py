"""Finds the record boundaries in CSV text, and splits records into cells.

A quoted cell may contain line breaks, so a chunk cannot simply end at the end of a line. There are two methods:
- `find_chunk_end` examines all quotes of a chunk at once. In regular (RFC 4180) text each quote opens a cell, closes it
  or is doubled, so every second quote is an opening one and no per-byte state is needed.
- `parse_records` reads one record at a time and also accepts common deviations: an unquoted ``5" pipe``, or spaces
  around quoted cells. A quote that is never properly closed fails only its own line.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final

import numpy as np

from cratepy import limits
from cratepy.errors import BadCopyFileFormat, CrateError, Fault
from cratepy.execution.external.files.encodings import count_line_ends
from cratepy.support.records import dataclass

_QUOTE: Final = ord('"')
_LINE_END: Final = re.compile("\r\n|\n|\r")
# Python's default limit is 128 KiB, and the setting is process-wide.
csv.field_size_limit(limits.COPY_LINE_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Record:
    """One CSV record: the line on which it begins, and either its cells or an error."""

    line: int
    cells: list[str]
    error: CrateError | None = None
    #: True if the record has only delimiters and spaces, like the rows that spreadsheets write below a table.
    is_blank: bool = False


# --- chunks ----------------------------------------------------------------------------------------------------------


def last_line_end(data: bytes, end: int | None = None) -> int:
    """Return the offset just after the last line ending before ``end``, or 0 if there is none."""
    newline = data.rfind(b"\n", 0, end) + 1
    return max(newline, data.rfind(b"\r", newline, end) + 1)


def offset_after_lines(data: bytes, count: int) -> int:
    """Return the offset just after the first ``count`` lines, or after all complete lines if there are fewer."""
    match = re.match(rb"(?>[^\r\n]*+(?:\r\n|\n|\r)){0,%d}+" % count, data)
    assert match is not None, "the pattern also matches the empty string"
    return match.end()


def find_chunk_end(data: bytes, delimiter: str) -> tuple[int, bool]:
    """Return the offset after the last complete CSV record (0 if there is none), and whether the quoting up to it is
    regular.

    Any CSV parser can read regular text. Irregular text must be read by `parse_records`, and the offset is then a
    boundary at which that function can stop.
    """
    if b'"' not in data:
        return last_line_end(data), True
    octets = np.frombuffer(data, dtype=np.uint8)
    quotes = np.flatnonzero(octets == _QUOTE)
    edges = _quote_neighbours(delimiter)
    opening, closing = quotes[::2], quotes[1::2]
    before = edges[octets[opening[1:] - 1 if opening[0] == 0 else opening - 1]]
    behind = edges[octets[closing[:-1] + 1 if len(closing) and closing[-1] == len(data) - 1 else closing + 1]]
    if not (before.all() and behind.all()):
        return _find_irregular_chunk_end(data, delimiter)
    end = len(data)
    while True:
        end = last_line_end(data, end)
        before_end = int(np.searchsorted(quotes, end))
        if end == 0 or before_end % 2 == 0:
            return end, True
        end = int(quotes[before_end - 1])


@lru_cache(limits.CSV_DELIMITERS_CACHED_MAX)
def _quote_neighbours(delimiter: str) -> np.ndarray[tuple[int], np.dtype[np.bool_]]:
    """Return a lookup table of the bytes that may be adjacent to a quote in regular CSV."""
    table: np.ndarray[tuple[int], np.dtype[np.bool_]] = np.zeros(256, dtype=np.bool_)
    table[[ord(delimiter), _QUOTE, ord("\n"), ord("\r")]] = True
    return table


def misquoted_end(data: bytes, delimiter: str) -> int:
    """Return the offset after the line in which the first record has an unclosed quote."""
    return _find_record_span(data.decode("latin-1"), 0, delimiter).end


def _find_irregular_chunk_end(data: bytes, delimiter: str) -> tuple[int, bool]:
    """Return the result of `find_chunk_end` for text with misplaced quotes, or harmless quotes inside
    unquoted cells.
    """
    text = data.decode("latin-1")  # One character per byte, so offsets are unchanged.
    some = _patterns(delimiter).some
    offset, is_regular = 0, True
    while True:
        # Match a limited number of records at a time, because a running pattern holds the GIL.
        match = some.match(text, offset)
        assert match is not None, "the pattern also matches the empty string"
        if match.end() > offset:
            offset = match.end()
            continue
        span = _find_record_span(text, offset, delimiter)
        if span.is_open or span.end == offset or (span.end == len(text) and text[-1] not in "\r\n"):
            return offset, is_regular
        offset, is_regular = span.end, False


# --- records ---------------------------------------------------------------------------------------------------------


def parse_records(text: str, delimiter: str, first_line: int, *, is_regular: bool) -> Iterator[Record]:
    """Yield the records of CSV text that ends at a record boundary, skipping empty lines.

    ``is_regular`` comes from `find_chunk_end`, and selects Python's faster CSV reader.
    """
    if not is_regular:
        yield from _parse_irregular_records(text, delimiter, first_line)
        return
    written = ""

    def lines() -> Iterator[str]:
        nonlocal written
        for each in io.StringIO(text, newline=""):
            written = each
            yield each

    reader = csv.reader(lines(), delimiter=delimiter)
    line = first_line
    for cells in reader:
        if cells:
            yield Record(line, cells, is_blank=has_no_value(cells) and '"' not in written)
        line = first_line + reader.line_num


def _parse_irregular_records(text: str, delimiter: str, first_line: int) -> Iterator[Record]:
    """Yield the records of CSV text with irregular quoting. A record with a misplaced quote carries an error."""
    cell = _patterns(delimiter).cell
    offset, line = 0, first_line
    while offset < len(text):
        span = _find_record_span(text, offset, delimiter)
        record = text[offset : span.end].rstrip("\r\n")
        if span.misquoted is not None:
            opens = line + count_line_ends(text[offset : span.misquoted])
            how = "never closes" if span.is_open else "does not close at the end of its cell"
            hint = "; say escape = '\\' if a backslash protects quotes" if '\\"' in record else ""
            fault = Fault.UNCLOSED_QUOTE if span.is_open else None
            yield Record(line, [], BadCopyFileFormat(f"A quote opens in line {opens} and {how}{hint}", fault=fault))
        elif '"' in record:
            yield Record(line, [_unquote(value) for value in cell.findall(record)])
        elif record:
            cells = record.split(delimiter)
            yield Record(line, cells, is_blank=has_no_value(cells))
        line += count_line_ends(text[offset : span.end])
        offset = span.end


def has_no_value(cells: Sequence[str]) -> bool:
    """Return True if all cells are empty or contain only whitespace."""
    return not any(cells) or not "".join(cells).strip()


def _unquote(cell: str) -> str:
    """Return the value of a CSV cell, removing its surrounding quotes and undoubling inner ones if it is quoted."""
    trimmed = cell.strip(" \t")
    return trimmed[1:-1].replace('""', '"') if trimmed[:1] == '"' else cell


@dataclass(frozen=True, slots=True)
class _Span:
    """The extent of a record. ``end`` is the offset after its line ending.

    ``misquoted`` is the offset of the first cell with wrong quotes, in which case the record ends with the line on
    which that cell begins. ``is_open`` is True if that cell's quote never closes.
    """

    end: int
    misquoted: int | None = None
    is_open: bool = False


def _find_record_span(text: str, offset: int, delimiter: str) -> _Span:
    """Return the extent of the record that begins at ``offset``."""
    patterns = _patterns(delimiter)
    match = patterns.record.match(text, offset)
    assert match is not None, "a record may be empty"
    end = match.end()
    if end == len(text):
        return _Span(end)
    line_end = _LINE_END.match(text, end)
    if line_end is not None:
        return _Span(line_end.end())
    wrong = end + 1 if text[end] == delimiter else end
    line_end = _LINE_END.search(text, wrong)
    is_open = patterns.open.match(text, wrong) is not None
    return _Span(len(text) if line_end is None else line_end.end(), wrong, is_open)


@dataclass(frozen=True, slots=True)
class _Patterns:
    """The regular expressions for one delimiter.

    They match a cell, the cells of a record, a run of complete records, and a quoted cell without a closing quote. Only
    ``some`` rejects spaces around quotes, because other parsers would then read the quotes as text.
    """

    cell: re.Pattern[str]
    record: re.Pattern[str]
    some: re.Pattern[str]
    open: re.Pattern[str]


@lru_cache(limits.CSV_DELIMITERS_CACHED_MAX)
def _patterns(delimiter: str) -> _Patterns:
    """Compile the CSV patterns for a delimiter.

    All are possessive, so matching takes linear time whatever the quoting.
    """
    d = re.escape(delimiter)
    spaces = "[" + " \t".replace(delimiter, "") + "]*+"
    quoted = rf'{spaces}"(?>[^"]++|"")*+"{spaces}(?=[{d}\r\n]|\Z)'
    bare = rf'(?!{spaces}")[^{d}\r\n]*+'
    cell = rf"(?:{quoted}|{bare})"
    strict = rf'(?:"(?>[^"]++|"")*+"(?=[{d}\r\n])|{bare})'
    return _Patterns(
        cell=re.compile(rf"(?:^|(?<={d})){cell}"),
        record=re.compile(rf"(?:{cell}(?>{d}{cell})*+)?"),
        some=re.compile(rf"(?>(?>{strict}{d})*+{strict}(?:\r\n|\n|\r)){{0,1000}}+"),
        open=re.compile(rf'{spaces}"(?>[^"]++|"")*+\Z'),
    )
