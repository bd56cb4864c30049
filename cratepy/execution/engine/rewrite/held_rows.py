"""Estimates whether an operator has enough rows to be computed on whole arrays, and whether those fit in memory.

The engine streams its rows, whereas our NumPy kernels for windows and for lists of values *hold* them all at once.
``listed_groups`` and ``window.batched_windows`` ask here before they choose such a kernel.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cratepy.execution.engine.rewrite.join_sizes import JoinSizes
from cratepy.model.plan.expressions import Window
from cratepy.model.plan.relations import Aggregation, Relation, WindowCalculation, output_columns
from cratepy.model.plan.walk import column_ids
from cratepy.support.records import dataclass

#: With fewer rows, planning a kernel costs as much as it saves.
HELD_ROWS_MIN: Final = 2_000
#: With fewer rows, a sample of the keys costs more than a better choice saves.
_SAMPLED_ROWS_MIN: Final = 20_000
#: The memory of the positions, codes and totals that a kernel makes for one row.
WORK_ROW_BYTES: Final = 160
#: What is assumed for each value of the operator's result.
_VALUE_BYTES: Final = 16
#: The engine holds the rows twice, and a kernel may copy them twice more.
_ROW_COPIES: Final = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldRows:
    """The estimates for one attempt to run a fragment."""

    sizes: JoinSizes
    #: This is 0 once an attempt has run out of memory.
    memory_bytes: int
    #: Estimates the size of a row of the inputs.
    measure_row: Callable[[], int]
    #: True if the kernels are to be used even for few rows.
    is_forced: bool

    def are_many_and_fit(self, operator: Aggregation | WindowCalculation) -> bool:
        """Return True if it pays to hold all input rows of the operator, and they are likely to fit."""
        rows = self.sizes.count_rows(operator.child)
        if rows < HELD_ROWS_MIN and not self.is_forced:
            return False
        row_bytes = self.measure_row() + _VALUE_BYTES * len(output_columns(operator))
        return rows * (_ROW_COPIES * row_bytes + WORK_ROW_BYTES) < self.memory_bytes

    def have_few_partitions(self, rows: Relation, call: Window) -> bool:
        """Return True if a sample shows that the window divides the rows into a few large partitions."""
        is_sampled = not self.is_forced and self.sizes.count_rows(rows) >= _SAMPLED_ROWS_MIN
        return is_sampled and self.sizes.has_few_values(rows, column_ids(*call.partition_by))
