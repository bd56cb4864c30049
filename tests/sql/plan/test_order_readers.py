"""Orders become sort keys only where they are read, and only in forms that all nodes know."""

from __future__ import annotations

import pytest

from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.relations import Limit, Relation, Sort, TableFunction, WindowCalculation
from cratepy.model.plan.walk import expressions_of, operators
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.sql.plan.optimizer import optimize
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from tests.sql.analyze.helpers import analysis

ROWS = "(SELECT current_schemas(oid > 0) AS names, oid FROM pg_class) t"


def optimized(text: str, level: int = PROTOCOL_LEVEL) -> list[Relation]:
    query = analysis(text, session=SessionView(target=make_target(level))).statement
    has_positions = level >= Capability.SET_POSITIONS
    return list(operators(optimize(query.relation, list, has_positions=has_positions).relation))  # type: ignore[union-attr]


def has_positions(plan: list[Relation]) -> bool:
    return any(POSITION in expressions_of(operator) for operator in plan)


@pytest.mark.parametrize(
    "text",
    [
        f"SELECT n FROM {ROWS}, LATERAL (SELECT n FROM unnest(names) u (n) LIMIT 1) x",
        f"SELECT array_agg(n) FROM {ROWS}, unnest(names) u (n) GROUP BY oid",
        f"SELECT place FROM {ROWS}, unnest(names) WITH ORDINALITY u (n, place)",
    ],
)
def test_an_earlier_node_gets_no_positions(text: str) -> None:
    assert has_positions(optimized(text))
    assert not has_positions(optimized(text, Capability.SET_POSITIONS - 1))


@pytest.mark.parametrize(
    "text",
    [
        "SELECT g FROM generate_series(1, 1000000000000) s (g) LIMIT 3",
        f"SELECT count(n) FROM {ROWS}, LATERAL (SELECT n FROM unnest(names) u (n)) x",
        f"SELECT unnest(names) FROM {ROWS} LIMIT 3",
        "SELECT relpages FROM pg_class UNION ALL SELECT 0 LIMIT 3",
    ],
)
def test_an_order_that_nothing_reads_costs_nothing(text: str) -> None:
    plan = optimized(text)
    assert not has_positions(plan)
    assert not any(isinstance(operator, Sort | WindowCalculation) for operator in plan)


def test_a_top_k_of_unnested_rows_does_not_number_the_table() -> None:
    plan = optimized(f"SELECT unnest(names) FROM {ROWS} ORDER BY oid LIMIT 3")
    assert has_positions(plan)
    assert not any(isinstance(operator, WindowCalculation) for operator in plan)


def test_a_limit_sorts_only_the_first_rows_of_each_ordered_branch() -> None:
    plan = optimized("SELECT g FROM generate_series(1, 1000000000000) s (g) UNION ALL SELECT 0 LIMIT 3")
    assert any(isinstance(operator, Sort) for operator in plan)
    assert any(isinstance(operator, Limit) and isinstance(operator.child, TableFunction) for operator in plan)
