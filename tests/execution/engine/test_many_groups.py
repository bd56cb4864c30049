"""Compares the aggregates that kernels compute for all groups at once with the Python collectors."""

from __future__ import annotations

import re
from typing import Any

import pytest
from msgspec.structs import replace

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rendering import aggregates
from cratepy.execution.engine.rewrite import held_rows
from cratepy.functions.aggregate.collectors import make_collector
from cratepy.functions.scalar.enums_and_composites import DECLARATIONS
from cratepy.model.plan.expressions import FALSE, TRUE, Aggregate, Cast, Literal, SortKey
from cratepy.model.plan.relations import Aggregation
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTERVAL,
    NUMERIC,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    array_of,
    row_of,
)
from cratepy.types.numeric_bounds import bounded_result
from cratepy.types.ordering import order_key
from cratepy.types.user_type_values import format_composite
from tests.execution.engine.mixed_rows import (
    DAYS,
    FLAG,
    FLOAT,
    GROUP,
    HUGE,
    ID,
    MIXED,
    NUMBER,
    PRICE,
    SMALL,
    SPAN,
    TIME,
    WORD,
    WORDS,
)
from tests.execution.engine.tables import CONTEXT, TABLES, item, lit, ordered, rows
from tests.execution.engine.window.test_batched_windows import nearly

ORDERED = (WORD, PRICE, NUMBER, TIME, DAYS, FLAG, HUGE)
DIRECTIONS = ((False, False), (True, True))
CALLS = [
    *(Aggregate("count", (value,), BIGINT, True) for value in (*ORDERED, FLOAT)),
    *(Aggregate(name, (SPAN,), INTERVAL) for name in ("sum", "_postgres_sum", "avg", "min", "max")),
    *(Aggregate("any_value", (value,), value.type) for value in (SPAN, WORDS)),
    *(Aggregate("median", (value,), DOUBLE) for value in (PRICE, HUGE, ID)),
    *(
        Aggregate(name, (SPAN, lit([0.3, None, 1.0], array_of(DOUBLE)), is_descending), array_of(INTERVAL))
        for name in ("percentile_cont", "percentile_disc")
        for is_descending in (FALSE, TRUE)
    ),
    *(
        Aggregate("array_agg", (value,), array_of(value.type), True, order_by=(SortKey(value, *direction),))
        for value in ORDERED
        for direction in DIRECTIONS
    ),
    *(
        Aggregate("array_agg", (ID,), array_of(ID.type), order_by=(SortKey(key, *direction), SortKey(ID)))
        for key in (*ORDERED, FLOAT)
        for direction in DIRECTIONS
    ),
    Aggregate("string_agg", (WORD, lit(",", TEXT)), TEXT, True, order_by=(SortKey(WORD),)),
]


@pytest.fixture(autouse=True)
def _as_if_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(TABLES, MIXED.leaf.phase, MIXED)
    monkeypatch.setattr(held_rows, "HELD_ROWS_MIN", 0)
    monkeypatch.delattr(aggregates, "_python_kernel")


def collect(call: Aggregate, group: list[Any]) -> Any:
    def rank(row: Any, column: Any) -> Any:
        return (True,) if (value := row[column.id - 1]) is None else (False, order_key(value, column.type))

    if call.is_distinct:
        group = [*{rank(row, call.arguments[0]): row for row in group}.values()]
    for key in reversed(call.order_by):
        group = sorted(group, key=lambda row: rank(row, key.expression), reverse=key.is_descending)
    columns = ([a.value if isinstance(a, Literal) else row[a.id - 1] for row in group] for a in call.arguments)
    return make_collector(call.function, tuple(argument.type for argument in call.arguments), call.type)(*columns)


@pytest.mark.parametrize("condition", [None, FLAG, FALSE])
def test_results(engine: Engine, condition: Any) -> None:
    items = tuple(item(number, replace(call, filter=condition)) for number, call in enumerate(CALLS, 50))
    found = rows(engine, Aggregation(MIXED.leaf, (item(40, GROUP),), items))
    kept = [row for row in MIXED.rows if condition is None or (condition == FLAG and row[FLAG.id - 1])]
    assert len(found) == len({row[1] for row in MIXED.rows})
    for group, *results in found:
        for call, result in zip(CALLS, results, strict=True):
            assert result == collect(call, [row for row in kept if row[1] == group]), call


@pytest.mark.parametrize(("groups", "is_listed"), [(0, True), (50, True), (0.5, False)])
def test_only_many_groups_are_listed(engine: Engine, groups: float, is_listed: bool) -> None:
    relation = Aggregation(MIXED.leaf, (item(40, GROUP),), (item(50, CALLS[0]),), likely_rows=groups)
    assert ("DISTINCT" not in engine.explain(relation, [MIXED.given], CONTEXT)) == is_listed


def test_covariances_and_distinct_sums_agree_with_those_of_the_engine(engine: Engine) -> None:
    ids, huge = (Cast(value, DOUBLE, is_implicit=True) for value in (ID, HUGE))
    calls = Aggregate("covar_samp", (ids, FLOAT), DOUBLE, filter=FLAG), Aggregate("covar_pop", (huge, ids), DOUBLE)
    calls += Aggregate("sum", (SMALL,), BIGINT, True, FLAG), Aggregate("avg", (SMALL,), DOUBLE, True, FLAG)
    calls += tuple(
        Aggregate(name, (PRICE,), bounded_result(name, (PRICE.type,), NUMERIC), True) for name in ("sum", "avg")
    )
    relation = Aggregation(MIXED.leaf, (item(40, GROUP),), tuple(map(item, range(50, 60), calls)))
    assert not re.search("covar|DISTINCT", engine.explain(relation, [MIXED.given], CONTEXT))
    expected = ordered(rows(engine, replace(relation, likely_rows=0.5)))
    assert [*map(list, ordered(rows(engine, relation)))] == [*map(nearly, expected)]


def test_the_kernel_for_distinct_rows_writes_them_as_the_row_function_does() -> None:
    kinds = (TEXT, BIGINT, TIMESTAMP, TIMESTAMPTZ, DATE, BOOLEAN)
    texts = ["", "NULL", "a b", *map(chr, (*range(1, 256), 0x2003, 0x2028, 0x3000))]
    given = [(None,) * 6, *((text, -n, n * 500, -n * 10**9, n * 86_400_000, n > 9) for n, text in enumerate(texts))]
    (declaration,) = (found for found in DECLARATIONS if found.name == "_row")
    found = declaration.arrow(kinds, row_of(kinds))(*map(to_arrow, map(list, zip(*given, strict=True)), kinds))
    assert not found.needs_fallback[:4].any()
    for row, text, is_left in zip(given, found.values.to_pylist(), found.needs_fallback, strict=True):
        assert is_left or text == format_composite(row, row_of(kinds))
