"""Tests the length of the batches that a fragment gets."""

import pyarrow as pa
import pytest

from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.layout import BATCH_ROWS, choose_session_config
from cratepy.execution.engine.sessions import ExecutionMode
from cratepy.limits import GIB, MIB
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Item,
    Join,
    OutputColumn,
    Project,
    ProjectSet,
    SetOperation,
    Sort,
    WindowCalculation,
)
from cratepy.model.plan.walk import identity_items, reference
from cratepy.types.data_types import INTEGER, REAL, TEXT, array_of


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


TAGS, NOTE = TAGGED = (OutputColumn(1, "tags", array_of(TEXT)), OutputColumn(2, "note", TEXT))
STORED = ExchangeInput(0, TAGGED)
SPLIT = Project(STORED, (Item(3, "words", Call("string_to_array", (reference(NOTE),), TAGS.type)),))
WORDS_OF_NOTE = OutputColumn(3, "words", TAGS.type)
TRIMMED = Project(STORED, (*identity_items((TAGS,)), Item(3, "trimmed", Call("trim", (reference(NOTE),), TEXT))))
MIXED = SetOperation(kind="union_all", children=(Project(STORED, identity_items((TAGS,))), SPLIT), columns=(TAGS,))


def make_tagged(tags):
    return pa.record_batch({"c1": [tags], "c2": pa.array(["x" * 200_000], pa.string_view())})


SHORT_TAGS = [make_tagged(["red", "new"])] * 200
LIST_CASES = {
    "short lists": (STORED, (TAGS,), SHORT_TAGS, False),
    "short lists after a join": (Join("cross", STORED, ExchangeInput(1, TAGGED), None), (TAGS,), SHORT_TAGS, False),
    "short lists and a large text": (STORED, (TAGS, NOTE), SHORT_TAGS, True),
    "short lists and a computed text": (TRIMMED, (TAGS, OutputColumn(3, "trimmed", TEXT)), SHORT_TAGS, True),
    "computed lists": (SPLIT, (WORDS_OF_NOTE,), SHORT_TAGS, True),
    "short lists and computed ones": (MIXED, (TAGS,), SHORT_TAGS, True),
    "many short strings": (STORED, (TAGS,), [make_tagged(["a"] * 300)] * 200, True),
    "long lists that a sample misses": (STORED, (TAGS,), [*SHORT_TAGS, make_tagged(["a"] * 9_000)], True),
}


@pytest.mark.parametrize(("rows", "keys", "batches", "is_shortened"), LIST_CASES.values(), ids=LIST_CASES)
def test_lists_beside_large_texts_keep_their_batches_and_pool_only_as_small_keys(rows, keys, batches, is_shortened):
    options = choose_session_config(
        Aggregation(rows, identity_items(keys), ()),
        [FragmentInput(TAGGED, [batches], is_streamed=True)] * 2,
        ExecutionMode.PARALLEL,
        threads=2,
        batch_rows_max=BATCH_ROWS,
        memory_bytes=64 * MIB,
        has_own_pool=False,
    )
    assert (options.batch_rows == 1) == is_shortened
    assert (options.memory_bytes > 0) == is_shortened


BODY, HOST = COLUMNS = (OutputColumn(1, "body", TEXT), OutputColumn(2, "host", TEXT))
FIRST, SECOND = ExchangeInput(0, COLUMNS), ExchangeInput(1, COLUMNS)
UNION = SetOperation(kind="union_all", children=(FIRST, SECOND), columns=COLUMNS)


def make_rows(body, count):
    return pa.record_batch({"c1": pa.array([body] * count, pa.string_view()), "c2": ["a"] * count})


DOCUMENTS, WORDS = [make_rows("x" * 200_000, 1)] * 200, [make_rows("x", 100_000)]
IN_MEMORY = list(DOCUMENTS)


def group(relation, key=BODY):
    return Aggregation(relation, identity_items((key,)), ())


def group_by(expression):
    return group(Project(FIRST, (Item(3, "key", expression),)), OutputColumn(3, "key", TEXT))


CASES = {
    "a large column": (group(FIRST), [DOCUMENTS], True),
    "a renamed one": (group_by(reference(BODY)), [DOCUMENTS], True),
    "its comparison key": (group_by(Call("_comparison_key", (reference(BODY),), TEXT)), [DOCUMENTS], True),
    "a union": (SetOperation(kind="union", children=(FIRST, SECOND), columns=COLUMNS), [DOCUMENTS] * 2, True),
    "its hash": (group_by(Call("md5", (reference(BODY),), TEXT)), [DOCUMENTS], False),
    "a short column beside it": (group(FIRST, HOST), [DOCUMENTS], False),
    "many short rows in another input": (group(UNION), [DOCUMENTS, WORDS], False),
    "many short rows in the same input": (group(FIRST), [DOCUMENTS + WORDS], False),
    "rows that fit": (group(FIRST), [DOCUMENTS[:100]], False),
    "rows in memory": (group(UNION), [DOCUMENTS, IN_MEMORY], False),
    "a sort": (Sort(group(FIRST), ()), [DOCUMENTS], False),
    "a join": (group(Join("cross", FIRST, SECOND, None)), [DOCUMENTS] * 2, False),
    "a set-returning call": (group(ProjectSet(FIRST, ())), [DOCUMENTS], False),
    "a window": (group(WindowCalculation(FIRST, ())), [DOCUMENTS], False),
}


@pytest.mark.parametrize(("relation", "inputs", "is_shortened"), CASES.values(), ids=CASES)
def test_texts_get_short_batches_only_as_large_keys_that_may_spill(relation, inputs, is_shortened):
    options = choose_session_config(
        relation,
        [FragmentInput(COLUMNS, [batches], is_streamed=batches is not IN_MEMORY) for batches in inputs],
        ExecutionMode.PARALLEL,
        threads=2,
        batch_rows_max=BATCH_ROWS,
        memory_bytes=64 * MIB,
        has_own_pool=False,
    )
    assert (options.batch_rows == 1) == is_shortened
