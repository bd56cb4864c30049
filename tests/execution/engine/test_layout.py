"""Tests the length of the batches that a fragment gets."""

import pyarrow as pa

from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.layout import BATCH_ROWS, choose_session_config
from cratepy.execution.engine.sessions import ExecutionMode
from cratepy.limits import GIB
from cratepy.model.plan.relations import Aggregation, ExchangeInput, OutputColumn
from cratepy.model.plan.walk import identity_items
from cratepy.types.data_types import INTEGER, REAL, array_of


def test_a_grouping_by_long_lists_gets_shorter_batches_than_one_that_only_reads_them():
    number, vector = columns = (OutputColumn(1, "n", INTEGER), OutputColumn(2, "v", array_of(REAL)))
    batch = pa.record_batch({"c1": [1], "c2": pa.array([[0.5] * 50_000], pa.list_(pa.float32()))})

    def choose_rows(key, rows=200):
        return choose_session_config(
            Aggregation(ExchangeInput(0, columns), identity_items((key,)), ()),
            [FragmentInput(columns, [[batch] * rows], is_streamed=True)],
            ExecutionMode.PARALLEL,
            threads=2,
            batch_rows_max=BATCH_ROWS,
            memory_bytes=GIB,
            has_own_pool=False,
        ).batch_rows

    assert 4 * choose_rows(vector) <= choose_rows(number)
    assert choose_rows(vector, rows=1) == choose_rows(number, rows=1)  # So few rows fit in any case.
