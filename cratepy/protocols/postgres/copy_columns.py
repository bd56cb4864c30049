"""Splits the usual lines of COPY FROM STDIN into columns with Arrow's CSV reader, so that no row passes through Python.

That reader differs from PostgreSQL on unusual lines. For example, it keeps the quotes of ``a"b"``, and knows no
``\\t``. So it gets only the lines on which the two agree, and :mod:`cratepy.protocols.postgres.copy_input` parses the
others.
"""

from __future__ import annotations

import codecs
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any, Final

import pyarrow as pa

from cratepy.model.plan.copy_format import CopyFormat
from cratepy.types import lazy_compute as pc

#: Matches an empty line, which Arrow would skip, and the end marker ``\.``, which Arrow does not know.
_UNUSUAL_LINE: Final = r"(?:\A|\n)(?:\\\.)?\r?\n"


class TextColumn(Sequence[bytes | None]):
    """The values of a column in PostgreSQL's text format. They become Python's bytes on first use."""

    def __init__(self, array: pa.BinaryArray) -> None:
        self.array = array

    @cached_property
    def _values(self) -> list[bytes | None]:
        values: list[bytes | None] = self.array.to_numpy(zero_copy_only=False).tolist()
        return values

    def __len__(self) -> int:
        return len(self.array)

    def __getitem__(self, index: int | slice) -> Any:
        return self._values[index]

    def __iter__(self) -> Iterator[bytes | None]:
        return iter(self._values)

    def __arrow_array__(self, type: pa.DataType | None = None) -> pa.Array:
        return self.array if type is None else self.array.cast(type)


class ColumnarRows(Sequence[list[bytes | None]]):
    """Rows of one width that are stored by column."""

    def __init__(self, columns: Sequence[TextColumn]) -> None:
        self.columns = columns

    def __len__(self) -> int:
        return len(self.columns[0])

    def __getitem__(self, index: int | slice) -> Any:
        if isinstance(index, slice):
            # The copy lets a write buffer keep these values without those of the other rows.
            return ColumnarRows([TextColumn(pa.concat_arrays([column.array[index]])) for column in self.columns])
        return [column[index] for column in self.columns]


class ColumnSplitter:
    """Splits whole lines of one format, which end with LF or CRLF."""

    def __init__(self, copy_format: CopyFormat, width: int) -> None:
        self._format = copy_format
        self._names = [str(number) for number in range(width)]
        self._usual_lines = _describe_usual_lines(copy_format) if width else None

    def split(self, lines: bytes) -> ColumnarRows | None:
        """Return the rows, or None if a line is unusual or has the wrong number of values."""
        from pyarrow import csv

        if self._usual_lines is None or lines.startswith(codecs.BOM_UTF8):
            return None
        whole = pa.scalar(lines, pa.binary())
        if not _has_match(whole, self._usual_lines) or _has_match(whole, _UNUSUAL_LINE):
            return None
        try:
            table = csv.read_csv(
                pa.BufferReader(whole.as_buffer()),
                csv.ReadOptions(column_names=self._names, use_threads=False, block_size=len(lines) + 1),
                csv.ParseOptions(
                    delimiter=self._format.delimiter,
                    quote_char=self._format.quote if self._format.name == "csv" else False,
                    newlines_in_values=True,
                ),
                csv.ConvertOptions(
                    column_types=dict.fromkeys(self._names, pa.binary()),
                    null_values=[self._format.null],
                    strings_can_be_null=True,
                    quoted_strings_can_be_null=False,
                ),
            )
        except pa.ArrowInvalid:
            return None
        return ColumnarRows([TextColumn(column.combine_chunks()) for column in table.columns])


def _describe_usual_lines(copy_format: CopyFormat) -> str | None:
    """Return a pattern of lines whose values are plain, NULL or quoted as a whole, or None for unusual options."""
    signs = copy_format.delimiter + copy_format.quote + copy_format.escape
    if copy_format.force_null or copy_format.force_not_null or not signs.isascii() or copy_format.null.endswith("\\"):
        return None
    delimiter, quote, escape = map(_escape, (copy_format.delimiter, copy_format.quote, copy_format.escape))
    if copy_format.name == "csv":
        # A value has no delimiter, quote, line break or NUL, or else is quoted as a whole, as in "a,""b".
        doubled = f"|{quote}{quote}" if escape == quote else ""
        value = rf"(?:[^{delimiter}{quote}\r\n\x00]*|{quote}(?:[^{quote}{escape}\x00]{doubled})*{quote})"
    else:
        # A value has no delimiter, backslash, line break or NUL, or else is the marker for NULL.
        value = rf"(?:[^{delimiter}\\\r\n\x00]*|{_escape(copy_format.null)})"
    return rf"\A(?:{value}(?:{delimiter}{value})*\r?\n)+\z"


def _escape(text: str) -> str:
    """Write each byte as a hexadecimal escape, so that none has a meaning in a pattern."""
    return "".join(f"\\x{byte:02x}" for byte in text.encode())


def _has_match(data: pa.BinaryScalar, pattern: str) -> bool:
    return bool(pc.match_substring_regex(data, pattern).as_py())
