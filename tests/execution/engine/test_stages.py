"""Tests that fragments return the same rows when they are cut into stages, and that a stage can be stopped."""

from __future__ import annotations

import random
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.engine import stages
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.model.plan.expressions import SortKey, Window
from cratepy.model.plan.relations import Aggregation, Join, Limit, Relation, Sort, WindowCalculation, output_columns
from cratepy.model.plan.walk import reference
from cratepy.types.data_types import BIGINT, BOOLEAN, TEXT
from tests.execution.engine.tables import CONTEXT, Table, call, item, lit
from tests.named_limits import limits


def make_table(count: int) -> Table:
    numbers = random.Random(count).sample(range(count), count)
    return Table(1, 1, (BIGINT, TEXT), [(number, f"the text of row number {number}") for number in numbers])


def add_windows(table: Table, count: int) -> Relation:
    """Number the rows in each class of remainders, for the divisors from 2 on."""
    parts = (call("op_%", table[0], lit(divisor, BIGINT), result=BIGINT) for divisor in range(2, count + 2))
    order = (SortKey(table[0]),)
    windows = (
        Window(function="row_number", arguments=(), type=BIGINT, partition_by=(p,), order_by=order) for p in parts
    )
    return WindowCalculation(table.leaf, tuple(item(10 + at, window) for at, window in enumerate(windows)))


def run(engine: Engine, relation: Relation, table: Table) -> list[tuple[Any, ...]]:
    batches = trio.run(engine.run_small, relation, [table.given], CONTEXT)
    return sorted(tuple(row.values()) for batch in batches for row in batch.to_pylist())


@pytest.mark.parametrize(("rows", "held_bytes"), [(0, 2**30), (50, 2**30), (20_000, 2**30), (20_000, 0)])
def test_many_windows_are_attached_to_their_rows(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, rows: int, held_bytes: int
) -> None:
    monkeypatch.setattr(engine, "held_bytes_max", lambda _context: held_bytes)
    table, count = make_table(rows), limits.SEPARATE_WINDOWS_MIN
    relation = add_windows(table, count)
    assert stages.ROW_POSITION in engine.explain(relation, [table.given], CONTEXT)
    assert run(engine, relation, table) == [
        (n, f"the text of row number {n}", *(n // divisor + 1 for divisor in range(2, count + 2))) for n in range(rows)
    ]


def test_no_query_of_a_deep_fragment_is_deep(engine: Engine) -> None:
    table = make_table(200)
    relation: Relation = table.leaf
    for level in range(40):
        number, text = map(reference, output_columns(relation))
        kept = Limit(Sort(relation, (SortKey(number, level % 2 == 1),)), lit(199 - level, BIGINT), None)
        relation = Aggregation(kept, (item(10 + 2 * level, number), item(11 + 2 * level, text)), ())
    queries = engine.explain(relation, [table.given], CONTEXT).split(";\n")
    assert max(query.count("(SELECT ") for query in queries) < limits.STAGE_DEPTH_MAX + 5
    assert [row[0] for row in run(engine, relation, table)] == list(range(20, 180))


@pytest.mark.parametrize("is_sorted", [False, True])
def test_deep_joins_are_no_stages_if_a_limit_needs_only_their_first_rows(engine: Engine, is_sorted: bool) -> None:
    first, *others = (Table(number, number, (BIGINT,), [(1,), (2,)]) for number in range(1, 60))
    relation: Relation = first.leaf
    for other in others:
        relation = Join("left", relation, other.leaf, call("op_=", first[0], other[0], result=BOOLEAN), None, True)
    relation = Limit(Sort(relation, (SortKey(first[0]),)) if is_sorted else relation, lit(1, BIGINT), None)
    sql = engine.explain(relation, [table.given for table in (first, *others)], CONTEXT)
    assert (stages.name_stage(0) in sql) == is_sorted


def test_a_stopped_fragment_plans_no_further_query(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    table, pull, pulled = make_table(50), stages._pull, list[object]()
    monkeypatch.setattr(stages, "_pull", lambda frame, status: pulled.append(None) or pull(frame, status))
    with pytest.raises(CrateError):
        engine._collect(add_windows(table, 50), [table.given], CONTEXT, FragmentStatus(lambda: len(pulled) >= 3))
    assert len(pulled) == 3
