"""Encodes rows for COPY … TO STDOUT, with one CopyData message per row as PostgreSQL sends them.

Clients that read rows rely on that, and on the binary format's header being in the same message as the first row.
Formats: PostgreSQL docs, "COPY", File Formats.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.client_encodings import Encoding, find_copy_encoding
from cratepy.protocols.postgres.batches import concat_rows, encode_batch, fixed_array, wire_column
from cratepy.protocols.postgres.copy_input import BINARY_SIGNATURE
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.protocols.postgres.styles import Styles
from cratepy.protocols.postgres.text import text_encoder
from cratepy.protocols.postgres.transcoding import convert_column
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import TEXT
from cratepy.types.time_zones import TimeZone

_CONTROLS: Final = {b"\b": b"\\b", b"\f": b"\\f", b"\n": b"\\n", b"\r": b"\\r", b"\t": b"\\t", b"\v": b"\\v"}
#: PostgreSQL never has this character to write. psql would end the line at it when it loads the data.
_CONTROLS[b"\0"] = b"\\000"
_BINARY_HEADER: Final = BINARY_SIGNATURE + bytes(8)
_BINARY_END: Final = b"\xff\xff"
#: The type byte and the length that start a message.
_FRAME_BYTES: Final = 5
_INT4 = struct.Struct(">i").pack


def copy_output(
    copy_format: CopyFormat, columns: Sequence[OutputColumn], zone: TimeZone | None = None
) -> BinaryOutput | LineOutput:
    """Return the encoder of a COPY format for one result, whose timestamps are written in ``zone`` or UTC."""
    if copy_format.name == "binary":
        return BinaryOutput(columns, find_copy_encoding(copy_format.encoding))
    return LineOutput(copy_format, columns, zone)


def _message(data: bytes) -> bytes:
    """Wrap the bytes in a CopyData message."""
    return b"d" + _INT4(len(data) + 4) + data


class BinaryOutput:
    """The encoder for the binary format, whose messages are DataRows apart from their type byte."""

    def __init__(self, columns: Sequence[OutputColumn], encoding: Encoding | None = None) -> None:
        self.formats = (1,) * len(columns)
        self._encoder = RowEncoder(columns, (1,), Styles(encoding=encoding) if encoding else None)
        self._columns = tuple(columns)
        self._begin = _BINARY_HEADER

    def header(self) -> bytes:
        """Return no bytes. The binary header is sent in the first row's message."""
        return b""

    def rows(self, rows: Iterable[Sequence[Any]]) -> bytes:
        """Encode rows as one CopyData message each."""
        parts = []
        for row in rows:
            parts.append(_message(self._begin + self._encoder.encode([row])[5:]))
            self._begin = b""
        return b"".join(parts)

    def batch(self, batch: pa.RecordBatch) -> bytes:
        """Encode an Arrow batch as one CopyData message per row, working column by column."""
        first = b""
        if self._begin and batch.num_rows:
            values = [from_arrow(batch.column(i).slice(0, 1), column.type) for i, column in enumerate(self._columns)]
            first = self.rows([tuple(value for (value,) in values)])
            batch = batch.slice(1)
        return first + encode_batch(self._encoder, batch, kind=b"d")

    def end(self) -> bytes:
        """Return the CopyData message with the end marker, preceded by the header if there were no rows."""
        return _message(self._begin + _BINARY_END)


class LineOutput:
    """The encoder for the text and CSV formats, with one line per row."""

    def __init__(self, copy_format: CopyFormat, columns: Sequence[OutputColumn], zone: TimeZone | None = None) -> None:
        self.formats = (0,) * len(columns)
        self._format = copy_format
        self._delimiter = copy_format.delimiter.encode()
        self._null = copy_format.null.encode()
        self._columns = tuple(columns)
        self._styles = Styles(zone=zone)
        self._encoding = find_copy_encoding(copy_format.encoding)
        self._encoders = [text_encoder(column.type, self._styles) for column in columns]
        self._cells = [_CellEscaper(copy_format, column.name) for column in columns]

    def header(self) -> bytes:
        """Return the CopyData message with the column names, or no bytes if the format has no header."""
        if not self._format.has_header:
            return b""
        return self._line(
            [cells.escape(column.name.encode()) for cells, column in zip(self._cells, self._columns, strict=True)]
        )

    def rows(self, rows: Iterable[Sequence[Any]]) -> bytes:
        """Encode rows as one CopyData message each."""
        return b"".join([self._row(row) for row in rows])

    def _row(self, row: Sequence[Any]) -> bytes:
        """Encode one row of SQL values as a CopyData message."""
        return self._line(
            [
                self._null if value is None else cells.escape(encode(value))
                for value, encode, cells in zip(row, self._encoders, self._cells, strict=True)
            ]
        )

    def _line(self, values: list[bytes]) -> bytes:
        """Join escaped values into a line in the output encoding, and wrap it in a CopyData message.

        Raise UntranslatableCharacter if the encoding lacks a character.
        """
        line = self._delimiter.join(values) + b"\n"
        return _message(line if self._encoding is None else self._encoding.encode(line.decode()))

    def batch(self, batch: pa.RecordBatch) -> bytes | memoryview:
        """Encode an Arrow batch as one CopyData message per row, working column by column."""
        count, width = batch.num_rows, len(self._columns)
        if not width or (self._encoding is not None and not self._encoding.is_single_byte):
            values = [from_arrow(batch.column(i), column.type) for i, column in enumerate(self._columns)]
            return self.rows(zip(*values, strict=True) if values else [()] * count)
        sizes = np.full(count, 4 + width, dtype=np.int32)
        parts = self._line_parts(batch)
        if self._encoding is not None:
            parts[::2] = [convert_column(texts, TEXT, self._encoding, is_binary=False) for texts in parts[::2]]
        for texts in parts[::2]:
            sizes += pc.binary_length(texts).to_numpy(zero_copy_only=False)
        header = np.empty(count, dtype=[("kind", "S1"), ("length", ">i4")])
        header["kind"], header["length"] = b"d", sizes
        return concat_rows([fixed_array(header.tobytes(), count, 5), *parts])

    def file_header(self) -> bytes:
        """Return the header line for a file, without the message framing."""
        return self.header()[_FRAME_BYTES:]

    def file_lines(self, batch: pa.RecordBatch) -> bytes:
        """Return the lines of a batch for a UTF-8 file, without message framing.

        Extra columns of the batch are ignored.
        """
        return bytes(concat_rows(self._line_parts(batch)))

    def _line_parts(self, batch: pa.RecordBatch) -> list[Any]:
        """Return the cells of each column, each followed by the delimiter or the line end."""
        parts: list[Any] = []
        for position, (column, cells) in enumerate(zip(self._columns, self._cells, strict=True)):
            texts = cells.escape_column(
                wire_column(batch.column(position), column.type, is_binary=False, styles=self._styles)
            )
            separator = self._delimiter if position + 1 < len(self._columns) else b"\n"
            parts += (pc.fill_null(texts, self._null), pa.scalar(separator, pa.binary()))
        return parts

    def end(self) -> bytes:
        """Return no bytes, because these formats have no trailer."""
        return b""


class _CellEscaper:
    """Quotes or escapes the values of one column for the text or CSV format."""

    def __init__(self, copy_format: CopyFormat, name: str) -> None:
        self._is_csv = copy_format.name == "csv"
        self._quote, self._escape = copy_format.quote.encode(), copy_format.escape.encode()
        delimiter = copy_format.delimiter.encode()
        #: Values that contain one of these characters, or equal one of the values below, need quoting or escaping.
        characters = (
            b"\r\n" + re.escape(delimiter + self._quote)
            if self._is_csv
            else b"\\\\\b\f\n\r\t\v\\x00" + re.escape(delimiter)
        )
        self._special = re.compile(b"[" + characters + b"]")
        self._alone = (copy_format.null.encode(), b"\\.") if self._is_csv else ()
        self._is_forced = copy_format.force_quote == ("*",) or name in copy_format.force_quote

    def escape(self, value: bytes) -> bytes:
        """Quote the value for CSV, or escape it with backslashes for the text format, if it needs that.

        In a FORCE_QUOTE column, every value is quoted.
        """
        if not self._is_forced and value not in self._alone and not self._special.search(value):
            return value
        if not self._is_csv:
            return self._special.sub(lambda match: _CONTROLS.get(match[0], b"\\" + match[0]), value)
        if self._escape != self._quote:
            value = value.replace(self._escape, self._escape + self._escape)
        return self._quote + value.replace(self._quote, self._escape + self._quote) + self._quote

    def escape_column(self, values: pa.Array) -> pa.Array:
        """Quote or escape a whole binary array.

        The array is returned unchanged if no value needs it, which is the usual case.
        """
        is_special = pc.match_substring_regex(values, self._special.pattern.decode("latin-1"))
        if self._alone:
            is_special = pc.or_(is_special, pc.is_in(values, pa.array(self._alone, pa.binary())))
        if not self._is_forced and not pc.any(is_special).as_py():
            return values
        return pa.array([None if value is None else self.escape(value) for value in values.to_pylist()], pa.binary())
