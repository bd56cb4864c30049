"""Starts a node whose engine treats ten rows as a large input: it runs in several partitions, with batches of three
rows.

Use it as the ``prefix`` of a node: ``python -m tests.fuzz.small_batches python -m cratepy start …``.
"""

from __future__ import annotations

import runpy
import sys

from cratepy.execution.engine import layout

if __name__ == "__main__":
    # The other modules of the engine copy these constants when they are imported.
    assert "cratepy.execution.engine.engine" not in sys.modules
    vars(layout).update(ONE_PARTITION_ROWS_MAX=0, BATCH_ROWS=3, LONG_BATCH_ROWS=3)
    from cratepy.execution.engine.rewrite import held_rows

    # The larger tables get batched windows and listed groups, and the others keep the engine's own operators.
    vars(held_rows).update(HELD_ROWS_MIN=11)
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    runpy.run_module("cratepy", run_name="__main__")
