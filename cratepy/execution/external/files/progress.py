"""Tracks the progress of a COPY FROM for sys.jobs, and its per-file results for RETURN SUMMARY.

Used on the event loop only. The summary's shape and limits follow CrateDB's ``SourceIndexWriterReturnSummaryProjector``
and ``UpsertResults``.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import field
from typing import Final

from cratepy.errors import CrateError
from cratepy.execution.file_reports import FileReport
from cratepy.support.records import dataclass

#: Distinct error messages, and line numbers of each, in ``RETURN SUMMARY``.
COPY_SUMMARY_ERRORS_MAX: Final = 25
COPY_SUMMARY_LINES_MAX: Final = 50


@dataclass(slots=True)
class FileSummary:
    """The result of importing one file: rows written, and rows failed by error message.

    The counts are None if the file could not be read at all. ``first`` is the error with the lowest line number,
    although blocks finish in any order. ``broken`` is the error that prevented reading the file to its end.
    """

    uri: str
    success_count: int | None = 0
    error_count: int | None = 0
    counts: Counter[str] = field(default_factory=Counter)
    lines: dict[str, list[int]] = field(default_factory=dict)
    first: CrateError | None = None
    first_line: int | None = None
    broken: CrateError | None = None

    def record_read_error(self, error: CrateError) -> None:
        """Record the error that prevents reading the rest of the file."""
        self.broken = error
        self.add_error(error, None)

    def add_error(self, error: CrateError, line: int | None) -> None:
        """Count a failed row, and record its message and line number up to the summary's limits.

        Also keep the error with the lowest line number as ``first``. ``line`` is None for an error of the whole file.
        """
        if self.first is None or (line is not None and (self.first_line is None or line < self.first_line)):
            self.first, self.first_line = error, line
        self.error_count = (self.error_count or 0) + 1
        message = error.message
        if message not in self.counts and len(self.counts) >= COPY_SUMMARY_ERRORS_MAX:
            return
        self.counts[message] += 1
        lines = self.lines.setdefault(message, [])
        if line is not None and len(lines) < COPY_SUMMARY_LINES_MAX:
            lines.append(line)

    def fail(self, error: CrateError) -> None:
        """Record that the file cannot be read at all."""
        self.success_count = self.error_count = None
        self.counts[error.message] += 1
        self.lines[error.message] = []
        self.first = error

    def errors(self) -> dict[str, object]:
        """Return the ``errors`` column of RETURN SUMMARY, which maps each message to its count and line numbers."""
        return {
            message: {"count": count, "line_numbers": sorted(self.lines.get(message, ()))}
            for message, count in self.counts.items()
        }


@dataclass(slots=True)
class CopyProgress:
    """The progress counters and collected warnings of a running COPY FROM."""

    bytes_total: int = 0
    bytes_done: int = 0
    rows_written: int = 0
    rows_failed: int = 0
    file: str = ""
    files: list[FileSummary] = field(default_factory=list)
    #: Notices about guessed formats and, with ``ignore_errors``, the skipped rows.
    report: FileReport = field(default_factory=FileReport)
    #: For each column, a warning that its values may have been misinterpreted.
    column_warnings: dict[str, str] = field(default_factory=dict)
