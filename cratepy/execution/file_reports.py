"""Collects warnings for the client about the files that a statement read: skipped rows and guessed formats."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Final

from cratepy import limits

#: The length of a warning about a skipped row.
FILE_WARNING_CHARACTERS_MAX: Final = 1_000


class FileReport:
    """The file warnings of one statement. Thread-safe and bounded in size."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._skipped_rows = 0
        self._first_skipped: set[tuple[str, int, str]] = set()
        self._notes: dict[str, str] = {}

    def add_skipped(self, count: int, first_rows: Iterable[tuple[str, int, str]]) -> None:
        """Record ``count`` skipped rows. ``first_rows`` has the file, line and error message of the first few."""
        with self._lock:
            self._skipped_rows += count
            self._first_skipped = set(sorted({*self._first_skipped, *first_rows})[: limits.FILE_WARNINGS_MAX])

    def list_first_skipped(self) -> list[tuple[str, int, str]]:
        """Return the file, line and error message of the first skipped rows."""
        with self._lock:
            return sorted(self._first_skipped)

    def add_note(self, note: str, subject: str | None = None) -> None:
        """Add a warning, truncated to the length limit.

        Duplicates, further warnings about the same ``subject`` and warnings beyond the count limit are dropped.
        """
        note = note[:FILE_WARNING_CHARACTERS_MAX]
        with self._lock:
            if len(self._notes) < limits.FILE_WARNINGS_MAX:
                self._notes.setdefault(subject or note, note)

    def list_warnings(self) -> tuple[str, ...]:
        """Return the warnings: the number of skipped rows, the first such rows ordered by file and line, and then the
        notes.
        """
        with self._lock:
            rows = [
                f"skipped {uri}, {message}"[:FILE_WARNING_CHARACTERS_MAX]
                for uri, _, message in sorted(self._first_skipped)
            ]
            count = "1 row was" if self._skipped_rows == 1 else f"{self._skipped_rows} rows were"
            shown = f"; the first {len(rows)} follow" if len(rows) < self._skipped_rows else ""
            return (*([f"{count} skipped because of errors{shown}"] if rows else []), *rows, *self._notes.values())
