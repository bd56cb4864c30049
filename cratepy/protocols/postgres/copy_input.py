"""Parses the data of COPY … FROM STDIN into rows of byte strings, like the parameters of a Bind. None is NULL.

The data may arrive in chunks of any size. Formats: PostgreSQL docs, "COPY", File Formats.
"""

from __future__ import annotations

import codecs
import re
import struct
from collections.abc import Sequence
from typing import Final, Protocol

from cratepy import limits
from cratepy.errors import BadCopyData
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.settings.client_encodings import find_copy_encoding
from cratepy.protocols.postgres.copy_columns import ColumnSplitter
from cratepy.types.memory_checks import reserve_for_parsing

#: The longest row of COPY FROM STDIN.
COPY_STREAM_ROW_BYTES_MAX: Final = 64 * limits.MIB

Row = list[bytes | None]

BINARY_SIGNATURE: Final = b"PGCOPY\n\xff\r\n\0"
_HEADER_BYTES: Final = len(BINARY_SIGNATURE) + 8
_END_MARK: Final = b"\\."
_ESCAPE: Final = re.compile(rb"\\(?:([0-7]{1,3})|x([0-9A-Fa-f]{1,2})|(.))", re.DOTALL)
_CONTROLS: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


class CopyInput(Protocol):
    """An incremental parser of COPY data. The caller calls :meth:`end` after feeding the last chunk."""

    @property
    def unfinished_bytes(self) -> int:
        """The bytes that are kept of a row whose end has not arrived."""

    def feed(self, data: bytes) -> Sequence[Row]:
        """Add a chunk of data and return the rows that it completes. Raise BadCopyData if it is malformed."""

    def end(self) -> list[Row]:
        """Finish parsing and return a last row that had no line end.

        Raise BadCopyData if the data stops inside a row.
        """


def copy_input(copy_format: CopyFormat, columns: Sequence[str]) -> CopyInput:
    """Return the parser for a COPY format. ``columns`` are the columns that the statement names."""
    return _BinaryInput() if copy_format.name == "binary" else _LineInput(copy_format, columns)


class _LineInput:
    """The parser for the text and CSV formats. Each line is a row, unless a value contains a line end."""

    def __init__(self, copy_format: CopyFormat, columns: Sequence[str]) -> None:
        self._format = copy_format
        self._columns = tuple(columns)
        self._rest = b""
        #: The lines so far of a row whose last value continues on the next line.
        self._pending_lines: list[bytes] = []
        self._pending_bytes = 0
        self._is_in_header = copy_format.has_header
        self._has_ended = False
        self._encoding = find_copy_encoding(copy_format.encoding)
        self._stream = codecs.getincrementaldecoder(self._encoding.codec)() if self._encoding else None
        self._delimiter = copy_format.delimiter.encode()
        self._null = copy_format.null.encode()
        self._quote = copy_format.quote.encode()
        self._is_csv = copy_format.name == "csv"
        self._csv = _CsvFields(copy_format, self._columns) if self._is_csv else None
        self._splitter = ColumnSplitter(copy_format, len(columns))
        #: The first row decides whether rows end with LF (or CRLF) or with CR, as in PostgreSQL. Empty until then.
        self._line_end = b""
        quoted = _quoted_pattern(copy_format)
        unquoted = b"[^" + re.escape(self._quote) + b"\r\n]++"
        self._whole_csv_row = re.compile(b"(?>[^" + re.escape(self._quote) + b"]++|" + quoted + b")*+", re.DOTALL)
        content = unquoted + b"|" + quoted if self._is_csv else rb"[^\\\r\n]++|\\."
        self._up_to_line_end = re.compile(b"(?>" + content + rb")*+(?P<end>\r\n|\r|\n)", re.DOTALL)

    @property
    def unfinished_bytes(self) -> int:
        return len(self._rest) + self._pending_bytes

    def feed(self, data: bytes) -> Sequence[Row]:
        """Add a chunk of data and return the rows that it completes. Raise BadCopyData if it is malformed."""
        if self._encoding is not None:
            data = self._encoding.decode(data, self._stream).encode()
        data = self._rest + data
        # A CR at the very end may be the first half of a CRLF.
        if not self._line_end and (first := self._up_to_line_end.match(data.removesuffix(b"\r"))):
            self._line_end = first["end"][-1:]
        if len(data) > 2 * limits.COPY_STREAM_BYTES and self._line_end and self._line_end in data:
            reserve_for_parsing("a row of COPY", data, self._delimiter + self._line_end)
        end = data.rfind(self._line_end) + 1 if self._line_end else 0
        self._rest = data[end:]
        if len(self._rest) > COPY_STREAM_ROW_BYTES_MAX:
            raise BadCopyData(f"a row has more than {COPY_STREAM_ROW_BYTES_MAX} bytes")
        if not end:
            return []
        is_at_row = not (self._pending_lines or self._is_in_header or self._has_ended)
        # More than this has a very long row, of which the splitter would make several copies.
        if is_at_row and end <= 4 * limits.COPY_STREAM_BYTES and (rows := self._splitter.split(data[:end])) is not None:
            return rows
        return self._parse_lines(data.split(self._line_end)[:-1])

    def end(self) -> list[Row]:
        """Return a last row that had no line end. Raise BadCopyData if the data stops inside a value."""
        if self._encoding is not None and self._stream is not None:
            self._encoding.decode(self._stream.getstate()[0])  # This raises if the data stops inside a character.
        reserve_for_parsing("a row of COPY", self._rest, self._delimiter)
        rows = self._parse_lines([self._rest]) if self._rest else []
        if self._pending_lines:
            raise BadCopyData("unterminated CSV quoted field" if self._is_csv else "the data ends within a value")
        return rows

    def _parse_lines(self, lines: list[bytes]) -> list[Row]:
        """Parse lines into rows, joining multi-line rows, skipping the header and stopping at the end marker."""
        rows: list[Row] = []
        for line in lines:
            if self._has_ended:
                break
            whole = self._assemble_row(line)
            if whole is None:
                continue
            if self._line_end == b"\r":
                if b"\n" in whole and self._up_to_line_end.match(whole):
                    raise BadCopyData("a row ends with a line feed, but the first one ended with a carriage return")
            elif whole.endswith(b"\r") and (self._is_csv or not _ends_with_escape(whole[:-1])):
                whole = whole[:-1]
            if whole == _END_MARK:
                self._has_ended = True
                break
            row = self._csv.parse_row(whole) if self._csv is not None else self._text_row(whole)
            if self._is_in_header:
                self._is_in_header = False
                self._check_header(row)
                continue
            rows.append(row)
        return rows

    def _assemble_row(self, line: bytes) -> bytes | None:
        """Add a line to the current row. Return the whole row, or None if it continues on the next line."""
        if self._is_csv:
            goes_on = bool(self._pending_lines) != (self._quote in line and self._toggles_quoting(line))
        else:
            goes_on = line.endswith(b"\\") and _ends_with_escape(line)
        if not goes_on and not self._pending_lines:
            return line
        self._pending_lines.append(line)
        self._pending_bytes += len(line) + 1
        if self._pending_bytes > COPY_STREAM_ROW_BYTES_MAX:
            raise BadCopyData(f"a row has more than {COPY_STREAM_ROW_BYTES_MAX} bytes")
        if goes_on:
            return None
        whole = self._line_end.join(self._pending_lines)
        reserve_for_parsing("a row of COPY", whole, self._delimiter)
        self._pending_lines, self._pending_bytes = [], 0
        return whole

    def _toggles_quoting(self, line: bytes) -> bool:
        """Return True if the line opens a quoted value without closing it, or ends one from an earlier line.

        A line that closes one quoted value and leaves another open gives False.
        """
        if self._format.escape == self._format.quote:
            return bool(line.count(self._quote) % 2)
        # The escape character has its meaning only between quotes.
        is_open = self._whole_csv_row.fullmatch(self._quote + line if self._pending_lines else line) is None
        return is_open != bool(self._pending_lines)

    def _text_row(self, line: bytes) -> Row:
        """Split a line in COPY's text format into unescaped values, with None for NULL."""
        fields = line.split(self._delimiter)
        null = self._null
        if b"\\" not in line:
            return [None if field == null else field for field in fields] if null in fields else [*fields]
        row: Row = []
        begun = b""
        for field in fields:
            field = begun + field
            if field == null:
                row.append(None)
            elif _ends_with_escape(field):
                begun = field + self._delimiter  # an escaped delimiter belongs to the value
                continue
            else:
                row.append(_ESCAPE.sub(_unescape, field) if b"\\" in field else field)
            begun = b""
        return row

    def _check_header(self, row: Row) -> None:
        """For HEADER MATCH, raise BadCopyData unless the header lists exactly the expected columns."""
        if not self._format.checks_header:
            return
        names = [(name or b"").decode("utf-8", "replace") for name in row]
        if names != list(self._columns):
            raise BadCopyData(f"the header names {', '.join(names)}, not {', '.join(self._columns)}")


def _ends_with_escape(text: bytes) -> bool:
    """Return True if the bytes end in an odd number of backslashes, so that the next character is escaped."""
    return (len(text) - len(text.rstrip(b"\\"))) % 2 == 1


def _unescape(match: re.Match[bytes]) -> bytes:
    """Return the byte for a matched octal, hexadecimal or single-character backslash escape."""
    octal, hexadecimal, other = match.groups()
    if octal is not None:
        return bytes([int(octal, 8) & 255])
    if hexadecimal is not None:
        return bytes([int(hexadecimal, 16)])
    return _CONTROLS.get(other, other)


def _quoted_pattern(copy_format: CopyFormat) -> bytes:
    """Return the regex for a quoted section of a CSV value. Its group is the text between the quotes."""
    quote, escape = re.escape(copy_format.quote.encode()), re.escape(copy_format.escape.encode())
    protected = quote + quote if escape == quote else escape + b"."
    return quote + b"((?:[^" + quote + escape + b"]++|" + protected + b")*)" + quote


class _CsvFields:
    """Splits a complete CSV row into its values."""

    def __init__(self, copy_format: CopyFormat, columns: Sequence[str]) -> None:
        self._delimiter = copy_format.delimiter.encode()
        self._quote = copy_format.quote.encode()
        self._null = copy_format.null.encode()
        delimiter, quote, escape = map(re.escape, (self._delimiter, self._quote, copy_format.escape.encode()))
        quoted, escaped = _quoted_pattern(copy_format), escape + b"([" + quote + escape + b"])"
        self._has_own_escape = copy_format.escape != copy_format.quote
        self._field = re.compile(b"(?:[^" + delimiter + quote + b"]+|" + quoted + b")*", re.DOTALL)
        self._quoted = re.compile(quoted, re.DOTALL)
        self._escaped = re.compile(escaped, re.DOTALL)
        self._never_null = self._column_indexes(copy_format.force_not_null, columns)
        self._null_if_quoted = self._column_indexes(copy_format.force_null, columns)

    @staticmethod
    def _column_indexes(names: Sequence[str], columns: Sequence[str]) -> frozenset[int]:
        """Return the indexes of the named columns, or of all columns for ``*``."""
        if names == ("*",):
            return frozenset(range(len(columns)))
        return frozenset(columns.index(name) for name in names)

    def parse_row(self, line: bytes) -> Row:
        """Split a complete CSV row into unquoted values, with None for NULL."""
        null, never = self._null, self._never_null
        if self._quote not in line:
            fields = line.split(self._delimiter)
            if null not in fields:
                return [*fields]
            return [None if field == null and index not in never else field for index, field in enumerate(fields)]
        row: Row = []
        at = 0
        while True:
            found = self._field.match(line, at)
            assert found is not None, "an empty field matches, too"
            row.append(self._parse_value(found[0], len(row)))
            at = found.end()
            if at == len(line):
                return row
            if not line.startswith(self._delimiter, at):
                raise BadCopyData("a quoted CSV value is not closed properly")
            at += 1

    def _parse_value(self, field: bytes, index: int) -> bytes | None:
        """Unquote the field of the column at this index, and return None if it stands for NULL."""
        if self._quote not in field:
            return None if field == self._null and index not in self._never_null else field
        value = self._quoted.sub(self._unquote, field)
        return None if value == self._null and index in self._null_if_quoted else value

    def _unquote(self, match: re.Match[bytes]) -> bytes:
        """Return the content of a matched quoted section with its escapes resolved."""
        content = match[1]
        if self._has_own_escape:
            return self._escaped.sub(rb"\1", content)
        return content.replace(self._quote + self._quote, self._quote)


class _BinaryInput:
    """The parser for the binary format: a header, then for each row its number of values and each value's length and
    bytes.
    """

    def __init__(self) -> None:
        self._buffer = b""
        self._has_header = self._has_ended = False

    @property
    def unfinished_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Row]:
        """Add a chunk of data and return the rows that it completes. Raise BadCopyData if it is malformed."""
        self._buffer += data
        position = 0
        if not self._has_header:
            if len(self._buffer) < _HEADER_BYTES:
                return []
            position = self._parse_header()
            if position > len(self._buffer):
                return []
            self._has_header = True
        rows: list[Row] = []
        while not self._has_ended:
            found = self._parse_row(position)
            if found is None:
                break
            row, position = found
            if row is None:
                self._has_ended = True
            else:
                rows.append(row)
        self._buffer = self._buffer[position:]
        if len(self._buffer) > COPY_STREAM_ROW_BYTES_MAX:
            raise BadCopyData(f"a row has more than {COPY_STREAM_ROW_BYTES_MAX} bytes")
        return rows

    def end(self) -> list[Row]:
        """Return no rows, or raise BadCopyData if the data stops inside the header or a row."""
        if not self._has_ended and (self._buffer or not self._has_header):
            raise BadCopyData("unexpected EOF in COPY data")
        return []

    def _parse_header(self) -> int:
        """Validate the binary header and return the offset of the first row."""
        if not self._buffer.startswith(BINARY_SIGNATURE):
            raise BadCopyData("COPY file signature not recognized")
        flags, extension = struct.unpack_from(">Ii", self._buffer, len(BINARY_SIGNATURE))
        if flags >> 16 or extension < 0:
            raise BadCopyData("invalid COPY file header (unrecognized critical flags)")
        return _HEADER_BYTES + extension

    def _parse_row(self, position: int) -> tuple[Row | None, int] | None:
        """Parse the row at an offset, and return it with the next offset. The row is None for the end marker.

        Returns None if more bytes are needed.
        """
        buffer, available = self._buffer, len(self._buffer)
        if position + 2 > available:
            return None
        (count,) = struct.unpack_from(">h", buffer, position)
        position += 2
        if count == -1:
            return None, available
        if count < 0:
            raise BadCopyData("invalid number of values in COPY data")
        row: Row = []
        for _ in range(count):
            if position + 4 > available:
                return None
            (size,) = struct.unpack_from(">i", buffer, position)
            position += 4
            if size == -1:
                row.append(None)
                continue
            if size < 0:
                raise BadCopyData("unexpected length of a value in COPY data")
            if position + size > available:
                return None
            row.append(buffer[position : position + size])
            position += size
        return row, position
