"""Which relations only unnest constant arrays, and the rows they yield.

The SQL corpus compares those rows with the engine's.
"""

from __future__ import annotations

from typing import Any

import pytest

from cratepy.execution.rows.unnested_arrays import as_unnested_arrays
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal, Parameter
from cratepy.model.plan.relations import Item, OutputColumn, Project, ProjectSet, Relation, TableFunction, Values
from cratepy.types.data_types import BIGINT, INTEGER, SMALLINT, TEXT, array_of
from tests.execution.fakes import statement

NUMBERS = Parameter(0, array_of(INTEGER))
TEXTS = Parameter(1, array_of(TEXT))
A, B = OutputColumn(1, "a", INTEGER), OutputColumn(2, "b", TEXT)
UNNEST = TableFunction(function="unnest", arguments=(NUMBERS, TEXTS), columns=(A, B))
COLUMN = Column(1, "a", INTEGER)
OTHER = Item(2, "b", Column(2, "b", TEXT))
EMPTY_ROW = Values(rows=((),), columns=())


def _rows(relation: Relation, *parameters: Any) -> list[list[dict[str, Any]]] | None:
    context = statement("n1", parameters=parameters)
    found = as_unnested_arrays(relation)
    batches = None if found is None else found.batches(context)
    return [batch.to_pylist() for batch in batches] if isinstance(batches, list) else None


@pytest.mark.parametrize(
    "relation",
    [
        UNNEST,
        Project(UNNEST, (Item(1, "a", COLUMN), OTHER)),
        ProjectSet(
            EMPTY_ROW, (Item(1, "a", Call("unnest", (NUMBERS,), INTEGER)), Item(2, "b", Call("unnest", (TEXTS,), TEXT)))
        ),
    ],
)
def test_array_elements_become_rows_and_shorter_arrays_are_padded(relation: Relation) -> None:
    assert _rows(relation, [1, 2], ["x"]) == [[{"c1": 1, "c2": "x"}, {"c1": 2, "c2": None}]]
    assert _rows(relation, [], None) == []


def test_integers_are_widened_to_the_column_type() -> None:
    wider = Project(UNNEST, (Item(3, "a", Cast(COLUMN, BIGINT)), OTHER))
    context = statement("n1", parameters=([1], []))
    found = as_unnested_arrays(wider)
    assert found is not None
    (batch,) = found.batches(context)
    assert str(batch.schema.field("c3").type) == "int64"


@pytest.mark.parametrize(
    "expression",
    [Cast(COLUMN, SMALLINT), Cast(COLUMN, TEXT), Literal(1, INTEGER), Call("op_add", (COLUMN, COLUMN), INTEGER)],
)
def test_expressions_over_elements_are_left_to_the_engine(expression: Expression) -> None:
    assert _rows(Project(UNNEST, (Item(3, "a", expression), OTHER)), [1], []) is None


def test_nested_arrays_and_with_ordinality_are_left_to_the_engine() -> None:
    nested = TableFunction(function="unnest", arguments=(Parameter(0, array_of(array_of(INTEGER))),), columns=(A,))
    assert _rows(nested, [[1], [2]]) is None
    numbered = TableFunction(
        function="unnest", arguments=(NUMBERS,), columns=(A, OutputColumn(9, "n", BIGINT)), with_ordinality=True
    )
    assert _rows(numbered, [1]) is None


def test_an_unselected_array_is_left_to_the_engine() -> None:
    """The unselected array may be the longest, and so determine the number of rows."""
    assert _rows(Project(UNNEST, (Item(1, "a", COLUMN),)), [1], ["x", "y"]) is None


def test_an_out_of_range_value_is_left_for_the_engine_to_report() -> None:
    assert _rows(UNNEST, [2**40], []) is None


def test_many_rows_come_in_several_batches() -> None:
    batches = _rows(UNNEST, list(range(20_000)), [])
    assert batches is not None
    assert [len(batch) for batch in batches] == [8_192, 8_192, 3_616]
    assert [row["c1"] for batch in batches for row in batch] == list(range(20_000))
