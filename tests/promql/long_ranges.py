"""Starts a node for which every range is long, and whose stretches of a few samples have summaries or none has.

Use it as the ``patcher`` of a node: ``python -m tests.promql.long_ranges on|off cratepy start …``.
"""

from __future__ import annotations

import runpy
import sys

from tests.named_limits import limits


def has_summaries(node) -> bool:
    """Return True if any directory of series on a node has the key ``summaries`` in its contents."""
    return any(b"summaries" in path.read_bytes() for path in node.data.rglob("directory"))


if __name__ == "__main__":
    limits.SEGMENT_BLOCK_ROWS = 256
    limits.LONG_SERIES_SAMPLES = -1
    limits.LONG_RANGE_CACHE_SHARE = 1 / 50_000  # Only selectors of a few hundred samples are cached.
    limits.SUMMARY_ROWS_MIN = 4
    limits.SUMMARY_BYTES_SHARE = {"on": 100, "off": 0}[sys.argv[1]]
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    runpy.run_module("cratepy", run_name="__main__")
