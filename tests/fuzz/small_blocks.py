"""Starts a node for which a thousand rows are as many as a million usually are: its blocks have 64 rows, and the sizes
at which it changes its plans and access paths are as small. A table whose key is ``id`` and ``ts`` counts as one
of series there, so that its fresh rows are in a head.

Use it as the ``prefix`` of a node: ``python -m tests.fuzz.small_blocks python -m cratepy start …``.
"""

from __future__ import annotations

import runpy
import sys
from typing import Final

from tests.named_limits import lower_at_start

LIMITS: Final = {
    "SEGMENT_BLOCK_ROWS": 64,
    "DIRECTORY_ROWS_MIN": 2,
    "DIRECTORY_PAGE_NUMBERS": 16,
    "DIRECTORY_PAGE_STRINGS": 8,
    "FILTER_ROWS_MIN": 4,
    "WORD_FILTER_SLICE_ROWS": 4,
    "FILTER_UNMERGED_VALUES_MIN": 4,
    "FILTER_BLOCKS_MAX": 4,
    "EAGER_SCAN_ROWS_MAX": 64,
    "ARRAY_EXECUTOR_ROWS_MAX": 256,
    "SMALL_FRAGMENT_ROWS_MAX": 512,
    "INDEXED_SCAN_ROWS_MIN": 16,
    "STORED_INDEX_ROWS_MIN": 16,
    "VECTOR_INDEX_ROWS_MIN": 64,
    "TOP_K_PEER_VALUES_MIN": 64,
    "TOP_ROWS_MAX": 150,
    "RANK_SAMPLE_STEP": 4,
    "BROADCAST_ROWS_MAX": 50,
    "NEAR_ROWS_MAX": 100,
    "GATHERED_ROWS_MAX": 500,
    "GATHERED_GROUPS_MAX": 20,
    "EARLY_GROUPING_ROWS_MIN": 20,
}

if __name__ == "__main__":
    # Other modules copy these constants when they are imported.
    assert not any(name.startswith(("cratepy.execution", "cratepy.storage")) for name in sys.modules)
    lower_at_start(LIMITS)
    from cratepy.execution.engine import layout

    vars(layout).update(ONE_PARTITION_ROWS_MAX=256)
    from cratepy.storage.head import series_keys
    from tests.storage.series import inserting_into_heads

    vars(series_keys).update(_SERIES_COLUMN="id", _TIME_COLUMN="ts")
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    with inserting_into_heads("id", "host", "region"):
        runpy.run_module("cratepy", run_name="__main__")
