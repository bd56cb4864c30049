"""Formats the row counts and times of the engine's operators for EXPLAIN ANALYZE.

A task that sets :data:`PROFILED_DATA_FRAMES` to a list receives the DataFusion DataFrames that the engine runs for that
task.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, Final

#: Each DataFrame that ran, with the number of rows that its functions evaluated in Python.
PROFILED_DATA_FRAMES: Final[ContextVar[list[tuple[Any, Counter[str]]] | None]] = ContextVar("frames", default=None)
#: Operators that only pass rows between the engine's threads.
_PLUMBING: Final = frozenset({"CoalescePartitions", "CoalesceBatches", "Repartition", "Cooperative", "Projection"})
_NAMES: Final = {"DataSource": "Read", "Dataset": "Read block by block"}
_DETAILS: Final = re.compile(r"join_type=(\w+)|(TopK)|AggregateExec: mode=(Partial|Final)")


def profile_lines(frame: Any, rows_in_python: Counter[str]) -> Iterator[str]:
    """Yield the EXPLAIN ANALYZE lines for a DataFrame that has run."""
    yield from _operator_lines(frame.execution_plan(), 1)
    if counts := [f"{name.removeprefix('op_')} ({rows} rows)" for name, rows in sorted(rows_in_python.items())]:
        yield f"  In Python, row by row: {', '.join(counts)}"


def _operator_lines(plan: Any, depth: int, carried_ns: int = 0) -> Iterator[str]:
    """Yield an indented line of metrics for each operator in a physical plan.

    Times are the operator's own, summed over threads. Projections and other auxiliary operators (``_PLUMBING``) get no
    line; their time is passed as ``carried_ns`` and added to the operator below.
    """
    text, metrics = plan.display(), plan.metrics()
    name = re.split(r"Exec|\W", text, maxsplit=1)[0]
    spent_ns = carried_ns + ((metrics and metrics.elapsed_compute) or 0)
    if name not in _PLUMBING:
        detail = _DETAILS.search(text)
        line = "  " * depth + _NAMES.get(name, name) + (f"[{''.join(detail.groups(''))}]" if detail else "")
        if metrics and metrics.output_rows is not None:
            line += f": rows={metrics.output_rows}, time={spent_ns / 1e6:.3f} ms"
            line += f", spilled={metrics.spilled_bytes} bytes" if metrics.spilled_bytes else ""
        yield line
        depth, spent_ns = depth + 1, 0
    for child in plan.children():
        yield from _operator_lines(child, depth, spent_ns)
