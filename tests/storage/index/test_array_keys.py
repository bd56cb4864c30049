"""Tests that the expressions of indexes have the same values for an array as for each of its rows."""

from __future__ import annotations

import itertools

import pytest

from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.storage.index.array_keys import compute_array
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import BOOLEAN, TEXT

NAME, FLAG = Column(0, "c1", TEXT), Column(1, "c2", BOOLEAN)
IS_ANN = Call("op_=", (Call("lower", (NAME,), TEXT), Literal("ann", TEXT)), BOOLEAN)
ROWS = list(itertools.product(["ANN", "İß", None, "", "ΛΣ", "Ann "], [True, False, None]))


@pytest.mark.parametrize(
    "expression",
    [
        Call("lower", (NAME,), TEXT),
        Call("upper", (Call("coalesce", (NAME, Literal("none", TEXT)), TEXT),), TEXT),
        Call("op_and", (IS_ANN, FLAG), BOOLEAN),
        Call("op_or", (IS_ANN, Call("op_not", (FLAG,), BOOLEAN)), BOOLEAN),
        Call("op_<>", (Call("op_isnull", (NAME,), BOOLEAN), FLAG), BOOLEAN),
    ],
)
def test_an_array_gets_the_values_of_its_rows(expression: Expression) -> None:
    arrays = {key.id: to_arrow([row[key.id] for row in ROWS], key.type, for_storage=True)[1:] for key in (NAME, FLAG)}
    expected = [evaluate_expression(expression, dict(enumerate(row)), NO_STATEMENT) for row in ROWS[1:]]
    assert compute_array(expression, arrays, len(expected)).to_pylist() == expected
