"""Tests of traversing and rebuilding expressions and relations."""

from __future__ import annotations

import gc
import sys
import weakref

import msgspec

from cratepy.model.plan.expressions import TRUE, Expression, InList, OuterColumn, conjuncts, disjuncts
from cratepy.model.plan.plans import key_read
from cratepy.model.plan.relations import Apply, Limit
from cratepy.model.plan.walk import (
    balance_chains,
    bind_outer_columns,
    column_ids,
    map_all_expressions,
    outer_columns,
    outer_references,
    replace_subexpressions,
    substitute,
    transform,
)
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.types.data_types import INTEGER
from tests.sql.plan.building import Builder, both, call, either, eq, gt, lit, state, where
from tests.sql.plan.planning import planned


def test_conjuncts_and_conjunction_are_inverse() -> None:
    b = Builder()
    b.scan("ta")
    parts = [eq(b["ta.a"], lit(i)) for i in range(3)]
    assert conjuncts(both(*parts)) == parts
    assert conjuncts(None) == conjuncts(TRUE) == []
    assert merge_predicates([]) is None
    assert merge_predicates([parts[0], parts[0]]) == parts[0]


def test_an_unchanged_expression_stays_the_same_object() -> None:
    b = Builder()
    b.scan("ta")
    predicate = both(eq(b["ta.a"], lit(1)), gt(b["ta.g"], lit(2)))
    assert transform(predicate, lambda node: node) is predicate
    assert substitute(predicate, {-1: lit(1)}) is predicate


def test_a_list_of_literals_is_kept_when_its_operand_changes() -> None:
    b = Builder()
    b.scan("ta")
    literals, mixed = (lit(1), lit(2)), (lit(1), b["ta.g"])
    assert substitute(InList(b["ta.a"], literals), {b["ta.a"].id: b["ta.g"]}) == InList(b["ta.g"], literals)
    assert substitute(InList(b["ta.a"], mixed), {b["ta.g"].id: lit(3)}) == InList(b["ta.a"], (lit(1), lit(3)))
    assert substitute(InList(b["ta.a"], ()), {b["ta.a"].id: lit(3)}) == InList(lit(3), ())
    assert column_ids(InList(b["ta.a"], mixed)) == {b["ta.a"].id, b["ta.g"].id}


def test_an_inner_apply_provides_its_own_outer_columns() -> None:
    b = Builder()
    left, right = b.scan("ta"), b.scan("tb")
    inner = where(right, eq(b["tb.id"], OuterColumn(b["ta.id"].id, "id", INTEGER)))
    assert outer_references(inner) == {b["ta.id"].id}
    assert outer_references(Apply(kind="exists", left=left, right=inner, id=99, name="e")) == frozenset()


def test_very_long_chains_need_no_deep_stack() -> None:
    b = Builder()
    scan = b.scan("ta")
    count = sys.getrecursionlimit() * 3
    keys: Expression = either(*(eq(b["ta.id"], lit(i)) for i in range(count)))
    assert len(disjuncts(balance_chains(keys))) == count
    plan = planned(b.project(where(scan, keys), b["ta.b"]), state(3)).plan
    read = key_read(plan)
    assert read is not None
    assert len(read.keys) == count
    tests = both(*(call("op_<>", b["ta.a"], lit(i)) for i in range(300)))
    planned(where(scan, tests), state(3))


def test_outer_columns_are_bound_in_limits_and_scan_filters_too() -> None:
    b = Builder()
    scan, outer = b.scan("ta"), OuterColumn(99, "x", INTEGER)
    tree = Limit(msgspec.structs.replace(scan, filter=eq(b["ta.a"], outer)), outer, None)
    assert outer_columns(tree) == {99: outer}
    bound = map_all_expressions(tree, lambda expression: bind_outer_columns(expression, {99: lit(7)}))
    assert bound == Limit(msgspec.structs.replace(scan, filter=eq(b["ta.a"], lit(7))), lit(7), None)


def test_a_rewrite_frees_its_replacements_without_a_garbage_collection() -> None:
    class Parameters:
        def replace(self, node: Expression) -> Expression | None:
            return lit(2) if node == lit(1) else None

    parameters = Parameters()
    held = weakref.ref(parameters)
    gc.disable()
    try:
        assert replace_subexpressions(gt(lit(1), lit(3)), parameters.replace) == gt(lit(2), lit(3))
        del parameters
        assert held() is None
    finally:
        gc.enable()
