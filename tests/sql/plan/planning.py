"""Plans statements against a sample cluster state, and provides a sample query of each shape."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column, Expression, OuterColumn, SortKey, Window
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Join,
    OutputColumn,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    ScanColumn,
    SetOperation,
    SystemScan,
    TableFunction,
    WindowCalculation,
    output_columns,
)
from cratepy.sql.analyzed_statements import AnalyzedQuery
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.planner import PlannedQuery, PlannerContext, plan_analyzed_query
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, TEXT, array_of
from tests.sql.plan.building import (
    Builder,
    aggregate,
    call,
    count_all,
    eq,
    gt,
    limit,
    lit,
    negated,
    order,
    where,
)


def unfolded(expressions: Sequence[Expression]) -> list[Expression]:
    """Return the expressions unchanged, as a fold function that evaluates nothing."""
    return list(expressions)


def planned(relation: Relation, cluster: ClusterState, rows: Mapping[str, int] | None = None) -> PlannedQuery:
    around = PlannerContext(
        state=cluster, handler_id="n1", fold=unfolded, estimates=Estimates(rows or {}, cluster.tables)
    )
    return plan_analyzed_query(AnalyzedQuery(relation=relation, columns=output_columns(relation)), around)


def plain_scan(b: Builder) -> Relation:
    return where(b.scan("ta"), gt(b["ta.a"], lit(1)))


def _projected(b: Builder) -> Relation:
    scan = b.scan("ta")
    return b.project(where(scan, gt(b["ta.a"], lit(1))), b["ta.id"])


def group(b: Builder) -> Relation:
    scan = b.scan("ta")
    items = b.item(count_all(), "n"), b.item(aggregate("avg", b["ta.x"], DOUBLE), "m")
    return b.group(scan, [b["ta.g"]], *items)


def top_groups(b: Builder) -> Relation:
    grouped = group(b)
    return limit(order(grouped, b["n"]), 3)


def _global(b: Builder) -> Relation:
    scan = b.scan("ta")
    return b.group(scan, [], b.item(aggregate("sum", b["ta.a"], BIGINT), "s"))


def _unsplittable(b: Builder) -> Relation:
    scan = b.scan("ta")
    return b.group(scan, [b["ta.g"]], b.item(aggregate("array_agg", b["ta.b"], array_of(TEXT)), "all"))


def _unsplittable_computed_key(b: Builder) -> Relation:
    scan = b.scan("ta")
    key = b.item(call("op_%", b["ta.g"], lit(2), to=INTEGER), "even")
    return Aggregation(scan, (key,), (b.item(aggregate("array_agg", b["ta.b"], array_of(TEXT)), "all"),))


def _distinct(b: Builder) -> Relation:
    scan = b.scan("ta")
    return b.group(scan, [b["ta.g"]], b.item(aggregate("count", b["ta.b"], BIGINT, distinct=True), "n"))


def equi_join(kind: str) -> Callable[[Builder], Relation]:
    def build(b: Builder) -> Relation:
        left, right = b.scan("ta"), b.scan("tb")
        joined = b.equal_join(left, right, "ta.id", "tb.ta_id", kind)
        return b.project(joined, b["ta.id"]) if kind in ("semi", "anti") else b.project(joined, b["ta.id"], b["tb.d"])

    return build


def _join_then_group(b: Builder) -> Relation:
    joined = b.equal_join(b.scan("ta"), b.scan("tb"), "ta.id", "tb.ta_id")
    return b.group(joined, [b["ta.id"]], b.item(count_all(), "n"))


def _three_joined(b: Builder) -> Relation:
    lower = b.equal_join(b.scan("ta"), b.scan("tb"), "ta.id", "tb.ta_id")
    return b.project(b.equal_join(lower, b.scan("tc"), "tb.id", "tc.tb_id"), b["ta.id"], b["tc.e"])


def _computed_keys(b: Builder) -> Relation:
    left, right = b.scan("ta"), b.scan("tb")
    on = eq(call("op_+", b["ta.id"], lit(1), to=INTEGER), b["tb.ta_id"])
    return b.project(Join("inner", left, right, on), b["ta.b"], b["tb.d"])


def _non_equi(b: Builder) -> Relation:
    left, right = b.scan("ta"), b.scan("tb")
    return b.project(Join("left", left, right, gt(b["ta.id"], b["tb.ta_id"])), b["ta.id"], b["tb.d"])


def _non_equi_full(b: Builder) -> Relation:
    left, right = b.scan("ta"), b.scan("tb")
    return b.project(Join("full", left, right, gt(b["ta.id"], b["tb.ta_id"])), b["ta.id"], b["tb.d"])


def _sorted(b: Builder) -> Relation:
    return order(b.scan("ta", "id", "a"), b["ta.a"])


def _top_n(b: Builder) -> Relation:
    return limit(_sorted(b), 5, 10)


def _limited(b: Builder) -> Relation:
    return limit(b.scan("ta", "id"), 5)


def _window(b: Builder) -> Relation:
    scan = b.scan("ta", "id", "g", "a")
    window = Window("row_number", (), INTEGER, (b["ta.g"],), (SortKey(b["ta.a"]),))
    return WindowCalculation(scan, (b.item(window, "r"),))


def _global_window(b: Builder) -> Relation:
    scan = b.scan("ta", "id", "a")
    return WindowCalculation(scan, (b.item(Window("row_number", (), INTEGER, (), (SortKey(b["ta.a"]),)), "r"),))


def _union_group(b: Builder) -> Relation:
    left, right = b.scan("ta", "g"), b.scan("tb", "c")
    union = SetOperation(kind="union_all", children=(left, right), columns=output_columns(left))
    return b.group(union, [b["ta.g"]], b.item(count_all(), "n"))


def _except(b: Builder) -> Relation:
    left, right = b.scan("ta", "id"), b.scan("tb", "id")
    return SetOperation(kind="except", children=(left, right), columns=output_columns(left))


def _in_subquery(b: Builder, *, is_negated: bool = False) -> Relation:
    left, right = b.scan("ta", "id", "a"), b.scan("tb", "ta_id")
    apply = Apply(kind="any", left=left, right=right, id=next(b.ids), name="in", operand=b["ta.id"], operator="op_=")
    value: Expression = Column(apply.id, "in", apply.type)
    return b.project(where(apply, negated(value) if is_negated else value), b["ta.id"])


def _not_in_subquery(b: Builder) -> Relation:
    return _in_subquery(b, is_negated=True)


def _exists(b: Builder) -> Relation:
    left, right = b.scan("ta", "id", "a"), b.scan("tb", "ta_id", "c")
    inner = where(right, eq(b["tb.ta_id"], OuterColumn(b["ta.id"].id, "id", INTEGER)), gt(b["tb.c"], lit(3)))
    apply = Apply(kind="exists", left=left, right=inner, id=next(b.ids), name="exists")
    return b.project(where(apply, Column(apply.id, "exists", apply.type)), b["ta.id"])


def _scalar_correlated(b: Builder) -> Relation:
    left, right = b.scan("ta", "id"), b.scan("tb", "ta_id", "c")
    inner = where(right, eq(b["tb.ta_id"], OuterColumn(b["ta.id"].id, "id", INTEGER)))
    total = b.group(inner, [], b.item(count_all(), "n"))
    apply = Apply(kind="scalar", left=left, right=total, id=next(b.ids), name="total", type=BIGINT)
    return b.project(apply, b["ta.id"], Column(apply.id, "total", BIGINT))


def _scalar_first(b: Builder) -> Relation:
    left, right = b.scan("ta", "id", "a"), b.scan("tb", "c")
    top = b.group(right, [], b.item(aggregate("max", b["tb.c"], INTEGER), "top"))
    apply = Apply(kind="scalar", left=left, right=top, id=next(b.ids), name="top", type=INTEGER)
    return b.project(where(apply, eq(b["ta.a"], Column(apply.id, "top", INTEGER))), b["ta.id"])


def _leftover(b: Builder) -> Relation:
    left, right = b.scan("ta", "id", "a"), b.scan("tb", "ta_id", "c")
    inner = where(right, gt(b["tb.ta_id"], OuterColumn(b["ta.id"].id, "id", INTEGER)))
    apply = Apply(kind="array", left=where(left, gt(b["ta.a"], lit(1))), right=b.project(inner, b["tb.c"]),
                  id=next(b.ids), name="all", type=array_of(INTEGER))  # fmt: skip
    return b.project(apply, b["ta.id"], Column(apply.id, "all", array_of(INTEGER)))


def _recursive(b: Builder) -> Relation:
    base = b.scan("ta", "id")
    columns = (OutputColumn(next(b.ids), "id", INTEGER),)
    reference = RecursiveReference("r", (OutputColumn(next(b.ids), "id", INTEGER),))
    step = Join("inner", reference, b.scan("tb", "id", "ta_id"),
                eq(Column(reference.columns[0].id, "id", INTEGER), b["tb.ta_id"]))  # fmt: skip
    return RecursiveQuery(name="r", base=base, step=b.project(step, b["tb.id"]), columns=columns, is_distinct=True)


def system_scan(name: str) -> Callable[[Builder], Relation]:
    def build(b: Builder) -> Relation:
        column = ScanColumn(next(b.ids), "id", TEXT, "id")
        return SystemScan(table=RelationName("sys", name), columns=(column,))

    return build


def _function_join(b: Builder) -> Relation:
    numbers = OutputColumn(next(b.ids), "i", INTEGER)
    function = TableFunction(function="generate_series", arguments=(lit(1), lit(3)), columns=(numbers,))
    scan = b.scan("ta", "id", "a")
    return Join("inner", scan, function, eq(b["ta.a"], Column(numbers.id, "i", INTEGER)))


CASES: dict[str, Callable[[Builder], Relation]] = {
    "scan": plain_scan,
    "projected_scan": _projected,
    "group": group,
    "top_groups": top_groups,
    "global_aggregation": _global,
    "unsplittable_aggregate": _unsplittable,
    "unsplittable_aggregate_computed_key": _unsplittable_computed_key,
    "distinct_aggregate": _distinct,
    **{f"{kind}_join": equi_join(kind) for kind in ("inner", "left", "right", "full", "semi", "anti")},
    "join_then_group": _join_then_group,
    "three_joined": _three_joined,
    "join_on_computed_key": _computed_keys,
    "non_equi_left_join": _non_equi,
    "non_equi_full_join": _non_equi_full,
    "sort": _sorted,
    "top_n": _top_n,
    "limit": _limited,
    "window": _window,
    "global_window": _global_window,
    "union_then_group": _union_group,
    "except": _except,
    "in_subquery": _in_subquery,
    "not_in_subquery": _not_in_subquery,
    "exists": _exists,
    "correlated_aggregate": _scalar_correlated,
    "scalar_subquery_first": _scalar_first,
    "leftover_apply": _leftover,
    "recursive": _recursive,
    "system_table_of_every_node": system_scan("nodes"),
    "system_table_of_the_cluster": system_scan("cluster"),
    "join_with_table_function": _function_join,
}
