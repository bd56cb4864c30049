"""Defines the options of the benchmarks that have parts and compare several servers."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, kw_only=True)
class Options:
    """What a benchmark measures. The ``--help`` of each says which of these it takes."""

    #: All parts run if none is named.
    parts: Sequence[str] = ()
    #: A factor for the amount of data.
    size: float = float(os.environ.get("BENCH_SIZE", "1"))
    #: Only the queries and loads whose name contains this text are measured.
    only: str = ""
    #: Only the spellings of a query whose name matches this regular expression are measured.
    spelled: str = ""
    #: The servers that are left out, together with the claims that need them.
    without: Sequence[str] = ()
    #: False runs the working tree in this environment, which saves the time of installing it.
    is_installed: bool = True
    is_profiled: bool = False
    #: A directory in which the servers' files stay afterwards.
    data: Path | None = None

    def scale(self, count: int, *, least: int = 3) -> int:
        """Return a count multiplied by ``size``, but no less than ``least``."""
        return max(least, round(count * self.size))
