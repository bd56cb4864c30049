"""Implements ``unquoted_empty_as_null``: an empty cell of a CSV file is NULL, and ``""`` is an empty string.

This is how PostgreSQL and COPY TO write CSV. The parsers do not report whether a cell was quoted, so the empty cells
are filled with a marker first, which the options name as a null string. That also keeps the rows that hold only NULLs.
"""

from __future__ import annotations

import re
from functools import lru_cache

from cratepy import limits
from cratepy.execution.external.files.options import NULL_MARKER


def mark_nulls(data: bytes, delimiter: str, *, is_single_column: bool) -> bytes:
    """Write `NULL_MARKER` into each empty, unquoted cell of complete CSV records.

    An empty line counts as an empty cell only if the file has a single column.
    """
    if data and not data.endswith((b"\n", b"\r")):
        data += b"\n"
    marker = NULL_MARKER.encode()
    marked = _up_to_empty_cell(delimiter, is_single_column).sub(rb"\1" + marker + rb"\2", data)
    # The end of the data matches once or twice, but is not a cell.
    return marked.removesuffix(marker).removesuffix(marker)


@lru_cache(limits.CSV_DELIMITERS_CACHED_MAX)
def _up_to_empty_cell(delimiter: str, is_single_column: bool) -> re.Pattern[bytes]:
    """Return a pattern with two groups: all cells before the next empty one, and the delimiter or line
    ending after it.
    """
    escaped = re.escape(delimiter)
    blanks = "[" + " \t".replace(delimiter, "") + "]*+"
    end = rf"{escaped}|\r\n|\r|\n"
    filled = rf'(?:{blanks}"(?>[^"]++|"")*+"[^{escaped}\r\n]*+|[^{escaped}\r\n]++)(?:{end})'
    blank_line = "" if is_single_column else r"|(?<![^\r\n])[\r\n]"
    return re.compile(rf"((?>{filled}{blank_line})*+)({end}|\Z)".encode())
