"""Tracks the progress of a COPY FROM for sys.jobs, and its per-file results for RETURN SUMMARY.

Used on the event loop only. The summary's shape and limits follow CrateDB's ``SourceIndexWriterReturnSummaryProjector``
and ``UpsertResults``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import field
from typing import Final

from cratepy.errors import CrateError, error_from_wire, error_to_wire
from cratepy.execution.external.files.chunk_messages import ChunkReport
from cratepy.execution.file_reports import FileReport
from cratepy.support.records import dataclass

#: Distinct error messages, and line numbers of each, in ``RETURN SUMMARY``.
COPY_SUMMARY_ERRORS_MAX: Final = 25
COPY_SUMMARY_LINES_MAX: Final = 50
#: The messages of one chunk. Those that the summary of its file has already need not be among the first.
CHUNK_ERRORS_MAX: Final = 1_000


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
    #: True if this covers one chunk, and will be added to the summary of its file.
    is_partial: bool = False

    def record_read_error(self, error: CrateError) -> None:
        """Record the error that prevents reading the rest of the file."""
        self.broken = error
        self.add_error(error, None)

    def add_error(self, error: CrateError, line: int | None) -> None:
        """Count a failed row, and record its message and line number up to the summary's limits.

        Also keep the error with the lowest line number as ``first``. ``line`` is None for an error of the whole file.
        """
        self._keep_if_first(error, line)
        self.error_count = (self.error_count or 0) + 1
        self._count_message(error.message, 1, () if line is None else (line,))

    def add_chunk(self, report: ChunkReport) -> None:
        """Add the rows of a chunk that was imported separately."""
        self.success_count = (self.success_count or 0) + report.written
        self.error_count = (self.error_count or 0) + report.failed
        if report.broken is not None:
            self.error_count += 1
            self.broken = self.broken or error_from_wire(*report.broken)
        if report.first is not None:
            self._keep_if_first(error_from_wire(*report.first[:2]), report.first[2])
        for message, (count, lines) in report.errors.items():
            self._count_message(message, count, lines)

    def _keep_if_first(self, error: CrateError, line: int | None) -> None:
        if self.first is None or (line is not None and (self.first_line is None or line < self.first_line)):
            self.first, self.first_line = error, line

    def _count_message(self, message: str, count: int, lines: Sequence[int]) -> None:
        messages_max = CHUNK_ERRORS_MAX if self.is_partial else COPY_SUMMARY_ERRORS_MAX
        if message in self.counts or len(self.counts) < messages_max:
            self.counts[message] += count
            known = self.lines.setdefault(message, [])
            known += lines[: COPY_SUMMARY_LINES_MAX - len(known)]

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

    def add_written(self, summary: FileSummary, count: int) -> None:
        """Count written rows for the statement and for their file."""
        summary.success_count = (summary.success_count or 0) + count
        self.rows_written += count

    def report_chunk(self, summary: FileSummary, warnings: tuple[str, ...]) -> ChunkReport:
        """Return the outcome of an import that consisted of one chunk."""
        return ChunkReport(
            written=self.rows_written,
            failed=self.rows_failed,
            errors={message: (count, summary.lines[message]) for message, count in summary.counts.items()},
            first=None if summary.first is None else (*error_to_wire(summary.first), summary.first_line),
            broken=None if summary.broken is None else error_to_wire(summary.broken),
            skipped=self.report.list_first_skipped(),
            column_warnings=self.column_warnings,
            warnings=warnings,
        )

    def add_chunk(self, summary: FileSummary, report: ChunkReport) -> None:
        """Add such an outcome to the statement and to the summary of its file."""
        summary.add_chunk(report)
        self.rows_written += report.written
        self.rows_failed += report.failed
        self.column_warnings |= report.column_warnings
        if report.skipped:
            self.report.add_skipped(report.failed, report.skipped)
