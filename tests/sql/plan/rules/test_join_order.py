"""Tests which joins come first, when the written order is kept, and that the rows stay the same."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import QueryPlan
from cratepy.model.plan.relations import Join, Relation, Scan, children, output_columns
from cratepy.model.plan.walk import operators
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.explain import logical_text
from cratepy.sql.plan.rules.join_order import order_joins
from tests import effort
from tests.named_limits import limits
from tests.sql.plan.building import Builder, both, call, eq, gt, lit, state, where
from tests.sql.plan.planning import planned
from tests.sql.plan.random_relations import RelationGenerator
from tests.sql.plan.simulation import Cluster, multiset

#: ta is small, tb refers to it and is larger, tc refers to tb and is the largest.
SIZES = {"uuid-ta": 100, "uuid-tp": 1_000, "uuid-tb": 10_000, "uuid-tc": 1_000_000}
KNOWN = Estimates(SIZES, state().tables)


def order(relation: Relation) -> str:
    """Format the join order of a relation, such as ``((ta tb) × tc)``."""
    if isinstance(relation, Scan):
        return relation.table.name
    if not isinstance(relation, Join):
        return order(children(relation)[0])
    sign = {"cross": " × ", "inner": " "}.get(relation.kind, f" {relation.kind} ")
    return f"({order(relation.left)}{sign}{order(relation.right)})"


def joined(b: Builder, *tables: str) -> Relation:
    """Return the cross join of these tables.

    A table may occur several times under aliases such as ``ta`` and ``ta2``.
    """
    result: Relation = b.scan(tables[0][:2], alias=tables[0])
    for name in tables[1:]:
        result = Join("cross", result, b.scan(name[:2], alias=name), None)
    return result


def on(relation: Relation, *predicates: Expression) -> Relation:
    assert isinstance(relation, Join)
    return Join("inner", relation.left, relation.right, both(*predicates))


def test_the_join_with_the_fewest_rows_comes_first() -> None:
    b = Builder()
    tc, tb, ta = b.scan("tc"), b.scan("tb"), where(b.scan("ta"), eq(b["ta.id"], lit(7)))
    written = b.equal_join(b.equal_join(tc, tb, "tc.tb_id", "tb.id"), ta, "tb.ta_id", "ta.id")
    found = order_joins(written, KNOWN)
    assert order(written) == "((tc tb) ta)"
    assert order(found) == "(tc (tb ta))"
    assert output_columns(found) == output_columns(written)


def test_explain_shows_the_order_and_the_rule() -> None:
    b = Builder()
    tc, tb, ta = b.scan("tc"), b.scan("tb"), where(b.scan("ta"), eq(b["ta.id"], lit(7)))
    query = planned(b.equal_join(b.equal_join(tc, tb, "tc.tb_id", "tb.id"), ta, "tb.ta_id", "ta.id"), state(), SIZES)
    assert "order_joins" in [step.rule for step in query.optimized.steps]
    lines = [line for line in logical_text(query.plan, query.optimized).split("\n") if "Collect" in line]
    depths = {line.split("doc.")[1][:2]: line.index("Collect") for line in lines}
    assert depths["tc"] < depths["tb"] == depths["ta"]


def test_equi_joins_come_before_cross_products_and_the_smallest_tables_are_crossed_first() -> None:
    b = Builder()
    written = on(joined(b, "tc", "tp", "ta", "ta2", "tb"), eq(b["tb.id"], b["tc.tb_id"]))
    assert order(order_joins(written, KNOWN)) == "((tc tb) × (tp × (ta × ta)))"


def test_a_non_equi_join_comes_before_a_cross_product() -> None:
    b = Builder()
    written = on(joined(b, "ta", "tb", "tp"), gt(b["ta.a"], b["tp.p"]))
    assert order(order_joins(written, KNOWN)) == "((ta tp) × tb)"


def test_an_outer_join_is_not_taken_apart() -> None:
    b = Builder()
    outer = b.equal_join(b.scan("tc"), b.scan("tb"), "tc.tb_id", "tb.id", "left")
    product = Join("cross", outer, b.scan("tp"), None)
    written = Join("inner", product, b.scan("ta"), eq(b["ta.id"], b["tb.ta_id"]))
    assert order(order_joins(written, KNOWN)) == "(((tc left tb) ta) × tp)"


def test_the_written_order_stays_if_there_is_little_to_gain() -> None:
    b = Builder()
    tb, tp, ta = b.scan("tb"), b.scan("tp"), b.scan("ta")
    star = b.equal_join(b.equal_join(tb, tp, "tb.c", "tp.id"), ta, "tb.ta_id", "ta.id")
    assert order_joins(star, KNOWN) is star


def test_the_written_order_stays_if_the_size_of_a_table_is_not_known() -> None:
    b = Builder()
    tc, tb, ta = b.scan("tc"), b.scan("tb"), where(b.scan("ta"), eq(b["ta.id"], lit(7)))
    written = b.equal_join(b.equal_join(tc, tb, "tc.tb_id", "tb.id"), ta, "tb.ta_id", "ta.id")
    assert order_joins(written) is written
    assert order_joins(written, Estimates({"uuid-ta": 100, "uuid-tc": 1_000_000})) is written


def test_a_condition_that_can_raise_is_evaluated_last() -> None:
    b = Builder()
    written = joined(b, "ta", "ta2", "tb")
    risky = gt(call("/", b["ta.a"], b["ta2.a"], to=b["ta.a"].type), lit(1))
    found = order_joins(on(written, risky, eq(b["tb.ta_id"], b["ta.id"])), KNOWN)
    last = next(node for node in operators(found) if isinstance(node, Join))
    assert last.condition == risky


def test_many_joins_keep_all_conditions_when_few_candidate_pairs_are_considered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "JOIN_CANDIDATES_MAX", 2)
    b = Builder()
    names = [f"ta{number}" for number in range(40)]
    written = on(joined(b, *names), *(eq(b[f"{a}.id"], b[f"{c}.g"]) for a, c in pairwise(names)))
    found = [node for node in operators(order_joins(written, KNOWN)) if isinstance(node, Join)]
    assert len(found) == 39
    assert all(join.condition is not None for join in found)


def _random_joins(seed: int) -> Relation:
    """Up to six tables, some joined by outer joins, with equalities, other conditions and products between them."""
    chance = random.Random(seed)
    maker = RelationGenerator(chance)
    result = maker.scan()
    for _ in range(chance.randint(2, 5)):
        right = maker.scan() if chance.random() < 0.8 else maker.joined(0)
        kind = chance.choice(["inner", "inner", "inner", "cross", "left"])
        condition: Expression | None = None
        if kind != "cross":
            condition = eq(_key(chance, result), _key(chance, right))
            if chance.random() < 0.3:
                condition = both(condition, gt(maker.column(result), maker.column(right)))
        result = Join(kind, result, right, condition)
        if sum(isinstance(node, Join) and node.kind == "cross" for node in operators(result)) == 2:
            break
    return result


def _key(chance: random.Random, relation: Relation) -> Column:
    return chance.choice([Column(c.id, c.name, c.type) for c in output_columns(relation) if c.name.endswith("id")])


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=16))
def test_joins_in_any_order_give_the_same_rows(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every tree is reordered, whatever the estimated gain."""
    monkeypatch.setattr(limits, "JOIN_ORDER_GAIN_MIN", 0)
    written = _random_joins(seed)
    wanted = multiset(Cluster(state()).answer(written))
    for nodes in (1, 3):
        plan = planned(written, state(nodes, 6), SIZES).plan
        assert isinstance(plan, QueryPlan)
        assert multiset(Cluster(state()).execute(plan)) == wanted
