"""Compares sums, averages and variances of numerics of unknown size with the Python collectors."""

from __future__ import annotations

from decimal import Decimal
from random import Random
from typing import Any

import pytest

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rendering.decimals import rewrite_as_decimal
from cratepy.execution.engine.window.frame_sizes import with_frame_sizes
from cratepy.execution.engine.window.window_stages import split_windows
from cratepy.functions.aggregate import collectors, numeric_ranges
from cratepy.functions.aggregate.collectors import make_collector
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Branch, Call, Case, Cast, FrameBound, SortKey, Window, WindowFrame
from cratepy.model.plan.relations import Aggregation, WindowCalculation
from cratepy.types.data_types import BOOLEAN, DOUBLE, INTEGER, NUMERIC, numeric
from cratepy.types.values import exact_sum, numeric_text
from tests.execution.engine.tables import CONTEXT, TABLES, Table, aggregate, item, lit, rows

LONG = ["1" + "0" * 48, "-0." + "0" * 80 + "7"]
RESULTS = {"sum": NUMERIC, "avg": NUMERIC, "stddev_samp": NUMERIC, "stddev_pop": NUMERIC, "var_samp": DOUBLE}


@pytest.fixture
def table(monkeypatch: pytest.MonkeyPatch) -> Table:
    """Return rows of a number, a group, a numeric and a condition. The first groups have the odd values."""
    chance = Random(1)
    pairs = [(0, None), (1, LONG[0]), (2, LONG[1]), (2, "5"), (2, "6"), (2, "7"), *[(3, "9" * 48 + "." + "9" * 80)] * 2]
    for _ in range(600):
        number = Decimal(f"{chance.randint(-(10**18), 10**18)}e-{chance.choice([0, 2, 17, 40])}")
        pairs.append((chance.randrange(4, 90), chance.choice([None, "0", *[numeric_text(number)] * 8])))
    given = [(number, *pair, number % 9 != 8) for number, pair in enumerate(pairs)]
    monkeypatch.setitem(TABLES, 99, Table(99, 1, (INTEGER, INTEGER, NUMERIC, BOOLEAN), given))
    monkeypatch.setattr(numeric_ranges, "SLICE_ROWS", 128)
    return TABLES[99]


def collect(name: str, given: list[Any]) -> Any:
    return make_collector(name, (NUMERIC,), RESULTS[name])([value for *_, value, counts in given if counts])


def test_groups(engine: Engine, table: Table) -> None:
    calls = (aggregate(name, table[2], result=kind, filter=table[3]) for name, kind in RESULTS.items())
    items = tuple(item(number, call) for number, call in enumerate(calls, 50))
    found = rows(engine, Aggregation(table.leaf, (item(40, table[1]),), items))
    assert len(found) == len({row[1] for row in table.rows})
    for group, *results in found:
        assert results == [collect(name, [row for row in table.rows if row[1] == group]) for name in RESULTS]


def test_only_the_long_numbers_of_a_sum_reach_python(
    engine: Engine, table: Table, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected, seen = collect("sum", table.rows), []
    monkeypatch.setattr(collectors, "exact_sum", lambda values: seen.extend(values) or exact_sum(values))
    total = item(50, aggregate("sum", table[2], result=NUMERIC, filter=table[3]))
    assert rows(engine, Aggregation(table.leaf, (), (total,))) == [(expected,)]
    assert seen == LONG


@pytest.mark.parametrize("is_streaming", [False, True])
@pytest.mark.parametrize("preceding", [None, 1])
def test_windows(
    engine: Engine, table: Table, monkeypatch: pytest.MonkeyPatch, preceding: int | None, is_streaming: bool
) -> None:
    if is_streaming:
        for step in (with_frame_sizes, split_windows):
            streaming = lambda *given, step=step, **named: step(*given, **named | {"prefers_streaming": True})  # noqa: E731
            monkeypatch.setattr(f"cratepy.execution.engine.engine.{step.__name__}", streaming)
    frame = preceding and WindowFrame("rows", FrameBound("preceding", lit(preceding)), FrameBound("current_row"))
    names, over = ("sum", "avg"), ((table[1],), (SortKey(table[0]),), frame, table[3])
    items = tuple(item(number, Window(name, (table[2],), NUMERIC, *over)) for number, name in enumerate(names, 50))
    found = rows(engine, WindowCalculation(table.leaf, items))
    assert len(found) == len(table.rows)
    for number, group, _, _, *results in found:
        earlier = [row for row in table.rows[: number + 1] if row[1] == group]
        assert results == [collect(name, earlier[-preceding - 1 :] if preceding else earlier) for name in names]


@pytest.mark.parametrize("divide", ["op_/", "_postgres_divide"])
@pytest.mark.parametrize("count", [5, 200])
def test_a_sum_of_decimals_equals_that_of_the_numerics(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, divide: str, count: int
) -> None:
    chance = Random(1)
    given = [("99999.99", "0.01", "9" * 38, True), ("-0.05", "2.00", "1", False), (None, "1.00", None, None)]
    given += [(f"{chance.uniform(-999, 999):.2f}", f"{chance.uniform(1, 9):.2f}", "3", True) for _ in range(count)]
    monkeypatch.setitem(TABLES, 99, table := Table(99, 1, (numeric(7, 2), numeric(3, 2), numeric(38), BOOLEAN), given))

    def call(name: str, *arguments: Any) -> Call:
        return Call(name, tuple(lit(one, NUMERIC) if isinstance(one, str) else one for one in arguments), NUMERIC)

    half, ratio = call(divide, table[0], "2"), call(divide, Cast(table[0], NUMERIC), table[1])
    known = [half, call(divide, table[0], "-0.016"), call("round", ratio, lit(2)), call("round", ratio, lit(30))]
    known += [call("round", table[0], lit(1)), call("op_*", call("trunc", half, lit(1)), known[2])]
    known.append(Case((Branch(table[3], half),), lit("1000000.5", NUMERIC), NUMERIC))
    unknown = [ratio, call(divide, table[0], "3"), call(divide, table[2], "8"), call("trunc", ratio, lit(2))]
    assert list(filter(rewrite_as_decimal, known + unknown)) == known
    items = tuple(item(at, aggregate("sum", value, result=NUMERIC)) for at, value in enumerate(known + unknown, 50))
    for value, total in zip(known + unknown, rows(engine, Aggregation(table.leaf, (), items))[0], strict=True):
        terms = [evaluate_expression(value, dict(enumerate(row, 1)), CONTEXT) for row in given]
        assert total == numeric_text(exact_sum(filter(None, terms)))
