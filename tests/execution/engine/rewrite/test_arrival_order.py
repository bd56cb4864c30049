"""Ordered aggregates collect no keys if their rows arrive in order, and are otherwise sorted by a kernel."""

from __future__ import annotations

import itertools
import random

import pytest
import trio

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rewrite.arrival_order import rely_on_arrival_order
from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.expressions import Call, SortKey, Window
from cratepy.model.plan.relations import Aggregation, ProjectSet, WindowCalculation
from cratepy.model.plan.walk import item_reference
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TEXT, array_of
from tests.execution.engine.tables import CONTEXT, Table, aggregate, item
from tests.sql.plan.test_order_readers import ROWS, optimized

SERIES = "generate_series(1, 1000000) s (g)"


@pytest.mark.parametrize(
    ("text", "in_memory", "with_spilling"),
    [
        (f"SELECT array_agg(g) FROM {SERIES}", True, True),
        (f"SELECT string_agg(g::text, ',') FROM {SERIES} WHERE g % 3 > 0", True, True),
        ("SELECT array_agg(g) FROM (SELECT generate_series(9, 1, -1) AS g) s", True, True),
        (f"SELECT array_agg(n) FROM {ROWS}, unnest(names) u (n)", True, True),
        (f"SELECT array_agg(n) FROM {ROWS}, unnest(names) u (n) GROUP BY oid", True, False),
        (f"SELECT row_number() OVER () FROM {SERIES} LIMIT 3", True, True),
        (f"SELECT row_number() OVER (ORDER BY g DESC) FROM {SERIES}", False, False),
        (f"SELECT array_agg(g ORDER BY g DESC) FROM {SERIES}", False, False),
        (f"SELECT array_agg(g), array_agg(g ORDER BY g::text) FROM {SERIES}", False, False),
        (f"SELECT array_agg(n ORDER BY place) FROM {ROWS}, unnest(names) WITH ORDINALITY u (n, place)", False, False),
    ],
)
def test_keys_are_dropped_only_if_rows_arrive_in_their_order(text: str, in_memory: bool, with_spilling: bool) -> None:
    plan = optimized(text)[0]
    assert (rely_on_arrival_order(plan, may_spill=False) is not None) == in_memory
    assert (rely_on_arrival_order(plan, may_spill=True) is not None) == with_spilling


def test_elements_of_many_batches_stay_in_order_without_keys(engine: Engine) -> None:
    rows = [(number % 3, [number, -number, 7]) for number in range(50_000)]
    table = Table(1, 1, (INTEGER, array_of(INTEGER)), rows)
    number = item(5, Window("row_number", (), BIGINT))
    element, position = item(6, Call("unnest", (table[1],), INTEGER)), item(7, POSITION)
    sets = ProjectSet(WindowCalculation(table.leaf, (number,)), (element, position))
    keys = (SortKey(item_reference(number)), SortKey(item_reference(position)))
    call = aggregate("array_agg", item_reference(element), result=array_of(INTEGER), order_by=keys)
    plan = Aggregation(sets, (item(9, table[0]),), (item(10, call),))
    batches = trio.run(engine.run_small, plan, [table.given], CONTEXT)
    found = {row["c9"]: row["c10"] for batch in batches for row in batch.to_pylist()}
    assert found == {group: [x for key, values in rows if key == group for x in values] for group in range(3)}


@pytest.mark.parametrize(("is_descending", "nulls_first"), list(itertools.product((False, True), repeat=2)))
def test_a_kernel_sorts_by_integer_keys(engine: Engine, is_descending: bool, nulls_first: bool) -> None:
    chance, keys = random.Random(0), (None, -(2**63), -1, 0, 2**63 - 1)
    rows = [(n % 5, chance.choice(keys), n, str(n) if n % 7 else None, n % 5 > 0) for n in range(40_000)]
    table = Table(1, 1, (INTEGER, BIGINT, INTEGER, TEXT, BOOLEAN), chance.sample(rows, len(rows)))
    order = (SortKey(table[1], is_descending, nulls_first), SortKey(table[2]))
    call = aggregate("array_agg", table[3], result=array_of(TEXT), order_by=order, filter=table[4])
    plan = Aggregation(table.leaf, (item(9, table[0]),), (item(10, call),))
    assert "ORDER BY" not in engine.explain(plan, [table.given], CONTEXT)
    batches = trio.run(engine.run_small, plan, [table.given], CONTEXT)
    rows.sort(key=lambda row: ((row[1] is None) != nulls_first, (row[1] or 0) * (-1 if is_descending else 1)))
    found = {row["c9"]: row["c10"] for batch in batches for row in batch.to_pylist()}
    assert found == {group: [row[3] for row in rows if row[0] == group and row[4]] for group in range(5)}
