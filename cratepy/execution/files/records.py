"""Where the records of a CSV text begin and end, and their cells.

In: text of a CSV file from the beginning of a record. Out: the place behind the last whole record, or its records with their
lines. A record may hold line breaks in quotes, so a chunk cannot simply end at a line. Two ways lead there:

* :func:`csv_cut` looks at all quotes of a chunk at once. In a regular text (RFC 4180) they open a cell, double each other or
  close a cell, so every other one opens, and no state has to be kept from byte to byte.
* :func:`records` reads one record after the other, and takes what people write besides: ``5" pipe`` without quotes around it,
  blanks around quoted cells. A quote that opens and never closes as it should costs its line only, not what follows it.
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
from cratepy.errors import BadCopyFileFormat, CrateError
from cratepy.execution.files.encodings import line_ends
from cratepy.records import dataclass

_QUOTE: Final = ord('"')
_LINE_END: Final = re.compile("\r\n|\n|\r")
# Python's own limit is 128 KiB for the whole process.
csv.field_size_limit(limits.COPY_LINE_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Record:
    """One row of a CSV text: the line it begins in, its cells or why there are none."""

    line: int
    cells: list[str]
    error: CrateError | None = None
    #: Whether nothing but delimiters and blanks stands there, as in the rows that spreadsheets write below a table.
    is_blank: bool = False


# --- chunks ----------------------------------------------------------------------------------------------------------


def last_line_end(data: bytes, end: int | None = None) -> int:
    """The place behind the last line end before ``end``, 0 if there is none."""
    newline = data.rfind(b"\n", 0, end) + 1
    return max(newline, data.rfind(b"\r", newline, end) + 1)


def behind_lines(data: bytes, count: int) -> int:
    """The place behind this many lines, or behind all there are."""
    match = re.match(rb"(?:[^\r\n]*+(?:\r\n|\n|\r)){0,%d}+" % count, data)
    assert match is not None, "no line at all is a match"
    return match.end()


def csv_cut(data: bytes, delimiter: str) -> tuple[int, bool]:
    """The place after the last whole record, 0 if there is none, and whether any parser of CSV reads what is before it.

    If not, the place is the one after the last line whose record :func:`records` can read for itself.
    """
    if b'"' not in data:
        return last_line_end(data), True
    octets = np.frombuffer(data, dtype=np.uint8)
    quotes = np.flatnonzero(octets == _QUOTE)
    edges = _edges(delimiter)
    opening, closing = quotes[::2], quotes[1::2]
    before = edges[octets[opening[1:] - 1 if opening[0] == 0 else opening - 1]]
    behind = edges[octets[closing[:-1] + 1 if len(closing) and closing[-1] == len(data) - 1 else closing + 1]]
    if not (before.all() and behind.all()):
        return _irregular_cut(data, delimiter)
    end = len(data)
    while True:
        end = last_line_end(data, end)
        before_end = int(np.searchsorted(quotes, end))
        if end == 0 or before_end % 2 == 0:
            return end, True
        end = int(quotes[before_end - 1])


@lru_cache(maxsize=8)
def _edges(delimiter: str) -> np.ndarray[tuple[int], np.dtype[np.bool_]]:
    """By byte: whether it may stand next to a quote of a regular text."""
    table: np.ndarray[tuple[int], np.dtype[np.bool_]] = np.zeros(256, dtype=np.bool_)
    table[[ord(delimiter), _QUOTE, ord("\n"), ord("\r")]] = True
    return table


def misquoted_end(data: bytes, delimiter: str) -> int:
    """The place behind the line in which the first record has a quote that does not close."""
    return _span(data.decode("latin-1"), 0, delimiter).end


def _irregular_cut(data: bytes, delimiter: str) -> tuple[int, bool]:
    """The same for quotes that stand within unquoted cells, too, which is no harm, or are misplaced."""
    text = data.decode("latin-1")  # A character a byte: places stay what they are.
    some = _patterns(delimiter).some
    place, is_regular = 0, True
    while True:
        # A few records at a time, because other threads wait meanwhile.
        match = some.match(text, place)
        assert match is not None, "no record at all is a match"
        if match.end() > place:
            place = match.end()
            continue
        span = _span(text, place, delimiter)
        if span.is_open or span.end == place or (span.end == len(text) and text[-1] not in "\r\n"):
            return place, is_regular
        place, is_regular = span.end, False


# --- records ---------------------------------------------------------------------------------------------------------


def records(text: str, delimiter: str, first_line: int, *, is_regular: bool) -> Iterator[Record]:
    """The records of a text that ends where one ends; blank lines are none. ``is_regular`` as :func:`csv_cut` has it."""
    if not is_regular:
        yield from _any_records(text, delimiter, first_line)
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


def _any_records(text: str, delimiter: str, first_line: int) -> Iterator[Record]:
    cell = _patterns(delimiter).cell
    place, line = 0, first_line
    while place < len(text):
        span = _span(text, place, delimiter)
        record = text[place : span.end].rstrip("\r\n")
        if span.misquoted is not None:
            opens = line + line_ends(text[place : span.misquoted])
            how = "never closes" if span.is_open else "does not close at the end of its cell"
            hint = "; say escape = '\\' if a backslash protects quotes" if '\\"' in record else ""
            yield Record(line, [], BadCopyFileFormat(f"A quote opens in line {opens} and {how}{hint}"))
        elif '"' in record:
            yield Record(line, [_unquoted(value) for value in cell.findall(record)])
        elif record:
            cells = record.split(delimiter)
            yield Record(line, cells, is_blank=has_no_value(cells))
        line += line_ends(text[place : span.end])
        place = span.end


def has_no_value(cells: Sequence[str]) -> bool:
    """Whether there is nothing in the cells but blanks."""
    return not any(cells) or not "".join(cells).strip()


def _unquoted(cell: str) -> str:
    """The value of a cell: without its quotes, if it has some around it."""
    trimmed = cell.strip(" \t")
    return trimmed[1:-1].replace('""', '"') if trimmed[:1] == '"' else cell


@dataclass(frozen=True, slots=True)
class _Span:
    """Where a record ends, behind its line end. ``misquoted`` is the first cell whose quotes are wrong.

    Such a record ends with the line in which that cell begins; ``is_open`` if its quote never closes.
    """

    end: int
    misquoted: int | None = None
    is_open: bool = False


def _span(text: str, place: int, delimiter: str) -> _Span:
    patterns = _patterns(delimiter)
    match = patterns.record.match(text, place)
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
    """A cell that begins where it is looked for, the cells of a record, some whole records, a quoted cell without an end.

    Only ``some`` does not take blanks around quotes, because other parsers take the quotes for text then.
    """

    cell: re.Pattern[str]
    record: re.Pattern[str]
    some: re.Pattern[str]
    open: re.Pattern[str]


@lru_cache(maxsize=8)
def _patterns(delimiter: str) -> _Patterns:
    """Possessive throughout: the time is linear, however the quotes stand."""
    d = re.escape(delimiter)
    blanks = "[" + " \t".replace(delimiter, "") + "]*+"
    quoted = rf'{blanks}"(?:[^"]++|"")*+"{blanks}(?=[{d}\r\n]|\Z)'
    bare = rf'(?!{blanks}")[^{d}\r\n]*+'
    cell = rf"(?:{quoted}|{bare})"
    strict = rf'(?:"(?:[^"]++|"")*+"(?=[{d}\r\n])|{bare})'
    return _Patterns(
        cell=re.compile(rf"(?:^|(?<={d})){cell}"),
        record=re.compile(rf"(?:{cell}(?:{d}{cell})*+)?"),
        some=re.compile(rf"(?:(?:{strict}{d})*+{strict}(?:\r\n|\n|\r)){{0,1000}}+"),
        open=re.compile(rf'{blanks}"(?:[^"]++|"")*+\Z'),
    )
