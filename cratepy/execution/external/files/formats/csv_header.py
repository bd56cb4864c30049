"""Reads the column names from the header of a CSV file.

Blank lines above the header are skipped, as are the delimiter-only rows that spreadsheets write. A repeated name gets a
numeric suffix, so that one column is never read in place of another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Final

from cratepy import limits
from cratepy.errors import BadCopyFileFormat, ColumnUnknown, CrateError
from cratepy.execution.external.files.encodings import (
    Encoding,
    count_line_ends,
    decode_leniently,
    has_only_valid_characters,
    invalid_character_error,
)
from cratepy.execution.external.files.formats.csv_records import (
    Record,
    has_no_value,
    last_line_end,
    offset_after_lines,
    parse_records,
)
from cratepy.support.records import dataclass

#: The size of the sample in which the header is normally found, and the number of records below it that are examined.
HEADER_BYTES: Final = 64 * 1024
_RECORDS_BELOW: Final = 10
#: The maximum size of a header: the maximum number of columns, each with a name of maximum length.
_LONG_HEADER_BYTES: Final = limits.FILE_COLUMNS_MAX * (limits.IDENTIFIER_BYTES_MAX + 3)


@dataclass(frozen=True, slots=True)
class Header:
    """The header of a CSV file, with its delimiter and the notices from detecting it."""

    delimiter: str
    #: The column names in order, with "" for an unnamed column. Empty if the file has no header, in which case the
    #: table's columns are used in order.
    names: tuple[str, ...] = ()
    #: The header's line number, counted from 1.
    line: int = 0
    #: The first rows below the header, kept so that an error message can suggest one of them as the real header.
    below: tuple[Record, ...] = ()
    #: Pairs of the new name given to a repeated column and its name in the file.
    renamed: tuple[tuple[str, str], ...] = ()
    #: Notices for the client about what was guessed.
    notices: tuple[str, ...] = ()


def read_header(
    data: bytes, first_line: int, delimiter: str, encoding: Encoding, *, has_header: bool
) -> tuple[Header | None, int]:
    """Parse the header from the first lines of a CSV file, and return it with the number of lines consumed.

    The header is None if all the lines examined are blank. Without ``has_header`` it has no names, and no line is
    consumed. Repeated names are numbered. Raises BadCopyFileFormat.
    """
    if not has_header:
        return Header(delimiter), 0
    end = last_line_end(data, HEADER_BYTES) or last_line_end(data, _LONG_HEADER_BYTES)
    if not end and len(data) > _LONG_HEADER_BYTES:
        raise BadCopyFileFormat(f"line {first_line}, the header, is longer than {_LONG_HEADER_BYTES} bytes")
    text = decode_leniently(data[: end or _LONG_HEADER_BYTES])
    found = parse_records(text, delimiter, first_line, is_regular=False)
    record = next((record for record in found if not record.is_blank), None)
    if record is None:
        return None, count_line_ends(text)
    below = tuple(islice(found, _RECORDS_BELOW))
    lines = below[0].line - first_line if below else count_line_ends(text) + 1
    error = record.error
    if not has_only_valid_characters(decode_leniently(data[: offset_after_lines(data, lines)])):
        error = invalid_character_error(decode_leniently(data), first_line, encoding)
    if error is not None:
        raise BadCopyFileFormat(f"{error.message}; line {record.line} was taken for the header")
    written = _header_names(record, below)
    names = number_repeated_names(written)
    renamed = tuple((new, old) for new, old in zip(names, written, strict=True) if new != old)
    notices = tuple(f"the header repeats the name '{old}'; that column is called '{new}'" for new, old in renamed[:1])
    return Header(delimiter, names, record.line, below, renamed, notices), lines


def number_repeated_names(names: Sequence[str]) -> tuple[str, ...]:
    """Make names distinct by numbering repetitions: the second ``name`` becomes ``name_2``, the third ``name_3``.

    Empty names are left unchanged.
    """
    taken, counts, distinct = set(names), Counter[str](), []
    for name in names:
        counts[name] += 1
        new_name = name
        if name and counts[name] > 1:
            while (new_name := f"{name}_{counts[name]}") in taken:
                counts[name] += 1
            taken.add(new_name)
        distinct.append(new_name)
    return tuple(distinct)


def _header_names(record: Record, below: Sequence[Record]) -> tuple[str, ...]:
    """Return the header's trimmed names, padded with empty names if the first row ends with extra delimiters.

    Raise BadCopyFileFormat if there are too many columns.
    """
    names = tuple(name.strip() for name in record.cells)
    if below and has_no_value(below[0].cells[len(names) :]):
        # The rows end with a delimiter but the header does not.
        names += ("",) * (len(below[0].cells) - len(names))
    if len(names) > HEADER_BYTES or sum(map(bool, names)) > limits.FILE_COLUMNS_MAX:
        raise BadCopyFileFormat(f"line {record.line}, the header, has more than {limits.FILE_COLUMNS_MAX} columns")
    return names


def match_table_columns(names: Sequence[str], known: Collection[str]) -> tuple[str, ...]:
    """Map header names to the table's column names, ignoring case.

    A name is left as it is if the file or the table has several names that differ only in case.
    """
    by_letters: dict[str, list[str]] = {}
    for name in known:
        by_letters.setdefault(name.lower(), []).append(name)
    count = Counter(name.lower() for name in names)
    found = []
    for name in names:
        alike = by_letters.get(name.lower(), [])
        found.append(alike[0] if name not in known and len(alike) == 1 and count[name.lower()] == 1 else name)
    return tuple(found)


def unknown_name_error(name: str, header: Header, known: Collection[str]) -> CrateError:
    """Return the error for a name of the header that is not a column of the table."""
    if repeated := dict(header.renamed).get(name):
        return BadCopyFileFormat(
            f"line {header.line}, the header, has the name '{repeated}' twice, and the table has no column {name} "
            "for the repetition; to leave it out, list the columns to import"
        )
    return ColumnUnknown(_unknown_name_message(name, header, known))


def _unknown_name_message(name: str, header: Header, known: Collection[str]) -> str:
    """Return the error message for a header name that is not a column of the table, with advice on how to fix it."""
    message = f"Column {name} unknown"
    if not header.line:
        return message
    if any(other in known for other in match_table_columns(header.names, known)):
        return f"{message}; to leave it out, list the columns to import"
    better = next((row for row in header.below if _looks_like_header(row.cells, known)), None)
    hint = "" if better is None else f"; say skip = {better.line - 1} if it is line {better.line}"
    return f"{message}: line {header.line} was taken for the header{hint}"


def _looks_like_header(cells: Sequence[str], known: Collection[str]) -> bool:
    """Return True if the non-blank cells of a row are all names of the table's columns, and there is at least one."""
    names = match_table_columns([cell.strip() for cell in cells if cell.strip()], known)
    return bool(names) and all(name in known for name in names)
