"""Starts a node for which every range is long, and whose stretches of a few samples have summaries or none has.

Use it as the ``patcher`` of a node: ``python -m tests.promql.long_ranges on|off cratepy start …``.
"""

from __future__ import annotations

import functools
import re
import runpy
import sys
from pathlib import Path

from cratepy.storage.series import run_samples
from tests.named_limits import limits


def has_summaries(node) -> bool:
    """Return True if any directory of series on a node has the key ``summaries`` in its contents."""
    return any(b"summaries" in path.read_bytes() for path in node.data.rglob("directory"))


def list_used_ways(directory: Path) -> set[str]:
    """Return in which ways the nodes with their logs in a directory have read long ranges."""
    return {way for path in directory.glob("*.log") for way in re.findall(r"long range: (\w+)", path.read_text())}


@functools.cache
def _log_once(way: str) -> None:
    sys.stderr.write(f"long range: {way}\n")


def _log_used_ways() -> None:
    read_streamed = run_samples._read_streamed
    place_stand_ins = run_samples.place_stand_ins

    def read_and_log(parts):
        _log_once("cached" if parts[0][0].rows.is_cached else "streamed")
        return read_streamed(parts)

    def place_and_log(first_times, last_times, lengths):
        if len(lengths):
            _log_once("summarized")
        return place_stand_ins(first_times, last_times, lengths)

    run_samples._read_streamed = read_and_log
    run_samples.place_stand_ins = place_and_log


if __name__ == "__main__":
    _log_used_ways()
    limits.SEGMENT_BLOCK_ROWS = 256
    limits.LONG_SERIES_SAMPLES = -1
    limits.LONG_RANGE_CACHE_SHARE = 1 / 50_000  # Only selectors of a few hundred samples are cached.
    limits.SUMMARY_ROWS_MIN = 4
    limits.SUMMARY_BYTES_SHARE = {"on": 100, "off": 0}[sys.argv[1]]
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    runpy.run_module("cratepy", run_name="__main__")
