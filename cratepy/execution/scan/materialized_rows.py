"""Holds the rows of a materialized WITH query on the handler node, and gives each reader the columns that it scans."""

from __future__ import annotations

import itertools
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import batch_of, copied_bytes
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.lazy_batches import LazyBatches, list_row_counts
from cratepy.execution.rows.executor import RowInput
from cratepy.model.plan.derived import derive
from cratepy.model.plan.relations import ROW_POSITION, MaterializedScan, OutputColumn, output_columns
from cratepy.resources.work_budget import leave_event_loop
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_schema, from_arrow


@dataclass(frozen=True, slots=True)
class MaterializedRows:
    """The result of a WITH query, whose column names are the sources that scans ask for."""

    result: FragmentInput
    #: True if a source is the index of its column instead, as for the inputs of a lookup join.
    is_by_position: bool = False

    @classmethod
    def from_rows(cls, columns: tuple[OutputColumn, ...], rows: list[tuple[Any, ...]]) -> MaterializedRows:
        return cls(RowInput(columns, rows).to_lazy_input(None), is_by_position=True)

    @property
    def row_count(self) -> int:
        return self.result.row_count

    def list_values(self, source: str) -> list[Any]:
        """Return the SQL values of one column."""
        index = self._find_column(source)
        if self.result.rows is not None:
            return [row[index] for row in self.result.rows]
        kind = self.result.columns[index].type
        return [value for batch in self.result.partitions[0] for value in from_arrow(batch.column(index), kind)]

    def count_bytes(self, source: str) -> int:
        """Return roughly how much memory a copy of one column of keys would take."""
        index = self._find_column(source)
        if self.result.rows is not None:
            return sum([len(row[index]) if type(row[index]) is str else 8 for row in self.result.rows])
        return sum([copied_bytes(batch.column(index)) for batch in self.result.partitions[0]])

    def _find_column(self, source: str) -> int:
        return int(source) if self.is_by_position else [column.name for column in self.result.columns].index(source)

    def read(self, scan: MaterializedScan) -> FragmentInput:
        """Return the scan's columns without copying them."""
        columns = derive(scan, output_columns)
        if (rows := self.result.rows) is not None and self.is_by_position:
            picked = [-1 if column.source == ROW_POSITION else int(column.source) for column in scan.columns]
            if len(rows) > limits.PRIMARY_KEY_GETS_MAX:
                leave_event_loop()
            if -1 in picked:
                rows = [(*row, position) for position, row in enumerate(rows)]
            if picked != list(range(len(self.result.columns))):
                rows = [tuple([row[index] for index in picked]) for row in rows]
            return RowInput(columns, rows).to_lazy_input(None)
        if self.result.is_streamed or self.row_count > limits.SMALL_FRAGMENT_ROWS_MAX:
            leave_event_loop()
        indexes = {
            column.source: self._find_column(column.source) for column in scan.columns if column.source != ROW_POSITION
        }
        schema = arrow_schema(columns)
        kept = self.result.partitions[0]
        row_counts = list_row_counts(kept)
        starts = list(itertools.accumulate(row_counts, initial=0))

        def pick_columns(index: int) -> pa.RecordBatch:
            batch = kept[index]
            arrays = [
                pa.array(np.arange(starts[index], starts[index + 1]))
                if column.source == ROW_POSITION
                else batch.column(indexes[column.source])
                for column in scan.columns
            ]
            return batch_of(schema, arrays, batch.num_rows)

        batches, is_streamed = LazyBatches(pick_columns, row_counts), self.result.is_streamed
        return FragmentInput(columns, [batches if is_streamed else list(batches)], is_streamed=is_streamed)
