"""Functions and casts that are declared never to raise are called with edge values of their types."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.registry import SCALARS
from cratepy.functions.signatures import TypeVariable, substitute
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.rollup_reads import PLACEHOLDERS
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.types.cast_rules import can_cast
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, NUMERIC, TEXT, DataType
from cratepy.types.registry import TYPE_NAMES
from tests.functions.edge_values import VALUES, values_of

CONTEXT = StatementContext(job_id="", handler_id="", user="crate", text="", now_ms=1_700_000_000_000)
KINDS = tuple(TYPE_NAMES[kind] for kind in VALUES)
OBJECT = TYPE_NAMES["object"]
#: The most rows that a call is tried with. More than two arguments would give too many combinations.
ROWS_MAX = 400


def edge_values(data_type: DataType) -> list[Any]:
    if data_type.element is not None:
        return [[], values_of(data_type.element), None]
    if data_type == OBJECT:
        return [{}, {"": None, "a": [1.5, {"b": True}, []]}, None]
    return values_of(data_type)


def is_known(data_type: DataType) -> bool:
    return data_type == OBJECT or (data_type.element or data_type).kind in VALUES


def calls() -> Iterator[Call]:
    for declaration in SCALARS:
        for signature in declaration.signatures:
            has_variable = any(isinstance(p, TypeVariable) for p in signature.parameters)
            for kind in KINDS if has_variable else (TEXT,):
                types = [substitute(parameter, kind) for parameter in signature.parameters]
                if types and all(map(is_known, types)):
                    columns = tuple(Column(number, f"x{number}", each) for number, each in enumerate(types, 1))
                    yield Call(declaration.name, columns, substitute(signature.result, kind))


TOTAL_CALLS = [call for call in calls() if not may_fail(call)]


def evaluate_with_edge_values(expression: Expression, types: list[DataType]) -> None:
    rows = itertools.product(*(edge_values(kind) for kind in types))
    for row in itertools.islice(rows, ROWS_MAX):
        evaluate_expression(expression, dict(enumerate(row, 1)), CONTEXT)


@pytest.mark.parametrize(
    "call", TOTAL_CALLS, ids=lambda call: f"{call.function}({','.join(a.type.name for a in call.arguments)})"
)
def test_a_total_function_never_raises(call: Call) -> None:
    evaluate_with_edge_values(call, [argument.type for argument in call.arguments])


def test_every_function_that_is_declared_never_to_raise_is_exercised() -> None:
    special = {"op_and", "op_or", "op_not", "if", "concat_ws", "_bind", *PLACEHOLDERS}
    assert {one.name for one in SCALARS if not one.can_raise} - {call.function for call in TOTAL_CALLS} <= special


CASTS = [
    Cast(Column(1, "x1", source), target)
    for source in KINDS
    for target in KINDS
    if source != target and can_cast(source, target, explicit=True)
]


@pytest.mark.parametrize(
    "cast",
    [cast for cast in CASTS if not may_fail(cast)],
    ids=lambda cast: f"{cast.argument.type.name} to {cast.type.name}",
)
def test_a_total_cast_never_raises(cast: Cast) -> None:
    evaluate_with_edge_values(cast, [cast.argument.type])


@pytest.mark.parametrize("kind", [INTEGER, BIGINT, NUMERIC])
@pytest.mark.parametrize("function", ["op_/", "op_%"])
def test_a_division_by_a_column_can_raise(function: str, kind: DataType) -> None:
    column = Column(1, "x", kind)
    assert may_fail(Call(function, (Literal(10, kind), column), kind))
    assert not may_fail(Call(function, (Column(1, "x", DOUBLE), Column(1, "x", DOUBLE)), DOUBLE))


def test_integer_division_by_a_constant_raises_only_for_zero_and_minus_one() -> None:
    column = Column(1, "x", INTEGER)
    assert not may_fail(Call("op_/", (column, Literal(2, INTEGER)), INTEGER))
    assert may_fail(Call("op_/", (column, Literal(0, INTEGER)), INTEGER))
    assert may_fail(Call("op_/", (column, Literal(-1, INTEGER)), INTEGER))
