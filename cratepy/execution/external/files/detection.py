"""Detects the format of a file from its beginning, and guesses the options of a log that the statement does not give.

For example, ``detect_format`` returns "lines" for an access log of nginx, and ``choose_line_options`` then chooses the
pattern ``access_log`` to split it into columns. A *notice* tells the client about a guess and how to override it.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import BadCopyFileFormat, SQLParseError
from cratepy.execution.external.files.formats.csv_dialect import DOUBTFUL_HEADER, is_log
from cratepy.execution.external.files.formats.csv_header import Header
from cratepy.execution.external.files.formats.line_records import sample_lines
from cratepy.execution.external.files.log_patterns import (
    KNOWN_PATTERNS,
    MESSAGE,
    extract_groups,
    list_groups,
    recognize_pattern,
)
from cratepy.execution.external.files.options import CSV_OPTIONS, CopyOptions
from cratepy.execution.external.files.sources import SourceFile
from cratepy.execution.external.files.values.log_times import parse_times

LINES_NOTICE: Final = "the file does not look like CSV and is read as lines; say format => 'csv' if it is"
#: The groups of a pattern that are taken for the time field.
_TIME_GROUPS: Final = ("time", "timestamp", "ts")


def detect_format(file: SourceFile, beginning: bytes, given: Collection[str], options: CopyOptions) -> str:
    """Return "parquet", "json", "lines" or "csv" for a file that a query reads with the options ``given``."""
    if beginning == b"PAR1":
        return "parquet"
    if re.match(rb"[\s\x1e\[]*[{\]]", beginning):
        return "json"
    return "lines" if may_be_lines(file, given) and _looks_like_log(beginning, options) else "csv"


def may_be_lines(file: SourceFile, given: Collection[str]) -> bool:
    """Return True unless the name of a file or one of the names of the statement's options shows that it is CSV."""
    return not re.search(r"(?i)\.[ctp]sv(\.\w+)?(\?|$)", file.uri) and CSV_OPTIONS.isdisjoint(given)


def doubt_header(header: Header, *, has_only_text: bool) -> str | None:
    """Return a notice if a file that was guessed to be CSV may as well be prose, whose first line is no header.

    Any text without a delimiter is CSV of one column, so only values of another type show that it is a table.
    """
    words = [len(name.split()) for name in header.names]
    if len(words) == 1:
        is_prose = has_only_text and not any(notice.endswith(DOUBTFUL_HEADER) for notice in header.notices)
    else:
        is_prose = min(words, default=0) > 2 and not header.notices
    if not is_prose:
        return None
    return f"line {header.line} is taken for a header; say format => 'lines' if the file is not CSV, or 'csv' if it is"


def is_log_for_copy(beginning: bytes, options: CopyOptions) -> bool:
    """Return True if a file that COPY FROM would read as JSON is a log, and has no line that may be a row of JSON."""
    return re.search(rb"(?m)^[\s\x1e\[]*+\{", beginning) is None and _looks_like_log(beginning, options)


def _looks_like_log(beginning: bytes, options: CopyOptions) -> bool:
    beginning = beginning.split(b"\n", options.skip_lines)[-1]
    lines = sample_lines(beginning)
    # The cells of CSV may be the lines of a log, but its header has no time.
    if recognize_pattern(lines) is not None and not re.fullmatch(r"[^\s:]+|[^:]+[,;|\t][^:]+", lines[0].as_py()):
        return True
    return is_log(beginning[: beginning.rfind(b"\n") + 1 or None].decode("latin-1"))


def choose_line_options(
    beginning: bytes, options: CopyOptions, columns: Collection[str] | None = None
) -> tuple[dict[str, Any], list[str]]:
    """Return the ``pattern`` and ``time_field`` of a file of lines, and notices about what was guessed.

    A well-known log is split only if each of its fields is among the ``columns``, where None stands for any. Raises
    SQLParseError or BadCopyFileFormat for an invalid pattern or time field.
    """
    lines = sample_lines(beginning.split(b"\n", options.skip_lines)[-1])
    pattern, notices = options.pattern, list[str]()
    if pattern is None and (pattern := recognize_pattern(lines)) is not None:
        if columns is not None and (notice := explain_missing_column(pattern, columns)):
            notices.append(notice)
            pattern = None
        else:
            notices.append(f"the lines are split by pattern => '{pattern}'; say pattern => '' to keep them whole")
    chosen = {"pattern": pattern or ""}
    if pattern and pattern not in KNOWN_PATTERNS and (name := _choose_time_field(lines, pattern, options)):
        chosen["time_field"] = name
    return chosen, notices


def explain_missing_column(pattern: str, columns: Collection[str]) -> str | None:
    """Return a notice if a recognized log cannot be split, because one of its fields is not among the columns."""
    missing = next((name for name in list_groups(pattern) if name not in columns), None)
    if missing is None:
        return None
    return f"the lines match pattern => '{pattern}', but are kept whole because no column {missing} is loaded"


def _choose_time_field(lines: pa.Array, pattern: str, options: CopyOptions) -> str | None:
    """Return the group that is the time field: the named one, or one with a usual name that holds times."""
    groups = extract_groups(lines, pattern)[0]
    if options.time_field is not None and (options.time_field not in groups or options.time_field == MESSAGE):
        raise SQLParseError(f"time_field has to name a group of the pattern other than {MESSAGE}")
    for name in _TIME_GROUPS if options.time_field is None else (options.time_field,):
        texts = groups[name].drop_null() if name in groups else []
        is_read = len(texts) > 0 and parse_times(texts, options, {}).null_count < len(texts)
        if options.time_field is not None and len(texts) and not is_read:
            raise BadCopyFileFormat(f"`{texts[0].as_py()}` of the group {name} is no time, or needs date_order")
        # A small number is more likely a duration than a time of 1970.
        if is_read and (options.time_unit is not None or not re.fullmatch(r"-?\d{1,8}(\.\d*)?", texts[0].as_py())):
            return name
    return options.time_field
