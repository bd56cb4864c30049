"""Splits the text of a log into lines, and finds the lines that begin a record.

A record is one line, unless the option ``multiline`` joins the following lines to it, as for a stack trace. Whether a
line begins a record depends only on that line, the one before it and the file's `LineFormat`, so the borders of
chunks have no effect.

With ``multiline``, the lines ``ERROR: failed``, an indented ``at Main.run`` and ``INFO: done`` are two records, and
``find_record_starts`` returns [0, 2]. A line's *head* is the time, level or container name at its beginning.
"""

from __future__ import annotations

import re
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.external.files.encodings import is_utf8
from cratepy.execution.external.files.log_patterns import LOG_LINE, expand_pattern
from cratepy.execution.external.files.options import CopyOptions
from cratepy.protocols.log_reader.bodies import begins_with_fields
from cratepy.protocols.log_reader.line_heads import read_head
from cratepy.protocols.log_reader.time_notations import MONTHS
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc

#: The lines that the option ``multiline`` joins to one row. Further lines begin another row.
LOG_RECORD_LINES_MAX: Final = 10_000
#: The lines of the stack traces of Java, Python, .NET, Node.js and Go.
TRACE_LINE: Final = (
    r"^(?:\s|$|Caused by: |Traceback \(|During handling of |The above exception |goroutine \d|created by "
    r"|[\w.$]*(?:Error|Exception)(?::|$)|[\w./()*]+\(.*\)$)"
)
#: Log records also know those of PHP, exceptions of any name, and the prefix of Docker Compose.
RECORD_TRACE_LINE: Final = (
    rf"^(?:[\w.-]+ +\| )?(?:{TRACE_LINE.removeprefix('^')}|#\d+ |\[stacktrace\]|Stack trace:|--- End of |\"?\}} ?$"
    r"|(?:\w+\.){2,}[A-Z][\w$]*(?:: |$)|[\w.]*(?:Error|Exception) [\[(]\w+[\])]: )"
)
#: java.util.logging writes a record's level and message below a line like this.
_JAVA_HEADER: Final = r"^\w{3} \d\d?, \d{4} [\d:]+.[AP]M \S+(?: \S+)?$"
_JAVA_MESSAGE: Final = r"^(?:SEVERE|WARNING|INFO|CONFIG|FINE|FINER|FINEST): "
#: A file counts as a log only if more than one in this many lines looks like the start of a record.
_OTHER_LINES_PER_RECORD_MAX: Final = 10
_MONTH_AND_DAY: Final = re.compile(rf"\b({'|'.join(MONTHS)}) +\d")


@dataclass(frozen=True, slots=True, kw_only=True)
class LineFormat:
    """What the options and the beginning of a file say about its lines."""

    #: True if the lines end in CR alone. Otherwise a CR is a character of its line, as it is for ``grep -n``.
    ends_in_returns: bool = False
    #: A line begins a record if it matches one of ``starts``, or there are none, and does not match ``continuation``.
    starts: tuple[str, ...] = ()
    continuation: str | None = None
    #: True if the reader of log records finds further lines that begin a record.
    reads_heads: bool = False
    #: The month of the file's first time that has no year.
    first_month: int = 1

    @property
    def joins_lines(self) -> bool:
        """Return True if a record may have several lines."""
        return bool(self.starts or self.continuation)


def detect_line_format(beginning: bytes, options: CopyOptions) -> LineFormat:
    """Return the format of a file that has this beginning."""
    starts: tuple[str, ...] = ()
    continuation = None
    if isinstance(options.multiline, str):
        starts = (options.multiline,)
    elif options.multiline and options.pattern:
        starts = expand_pattern(options.pattern)
    elif options.multiline:
        lines, trace_line = sample_lines(beginning), RECORD_TRACE_LINE if options.reads_log_records else TRACE_LINE
        lines = lines.filter(pc.invert(pc.match_substring_regex(lines, trace_line)))
        is_logged = pc.match_substring_regex(lines, LOG_LINE).to_numpy(zero_copy_only=False)
        if options.reads_log_records:
            is_logged |= _mark_heads(lines)
        is_log = is_logged.sum() * _OTHER_LINES_PER_RECORD_MAX > len(lines)
        starts, continuation = (LOG_LINE,) if is_log else (), trace_line
    month = _MONTH_AND_DAY.search(beginning.decode("latin-1"))
    return LineFormat(
        ends_in_returns=_ends_in_returns(beginning),
        starts=starts,
        continuation=continuation,
        reads_heads=bool(options.reads_log_records and continuation),
        first_month=1 if month is None else MONTHS.index(month[1]) + 1,
    )


def _ends_in_returns(beginning: bytes) -> bool:
    return b"\r" in beginning and beginning.find(b"\n") in (-1, len(beginning) - 1)


def sample_lines(beginning: bytes) -> pa.Array:
    """Return the first lines of a file that are not blank."""
    lines = split_lines(beginning.replace(b"\r", b"\n") if _ends_in_returns(beginning) else beginning)
    return lines.filter(pc.match_substring_regex(lines, r"\S"))[: limits.LOG_SAMPLE_LINES]


def split_lines(data: bytes) -> pa.Array:
    """Return the lines of a text without their LF or CRLF. A byte that is not UTF-8 is spelled like ``\\xff``."""
    if not data:
        return pa.array([], pa.string())
    if b"\r" in data:
        data = data.replace(b"\r\n", b"\n")
    if not is_utf8(data):
        data = data.decode("utf-8", "backslashreplace").encode()
    offsets = np.array([0, len(data) - data.endswith(b"\n")], np.int32)
    text = pa.Array.from_buffers(pa.string(), 1, [None, pa.py_buffer(offsets), pa.py_buffer(data)])
    return pc.split_pattern(text, "\n").values


def find_record_starts(lines: pa.Array, line_format: LineFormat) -> np.ndarray:
    """Return the indexes of the lines that begin a record. The first line does, and overlong records are split."""
    if not line_format.joins_lines:
        return np.arange(len(lines))
    is_start = np.full(len(lines), not line_format.starts)
    for pattern in line_format.starts:
        is_start |= pc.match_substring_regex(lines, pattern).to_numpy(zero_copy_only=False)
    if line_format.reads_heads:
        is_start[~is_start] = _mark_heads(lines.filter(~is_start))
    if line_format.continuation is not None:
        is_start &= ~pc.match_substring_regex(lines, line_format.continuation).to_numpy(zero_copy_only=False)
    if line_format.reads_heads:  # A JSON object is a whole record.
        is_start[1:] |= pc.match_substring_regex(lines, r'^\{\s?".*\}$').to_numpy(zero_copy_only=False)[:-1]
        is_header = pc.match_substring_regex(lines, _JAVA_HEADER).to_numpy(zero_copy_only=False)[:-1]
        is_start[1:] &= ~(is_header & pc.match_substring_regex(lines, _JAVA_MESSAGE).to_numpy(zero_copy_only=False)[1:])
    indexes = np.arange(len(lines))
    lines_above = indexes - np.maximum.accumulate(np.where(is_start, indexes, 0))
    return np.flatnonzero(lines_above % LOG_RECORD_LINES_MAX == 0)


def _mark_heads(lines: pa.Array) -> np.ndarray:
    """Return which lines have a time or a level, are an object, or come from a container and are not indented."""
    marks = (
        head.time
        or head.level
        or head.payload.startswith(('{"', '{ "'))
        or (head.container and head.payload[:1].strip())
        for head in map(read_head, lines.to_pylist())
    )
    return np.fromiter(map(bool, marks), bool, len(lines))


def find_records_end(data: bytes, line_format: LineFormat, *, is_last: bool) -> int:
    """Return the size of the complete records at the start of a text whose lines end in LF.

    More lines may belong to the last record, so it is complete only if the text ``is_last``, or if it has reached the
    size limit of a row.
    """
    end = data.rfind(b"\n") + 1
    if is_last or not end or not line_format.joins_lines:
        return end
    last_start = int(find_record_starts(split_lines(data[:end]), line_format)[-1])
    if last_start == 0:
        return end if len(data) > limits.COPY_LINE_BYTES_MAX else 0
    return int(np.flatnonzero(np.frombuffer(data, np.uint8) == ord("\n"))[last_start - 1]) + 1


def find_last_record(data: bytes) -> str | None:
    """Return the last line of a text that has a time or fields, unless more lines follow it than a record may have."""
    end = len(data) - 1
    for _ in range(LOG_RECORD_LINES_MAX):
        if end <= 0:
            break
        start = data.rfind(b"\n", 0, end) + 1
        head = read_head(line := data[start:end].decode(errors="replace"))
        if head.time or begins_with_fields(head.payload):
            return line
        end = start - 1
    return None
