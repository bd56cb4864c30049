"""Prints tables and progress bars to a terminal, or plain lines if the output is not a terminal."""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Sequence
from typing import Any, Final

from tqdm import tqdm

from cratepy.server.monitoring.logs import escape_unprintable

#: The delay after which the progress of a long operation is shown.
PROGRESS_AFTER_S: Final = 2.0


def print_table(names: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    lines = [
        list(map(escape_unprintable, line))
        for row in (names, *rows)
        for line in itertools.zip_longest(*(cell.split("\n") for cell in row), fillvalue="")
    ]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    for line in lines:
        print("  ".join(map(str.ljust, line, widths)).rstrip())


def print_records(names: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print each row as a block with one line for each column."""
    labels = list(map(escape_unprintable, names))
    width = max(map(len, labels))
    for number, row in enumerate(rows, 1):
        print(f"-[ row {number} ]-")
        for label, cell in zip(labels, row, strict=True):
            for name, line in itertools.zip_longest([label], cell.split("\n"), fillvalue=""):
                print(f"{name:{width}}  {escape_unprintable(line)}".rstrip())


class Progress:
    """A progress display that stays silent for the first seconds.

    It then shows a bar or, without a terminal, prints a line for every 10 %.
    """

    def __init__(self) -> None:
        self._shown_from = time.monotonic() + PROGRESS_AFTER_S
        self._bar: Any = None
        self._tenths = -1

    def show(self, done: int, total: int, unit: str) -> None:
        """Update the progress bar, or print a line for each tenth if stderr is not a terminal.

        Nothing is shown during an initial delay, or if ``total`` is 0.
        """
        if not total or time.monotonic() < self._shown_from:
            return
        if sys.stderr.isatty():
            if self._bar is None:
                self._bar = tqdm(total=total, initial=done, unit=f" {unit}", unit_scale=unit == "bytes", leave=False)
            self._bar.total, self._bar.n = total, done
            self._bar.refresh()
        elif self._tenths != done * 10 // total:
            self._tenths = done * 10 // total
            print(f"{done:,} of {total:,} {unit}", file=sys.stderr)

    def close(self) -> None:
        if self._bar is not None:
            self._bar.close()
