"""Tests of physical plans on one node and on three, and of shards that cannot be read."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
import pytest

from cratepy.errors import ShardUnavailable
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.plans import KeyOutput, QueryPlan
from cratepy.model.plan.relations import (
    ExchangeInput,
    Join,
    Relation,
    output_columns,
)
from cratepy.model.plan.walk import operators
from cratepy.sql.plan.explain import logical_text, phases_text
from tests.sql.plan.building import (
    Builder,
    eq,
    lit,
    state,
)
from tests.sql.plan.planning import (
    CASES,
    equi_join,
    group,
    plain_scan,
    planned,
    top_groups,
)


def shown(relation: Relation, cluster: ClusterState, rows: Mapping[str, int] | None = None) -> str:
    query = planned(relation, cluster, rows)
    text = logical_text(query.plan, query.optimized)
    return f"{text}\n{phases_text(query.plan, cluster)}" if isinstance(query.plan, QueryPlan) else text


@pytest.mark.parametrize("name", CASES)
def test_plan_on_three_nodes(name: str, golden: Callable[[str, str], None]) -> None:
    golden(f"physical_{name}", shown(CASES[name](Builder()), state(3)))


@pytest.mark.parametrize("name", CASES)
def test_one_node_needs_no_exchange(name: str) -> None:
    plan = planned(CASES[name](Builder()), state(1)).plan
    if isinstance(plan, QueryPlan):
        for query in (plan, *(subplan.plan for subplan in plan.subplans)):
            assert [phase.nodes for phase in query.phases] == [("n1",)]


@pytest.mark.parametrize("name", CASES)
def test_phases_fit_together(name: str) -> None:
    """Every phase but the last is read by exactly one later phase, which expects the columns that are sent."""
    plan = planned(CASES[name](Builder()), state(3)).plan
    if not isinstance(plan, QueryPlan):
        return
    for query in (plan, *(subplan.plan for subplan in plan.subplans)):
        read: dict[int, int] = {}
        for phase in query.phases:
            assert phase.id == query.phases.index(phase)
            for node in operators(phase.relation):
                if isinstance(node, ExchangeInput) and node.is_keys:
                    assert KeyOutput(phase.id, node.columns[0].id) in query.phases[node.phase].key_outputs
                elif isinstance(node, ExchangeInput):
                    assert node.phase < phase.id
                    assert node.phase not in read
                    read[node.phase] = phase.id
                    assert output_columns(query.phases[node.phase].relation) == node.columns
        for phase in query.phases[:-1]:
            assert phase.output is not None
            assert phase.output.phase == read[phase.id]
        assert query.phases[-1].output is None
        assert query.phases[-1].nodes == ("n1",)
        assert output_columns(query.phases[-1].relation) == query.columns


def test_all_shards_on_another_node_are_read_there(golden: Callable[[str, str], None]) -> None:
    golden("physical_all_on_another_node", shown(top_groups(Builder()), state(3, only_on="n2")))


def test_small_side_is_broadcast(golden: Callable[[str, str], None]) -> None:
    rows = {"uuid-ta": 1_000, "uuid-tb": 3_000_000}
    golden("physical_broadcast_join", shown(equi_join("inner")(Builder()), state(3), rows))


@pytest.mark.parametrize(
    ("small", "large", "nodes", "is_broadcast"),
    [
        (80_000, 3_000_000, 3, True),
        (300_000, 10**9, 12, True),
        (200_000, 300_000, 12, False),  # Each node would receive more than its share of the large side.
        (5_000_000, 10**9, 3, False),  # The copies would not fit in memory.
    ],
)
def test_a_larger_side_is_broadcast_only_if_that_saves_much(
    small: int, large: int, nodes: int, is_broadcast: bool
) -> None:
    phases = shown(equi_join("inner")(Builder()), state(nodes, 12), {"uuid-ta": small, "uuid-tb": large})
    assert ("broadcast" in phases) == is_broadcast


def test_small_left_side_of_left_join_is_not_broadcast() -> None:
    """Every node would return its unmatched rows."""
    rows = {"uuid-ta": 1_000, "uuid-tb": 3_000_000}
    plan = planned(equi_join("left")(Builder()), state(3), rows).plan
    assert isinstance(plan, QueryPlan)
    assert "broadcast" not in phases_text(plan, state(3))


def test_groups_are_partitioned_only_if_there_may_be_many(golden: Callable[[str, str], None]) -> None:
    assert "hash by" not in shown(group(Builder()), state(3), {"uuid-ta": 100})
    assert "hash by" not in shown(group(Builder()), state(3))
    golden("physical_many_groups", shown(top_groups(Builder()), state(3), {"uuid-ta": 100_000_000}))


def _with_shard_2(**changes: Any) -> ClusterState:
    cluster = state(3)
    table = cluster.tables["uuid-ta"]
    routing = list(table.routing)
    copy = msgspec.structs.replace(routing[2].copies[0], **changes)
    routing[2] = msgspec.structs.replace(routing[2], copies=(copy,))
    table = msgspec.structs.replace(table, routing=tuple(routing))
    return msgspec.structs.replace(cluster, tables={**cluster.tables, "uuid-ta": table})


def test_shard_without_a_primary_is_an_error_that_names_it() -> None:
    with pytest.raises(ShardUnavailable, match=r"Shard 2 of table \[doc.ta\]"):
        planned(plain_scan(Builder()), _with_shard_2(state="unassigned", node_id=None))


def test_an_initializing_shard_is_read_on_its_node() -> None:
    as_usual = planned(plain_scan(Builder()), state(3)).plan
    assert planned(plain_scan(Builder()), _with_shard_2(state="initializing")).plan == as_usual


def test_primary_on_a_node_that_left_is_not_available() -> None:
    cluster = state(3)
    nodes = {name: node for name, node in cluster.nodes.items() if name != "n3"}
    with pytest.raises(ShardUnavailable):
        planned(plain_scan(Builder()), msgspec.structs.replace(cluster, nodes=nodes))


def test_other_tables_shards_do_not_matter() -> None:
    cluster = state(3)
    table = msgspec.structs.replace(
        cluster.tables["uuid-tb"],
        routing=tuple(msgspec.structs.replace(r, copies=()) for r in cluster.tables["uuid-tb"].routing),
    )
    damaged = msgspec.structs.replace(cluster, tables={**cluster.tables, "uuid-tb": table})
    assert planned(plain_scan(Builder()), damaged) == planned(plain_scan(Builder()), cluster)


def test_rows_are_not_partitioned_by_float_keys() -> None:
    """0.0 and -0.0 are equal and have different bits."""
    b = Builder()
    left, right = b.scan("ta"), b.scan("ta", alias="t2")
    joined = Join("inner", left, right, Call("op_=", (b["ta.x"], b["t2.x"]), eq(lit(1), lit(1)).type))
    assert "hash by" not in shown(joined, state(3))
