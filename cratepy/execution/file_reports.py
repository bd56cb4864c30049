"""Collects what a statement has to tell its client about the files that it read: skipped rows and guesses."""

from __future__ import annotations

import threading
from collections.abc import Iterable

from cratepy import limits


class FileReport:
    """The report of one statement. Worker threads add to it, and its size is bounded."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._skipped_rows = 0
        self._first_skipped: set[tuple[str, int, str]] = set()
        self._notes: dict[str, None] = {}

    def add_skipped(self, count: int, first_rows: Iterable[tuple[str, int, str]]) -> None:
        """Count skipped rows. ``first_rows`` has the file, the line and the message for the first of them."""
        with self._lock:
            self._skipped_rows += count
            self._first_skipped = set(sorted({*self._first_skipped, *first_rows})[: limits.FILE_WARNINGS_MAX])

    def add_note(self, note: str) -> None:
        with self._lock:
            if len(self._notes) < limits.FILE_WARNINGS_MAX:
                self._notes[note[: limits.FILE_WARNING_CHARACTERS_MAX]] = None

    def list_warnings(self) -> tuple[str, ...]:
        """Return the number of skipped rows, then the first of them in the order of files and lines, then the notes."""
        with self._lock:
            rows = [
                f"skipped {uri}, {message}"[: limits.FILE_WARNING_CHARACTERS_MAX]
                for uri, _, message in sorted(self._first_skipped)
            ]
            count = "1 row was" if self._skipped_rows == 1 else f"{self._skipped_rows} rows were"
            shown = f"; the first {len(rows)} follow" if len(rows) < self._skipped_rows else ""
            return (*([f"{count} skipped because of errors{shown}"] if rows else []), *rows, *self._notes)
