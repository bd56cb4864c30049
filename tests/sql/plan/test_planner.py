"""Tests of the plans of each kind of statement, and of EXPLAIN output."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.errors import CrateError, NoMaster, ShardUnavailable, UnsupportedFeature
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.plans import (
    DeclarePlan,
    DeletePlan,
    ExplainPlan,
    InsertPlan,
    NoOperationPlan,
    QueryPlan,
    UpdatePlan,
    key_read,
)
from cratepy.model.plan.relations import Item, OutputColumn, Relation, output_columns
from cratepy.sql.analyzed_statements import (
    AnalyzedDeclare,
    AnalyzedDelete,
    AnalyzedDirect,
    AnalyzedExplain,
    AnalyzedInsert,
    AnalyzedQuery,
    AnalyzedStatement,
    AnalyzedUpdate,
)
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.planner import PlannedStatement, PlannerContext, plan_statement
from cratepy.types.data_types import INTEGER
from tests.sql.plan.building import Builder, both, eq, gt, lit, parameter, state, where
from tests.sql.plan.planning import unfolded

TA = RelationName("doc", "ta")


def _planned(statement: AnalyzedStatement, nodes: int = 3) -> PlannedStatement:
    estimates = Estimates({"uuid-ta": 1_000})
    return plan_statement(
        statement, PlannerContext(state=state(nodes), handler_id="n1", fold=unfolded, estimates=estimates)
    )


def _query(relation: Relation) -> AnalyzedQuery:
    return AnalyzedQuery(relation=relation, columns=output_columns(relation), tables=("uuid-ta",))


def _by_key() -> AnalyzedQuery:
    b = Builder()
    scan = b.scan("ta", "id", "a")
    return _query(where(scan, eq(b["ta.id"], parameter(0, INTEGER))))


def _by_scan() -> AnalyzedQuery:
    b = Builder()
    scan = b.scan("ta", "id", "a")
    return _query(b.project(where(scan, both(gt(b["ta.a"], lit(1)), gt(b["ta.id"], lit(2)))), b["ta.id"]))


def _insert(query: AnalyzedQuery | None) -> AnalyzedInsert:
    rows = None if query is not None else ((lit(1),),)
    return AnalyzedInsert(
        plan=InsertPlan(table_uuid="uuid-tc", table=RelationName("doc", "tc"), targets=("id",), rows=rows),
        query=query,
        columns=None,
    )


def _update(find: AnalyzedQuery) -> AnalyzedUpdate:
    return AnalyzedUpdate(
        table_uuid="uuid-ta", table=TA, find=find, assignments=(Item(3, "a", lit(1)),), generated=(), checks=(),
        returning=(), expects_version=False, columns=None,
    )  # fmt: skip


def _delete(find: AnalyzedQuery) -> AnalyzedDelete:
    return AnalyzedDelete(table_uuid="uuid-ta", table=TA, find=find, returning=(), expects_version=False, columns=None)


def test_a_query_has_its_columns_and_tables() -> None:
    planned = _planned(_by_scan())
    assert isinstance(planned.plan, QueryPlan)
    assert planned.plan.tables == ("uuid-ta",)
    assert planned.columns == planned.plan.columns


def test_insert_from_values_keeps_its_analyzed_plan_and_insert_from_a_query_gets_phases() -> None:
    statement = _insert(None)
    assert _planned(statement).plan is statement.plan
    plan = _planned(_insert(_by_key())).plan
    assert isinstance(plan, InsertPlan)
    assert isinstance(plan.query, QueryPlan)


def test_update_and_delete_find_rows_by_key_or_by_query() -> None:
    update = _planned(_update(_by_key())).plan
    assert isinstance(update, UpdatePlan)
    assert key_read(update.find) is not None
    delete = _planned(_delete(_by_scan())).plan
    assert isinstance(delete, DeletePlan)
    assert isinstance(delete.find, QueryPlan)


def test_a_cursor_holds_its_query() -> None:
    plan = _planned(AnalyzedDeclare(name="c", query=_by_scan(), is_holdable=True)).plan
    assert isinstance(plan, DeclarePlan)
    assert isinstance(plan.query, QueryPlan)
    assert plan.is_holdable


def test_a_statement_that_needs_no_planning_is_passed_through() -> None:
    columns = (OutputColumn(1, "x", INTEGER),)
    planned = _planned(AnalyzedDirect(plan=NoOperationPlan(), columns=columns, tag="SET"))
    assert planned.plan == NoOperationPlan()
    assert planned.columns == columns


def _explained(statement: AnalyzedStatement, **flags: bool) -> PlannedStatement:
    return _planned(AnalyzedExplain(statement=statement, **flags))


def test_explain_shows_the_tree_and_the_phases() -> None:
    planned = _explained(_by_scan(), shows_costs=True)
    assert isinstance(planned.plan, ExplainPlan)
    assert planned.columns is not None
    assert [column.name for column in planned.columns] == ["QUERY PLAN"]
    assert planned.plan.analyze is None
    assert planned.plan.lines == (
        (
            "Eval[id] (rows=90)\n"
            "  └ Collect[doc.ta | [id, a] | ((a > 1) AND (id > 2))] (rows=90)\n"
            "Phase 0 on n1, n2, n3: gather to phase 1\n"
            "  Eval[id]\n"
            "    └ Collect[doc.ta | [id, a] | ((a > 1) AND (id > 2))]\n"
            "Phase 1 on n1: to the client\n"
            "  Receive[phase 0 | id]",
        ),
    )


def test_explain_shows_a_read_by_key_as_a_get() -> None:
    plan = _explained(_by_key()).plan
    assert isinstance(plan, ExplainPlan)
    assert plan.lines == (("Get[doc.ta | id, a | DocKeys{$1} | (id = $1)]",),)


def test_explain_verbose_has_a_row_per_rule() -> None:
    planned = _explained(_by_scan(), is_verbose=True)
    assert isinstance(planned.plan, ExplainPlan)
    assert planned.columns is not None
    assert [column.name for column in planned.columns] == ["STEP", "QUERY PLAN"]
    assert [step for step, _ in planned.plan.lines] == [
        "Initial logical plan",
        "push_filters_down",
        "Final logical plan",
        "Phases",
    ]


def test_explain_analyze_carries_the_plan_to_run() -> None:
    plan = _explained(_by_scan(), is_analyze=True).plan
    assert isinstance(plan, ExplainPlan)
    assert isinstance(plan.analyze, QueryPlan)


def test_explain_of_writes_shows_how_rows_are_found() -> None:
    plan = _explained(_delete(_by_key())).plan
    assert isinstance(plan, ExplainPlan)
    assert plan.lines == (("Delete[doc.ta]\n  └ Get[doc.ta | id, a | DocKeys{$1} | (id = $1)]",),)


def test_explain_shows_an_insert_from_values_in_one_line() -> None:
    planned = _explained(_insert(None))
    assert isinstance(planned.plan, ExplainPlan)
    assert planned.plan.lines == (("InsertFromValues[doc.tc | id]",),)
    verbose = _explained(_insert(None), is_verbose=True).plan
    assert isinstance(verbose, ExplainPlan)
    assert verbose.lines == (("Final logical plan", "InsertFromValues[doc.tc | id]"),)
    assert planned.plan.analyze is None
    assert _explained(_insert(None), is_analyze=True).plan.analyze.plan == _insert(None).plan


def test_explain_of_anything_else_is_refused() -> None:
    with pytest.raises(UnsupportedFeature):
        _explained(AnalyzedDirect(plan=NoOperationPlan(), columns=None, tag="SET"))
    with pytest.raises(UnsupportedFeature):
        _explained(msgspec.structs.replace(_delete(_by_key()), refreshes=True), is_analyze=True)  # TRUNCATE


def test_the_same_statement_gives_the_same_plan() -> None:
    assert _planned(_by_scan()) == _planned(_by_scan())


@pytest.mark.parametrize(("master", "wanted"), [("n1", ShardUnavailable), (None, NoMaster)])
def test_a_write_to_an_unavailable_shard_raises_no_master_if_there_is_no_master(
    master: str | None, wanted: type[CrateError]
) -> None:
    around = PlannerContext(
        state=msgspec.structs.replace(state(3), nodes={}, master_id=master),
        handler_id="n1",
        fold=unfolded,
        estimates=Estimates({}),
    )
    with pytest.raises(wanted):
        plan_statement(_delete(_by_scan()), around)
    with pytest.raises(ShardUnavailable):
        plan_statement(_by_scan(), around)
