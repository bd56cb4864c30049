"""The first lines of a CSV file: which character parts its cells, and what its columns are called.

In: the beginning of the file, without the lines that ``skip`` leaves out. Out: a :class:`Header`, or an error for the whole
file, before one row of it is written: a name that stands there twice would have one column read for another. Blank lines above
the header are no lines of it, and so are rows of nothing but delimiters, which spreadsheets write.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Final

from cratepy import limits
from cratepy.errors import BadCopyFileFormat
from cratepy.execution.files.encodings import Encoding, as_text, is_readable, line_ends, unreadable
from cratepy.execution.files.records import Record, behind_lines, has_no_value, last_line_end, records
from cratepy.records import dataclass

#: Looked for in this order if a header has no comma.
_OTHER_DELIMITERS: Final = (";", "\t", "|")
#: Excel's own way to say it, in a line above the header.
_SAID: Final = re.compile('"?sep=([ !#-~\t])"?(?=[\r\n]|\\Z)')
#: Bytes in which the header is looked for, unless it is longer; and records below it that are looked at.
HEADER_BYTES: Final = 64 * 1024
_RECORDS_BELOW: Final = 10
#: The longest header: the longest name for each column that a file may have.
_LONG_HEADER_BYTES: Final = limits.FILE_COLUMNS_MAX * (limits.IDENTIFIER_BYTES_MAX + 3)


@dataclass(frozen=True, slots=True)
class Header:
    """What is above the rows of a CSV file."""

    delimiter: str
    #: Columns by their places, "" for one without a name. Empty if the file has no header: the table's columns in order.
    names: tuple[str, ...] = ()
    #: The line it stands in, from 1.
    line: int = 0
    #: The first rows below it, for the message that asks whether one of them is the header.
    below: tuple[Record, ...] = ()


def read_header(
    data: bytes, first_line: int, delimiter: str | None, encoding: Encoding, *, has_header: bool
) -> tuple[Header | None, int]:
    """The header in the first lines of a file, None if they are blank, and how many lines it takes. Raises BadCopyFileFormat.

    Without ``delimiter`` the file shows it.
    """
    end = last_line_end(data, HEADER_BYTES) or last_line_end(data, _LONG_HEADER_BYTES)
    if not end and has_header and len(data) > _LONG_HEADER_BYTES:
        raise BadCopyFileFormat(f"line {first_line}, the header, is longer than {_LONG_HEADER_BYTES} bytes")
    text = as_text(data[: end or _LONG_HEADER_BYTES])
    said = _SAID.match(text)
    above = 0 if said is None else 1
    text = text if said is None else text[said.end() :].removeprefix("\r").removeprefix("\n")
    delimiter = delimiter or (said.group(1) if said is not None else None)
    if not has_header:
        return Header(delimiter or ","), above
    delimiter = delimiter or _likely_delimiter(text)
    found = records(text, delimiter, first_line + above, is_regular=False)
    record = next((record for record in found if not record.is_blank), None)
    if record is None:
        return None, above + line_ends(text)
    below = tuple(islice(found, _RECORDS_BELOW))
    lines = below[0].line - first_line if below else above + line_ends(text) + 1
    error = record.error
    if not is_readable(as_text(data[: behind_lines(data, lines)])):
        error = unreadable(as_text(data), first_line, encoding)
    if error is not None:
        raise BadCopyFileFormat(f"{error.message}; line {record.line} was taken for the header")
    return Header(delimiter, _names(record, below), record.line, below), lines


def _names(record: Record, below: Sequence[Record]) -> tuple[str, ...]:
    names = tuple(name.strip() for name in record.cells)
    seen: set[str] = set()
    for name in filter(None, names):
        if name in seen:
            raise BadCopyFileFormat(f"line {record.line}, the header, has the name '{name}' twice")
        seen.add(name)
    if below and has_no_value(below[0].cells[len(names) :]):
        # The rows end in a delimiter, the header does not.
        names += ("",) * (len(below[0].cells) - len(names))
    if len(names) > HEADER_BYTES or len(seen) > limits.FILE_COLUMNS_MAX:
        raise BadCopyFileFormat(f"line {record.line}, the header, has more than {limits.FILE_COLUMNS_MAX} columns")
    return names


def _likely_delimiter(text: str) -> str:
    """A comma, unless the first line has none but one of the others."""
    line = text.lstrip("\r\n").split("\n", 1)[0].split("\r", 1)[0]
    others = [delimiter for delimiter in _OTHER_DELIMITERS if delimiter in line]
    return others[0] if len(others) == 1 and "," not in line else ","


def table_names(names: Sequence[str], known: Collection[str]) -> tuple[str, ...]:
    """The names of a header as the table has them. Capitals make no other name, unless the file or the table has both."""
    by_letters: dict[str, list[str]] = {}
    for name in known:
        by_letters.setdefault(name.lower(), []).append(name)
    count = Counter(name.lower() for name in names)
    found = []
    for name in names:
        alike = by_letters.get(name.lower(), [])
        found.append(alike[0] if name not in known and len(alike) == 1 and count[name.lower()] == 1 else name)
    return tuple(found)


def unknown_name(name: str, header: Header, known: Collection[str]) -> str:
    """The message for a name of the header that is no column of the table, and what may be done about it."""
    message = f"Column {name} unknown"
    if not header.line:
        return message
    if any(other in known for other in table_names(header.names, known)):
        return f"{message}; to leave it out, list the columns to import"
    better = next((row for row in header.below if _names_only(row.cells, known)), None)
    hint = "" if better is None else f"; say skip = {better.line - 1} if it is line {better.line}"
    return f"{message}: line {header.line} was taken for the header{hint}"


def _names_only(cells: Sequence[str], known: Collection[str]) -> bool:
    names = table_names([cell.strip() for cell in cells if cell.strip()], known)
    return bool(names) and all(name in known for name in names)
