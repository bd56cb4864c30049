"""The engine's simplification of conditions preserves NULL semantics.

Random trees of comparisons, lists, arithmetic and logic are evaluated by the engine for a batch and in Python row by
row. Using few columns and few values produces subexpressions that a rewrite can merge or cancel.
"""

from __future__ import annotations

import itertools
import random

import pyarrow as pa
import pytest

from cratepy.execution.engine.engine import Engine
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Branch, Call, Case, Column, Expression, InList, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, TEXT, DataType
from tests import effort

CONTEXT = StatementContext(job_id="job", handler_id="node", user="crate", text="", now_ms=1_700_000_000_000)
VALUES = {BIGINT: [None, 0, 1, 2, 3], TEXT: [None, "", "a", "b"], BOOLEAN: [None, False, True]}
COLUMNS = {1: BIGINT, 2: BIGINT, 3: TEXT, 4: BOOLEAN}
ROWS = list(itertools.product(*(VALUES[data_type] for data_type in COLUMNS.values())))
BATCH = pa.RecordBatch.from_arrays(
    [to_arrow([row[i] for row in ROWS], data_type) for i, data_type in enumerate(COLUMNS.values())],
    names=[f"c{column}" for column in COLUMNS],
)


class Grammar:
    """Generates random nested expressions of a given type."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)

    def value(self, data_type: DataType, depth: int) -> Expression:
        if data_type is BIGINT and depth and self.chance.random() < 0.3:
            symbol = self.chance.choice("+-*#&|")
            return Call(f"op_{symbol}", (self.value(BIGINT, depth - 1), self.value(BIGINT, depth - 1)), BIGINT)
        if depth and self.chance.random() < 0.1:
            condition = Branch(self.condition(depth - 1), self.value(data_type, depth - 1))
            return Case((condition,), self.value(data_type, depth - 1), data_type)
        if self.chance.random() < 0.25:
            return Literal(self.chance.choice(VALUES[data_type]), data_type)
        column = self.chance.choice([column for column, kind in COLUMNS.items() if kind is data_type])
        return Column(column, f"x{column}", data_type)

    def condition(self, depth: int) -> Expression:
        if depth and self.chance.random() < 0.7:
            kind = self.chance.choice(["op_and", "op_or", "op_and", "op_or", "op_not", "op_isnull", "op_is_true"])
            count = 2 if kind in ("op_and", "op_or") else 1
            return Call(kind, tuple(self.condition(depth - 1) for _ in range(count)), BOOLEAN)
        data_type = self.chance.choice([BIGINT, BIGINT, TEXT, BOOLEAN])
        operand = self.value(data_type, min(depth, 1))
        if self.chance.random() < 0.4:
            items = [
                Literal(self.chance.choice(VALUES[data_type]), data_type) for _ in range(self.chance.choice([1, 2, 2]))
            ]
            return InList(operand, tuple(items))
        symbol = self.chance.choice(["=", "=", "<>", "<>", "<", "<=", ">", ">="])
        return Call(f"op_{symbol}", (operand, self.value(data_type, min(depth, 1))), BOOLEAN)


@pytest.mark.parametrize("seed", effort.seeds(short=6, long=12))
def test_a_condition_is_the_same_in_the_engine_and_in_python(engine: Engine, seed: int) -> None:
    grammar = Grammar(seed)
    items = tuple(Item(100 + i, f"i{i}", grammar.condition(grammar.chance.choice([1, 2, 3, 4]))) for i in range(60))
    found = engine.evaluate(items, BATCH, CONTEXT)
    for item in items:
        answers = from_arrow(found.column(f"c{item.id}"), BOOLEAN)
        for row, answer in zip(ROWS, answers, strict=True):
            assert answer == evaluate_expression(item.expression, dict(enumerate(row, 1)), CONTEXT), (
                row,
                item.expression,
            )
