"""Tests the length of the batches that a fragment gets."""

import pyarrow as pa
import pytest

from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.layout import BATCH_ROWS, choose_session_config
from cratepy.execution.engine.sessions import ExecutionMode
from cratepy.limits import GIB
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Join, OutputColumn, ProjectSet, SetOperation
from cratepy.model.plan.walk import identity_items
from cratepy.types.data_types import INTEGER, REAL, TEXT, array_of


@pytest.mark.parametrize(
    ("data_type", "values"),
    [
        (array_of(REAL), pa.array([[0.5] * 50_000], pa.list_(pa.float32()))),
        (TEXT, pa.array(["x" * 200_000], pa.string_view())),
    ],
    ids=["lists", "texts"],
)
def test_a_grouping_by_large_values_gets_shorter_batches_than_one_that_only_reads_them(data_type, values):
    number, large = columns = (OutputColumn(1, "n", INTEGER), OutputColumn(2, "v", data_type))
    batch = pa.record_batch({"c1": [1], "c2": values})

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

    assert 4 * choose_rows(large) <= choose_rows(number)
    assert choose_rows(large, rows=1) == choose_rows(number, rows=1)  # So few rows fit in any case.


def test_a_few_documents_do_not_shorten_the_batches_of_many_short_rows():
    columns = (OutputColumn(1, "body", TEXT),)
    document = pa.record_batch({"c1": pa.array(["x" * 200_000], pa.string_view())})
    words = pa.record_batch({"c1": pa.array(["x"] * 100_000, pa.string_view())})
    leaf = ExchangeInput(0, columns)

    def choose_rows(relation, *inputs):
        return choose_session_config(
            Aggregation(relation, identity_items(columns), ()),
            [FragmentInput(columns, [batches]) for batches in inputs],
            ExecutionMode.PARALLEL,
            threads=2,
            batch_rows_max=BATCH_ROWS,
            memory_bytes=GIB,
            has_own_pool=False,
        ).batch_rows

    documents = [document] * 200
    union = SetOperation(kind="union_all", children=(leaf, leaf), columns=columns)
    assert choose_rows(leaf, documents) == choose_rows(union, documents, documents) == 10
    assert choose_rows(union, documents, [words]) == BATCH_ROWS
    assert choose_rows(leaf, [*documents, words]) == BATCH_ROWS
    assert choose_rows(Join("cross", leaf, leaf, None), documents, documents) == BATCH_ROWS
    assert choose_rows(ProjectSet(leaf, ()), documents) == BATCH_ROWS
