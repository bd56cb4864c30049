"""Holds the rows of a materialized WITH query on the handler node, and gives each reader the columns that it scans."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.execution.batches import batch_of
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.model.plan.relations import ROW_POSITION, MaterializedScan, output_columns
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_schema


@dataclass(frozen=True, slots=True)
class MaterializedRows:
    """The result of a WITH query, whose column names are the sources that scans ask for."""

    result: FragmentInput

    def read(self, scan: MaterializedScan) -> FragmentInput:
        """Return the scan's columns without copying them."""
        indexes = {column.name: index for index, column in enumerate(self.result.columns)}
        columns = output_columns(scan)
        schema = arrow_schema(columns)
        batches: list[pa.RecordBatch] = []
        start = 0
        for batch in self.result.partitions[0]:
            end = start + batch.num_rows
            arrays = [
                pa.array(np.arange(start, end))
                if column.source == ROW_POSITION
                else batch.column(indexes[column.source])
                for column in scan.columns
            ]
            batches.append(batch_of(schema, arrays, batch.num_rows))
            start = end
        return FragmentInput(columns, [batches], is_streamed=self.result.is_streamed)
