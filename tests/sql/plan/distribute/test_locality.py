"""Plans use the routing of their tables where that is valid, and return the same rows wherever the shards are."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.model.cluster.routing import shard_of
from cratepy.model.plan.plans import NO_STATEMENT, Gather, HashPartition, QueryPlan
from cratepy.model.plan.relations import Aggregation, Join, Limit, Relation, WindowCalculation
from cratepy.model.plan.walk import operators
from cratepy.plan_analysis.shard_pruning import prune_phases
from tests.sql.plan.distribute.clusters import (
    ALIGNED,
    LARGE,
    REPLICATED,
    RESIZED,
    ROWS,
    SCATTERED,
    UUIDS,
    analyze,
    in_turn,
    place,
    plan_of,
)
from tests.sql.plan.simulation import Cluster, multiset


def _count_in_first_phase(plan: QueryPlan, kind: type[Relation]) -> tuple[int, int]:
    """Return how many operators of a kind the first phase has, and how many the others have."""
    first, *others = (sum(isinstance(one, kind) for one in operators(phase.relation)) for phase in plan.phases)
    return first, sum(others)


def _is_finished_in_place(plan: QueryPlan) -> bool:
    """Return True if the plan has only one exchange, after which no rows are joined or grouped."""
    later = [_count_in_first_phase(plan, kind)[1] for kind in (Join, Aggregation, WindowCalculation)]
    return len(plan.phases) == 2 and isinstance(plan.phases[0].output, Gather) and not any(later)


IN_PLACE = (
    "SELECT k, count(*), array_agg(v) FROM strict GROUP BY k",
    "SELECT k, p, sum(v) FROM nullable WHERE k > 1 GROUP BY p, k",
    "SELECT k, count(*) AS n FROM parts GROUP BY k ORDER BY n, k LIMIT 4",
    "SELECT DISTINCT k FROM strict",
    "SELECT k, sum(v) OVER (PARTITION BY k ORDER BY v) FROM strict",
    "SELECT a.v, b.v FROM keyed a JOIN strict b ON a.k = b.k",
    "SELECT a.v, b.v FROM nullable a FULL JOIN keyed b ON a.k = b.k",
    "SELECT a.k, count(*) FROM nullable a JOIN parts b ON a.k = b.k GROUP BY a.k",
    "SELECT v FROM nullable a WHERE NOT EXISTS (SELECT 1 FROM strict b WHERE a.k = b.k AND b.v < 5)",
    "SELECT a.p, b.p FROM pairs a JOIN pairs b ON a.v = b.v AND a.k = b.k",
    "SELECT a.v, b.v FROM texts a LEFT JOIN texts b ON a.k = b.k",
)
EXCHANGED = (
    "SELECT k, count(*), array_agg(v) FROM nullable GROUP BY k",
    "SELECT k, count(*) AS n FROM nullable WHERE v > 2 GROUP BY k HAVING sum(v) > 9 ORDER BY n DESC, k LIMIT 4",
    "SELECT k, sum(v) OVER (PARTITION BY k ORDER BY v) FROM nullable",
    "SELECT a.k, count(*) FROM nullable a LEFT JOIN keyed b ON a.k = b.k GROUP BY a.k",
    "SELECT a.k, count(*) FROM keyed b RIGHT JOIN nullable a ON a.k = b.k GROUP BY a.k",
    "SELECT b.k, count(*) FROM keyed a LEFT JOIN strict b ON a.k = b.k GROUP BY b.k",
    "SELECT a.v, b.v FROM keyed a JOIN fewer b ON a.k = b.k",
    "SELECT a.v, b.v FROM keyed a JOIN strict b ON a.k = b.v",
    "SELECT a.p, b.p FROM pairs a JOIN pairs b ON a.k = b.v AND a.v = b.k",
    "SELECT k, count(*) FROM pairs GROUP BY k",
    "SELECT k, count(*) FROM floats GROUP BY k",
    "SELECT k, count(*) FROM made GROUP BY k",
)
OTHERS = (
    "SELECT k, p, count(*) FROM parts GROUP BY k, p",
    "SELECT a.v, b.v FROM parts a JOIN parts b ON a.k = b.k AND a.p = b.p WHERE a.p < 2",
    "SELECT a.v, b.v FROM parts a JOIN parts b ON a.k = b.k WHERE a.p = 0 AND b.p = 1",
    "SELECT count(*), sum(v) FROM parts WHERE k = 3",
    "SELECT p, count(*) FROM nullable WHERE k IN (2, 7, NULL) OR k = 1 GROUP BY p",
    "SELECT v FROM nullable WHERE k = 2 OR v = 4",
    "SELECT count(*), max(v) FROM strict WHERE k = 2 AND k = 3",
    "SELECT a.v, b.v FROM strict a LEFT JOIN strict b ON a.k = b.k AND b.k IN (1, 2) AND b.k > 2",
    "SELECT v FROM nullable WHERE k = 2 OR k IS NULL",
    "SELECT v FROM texts WHERE k = ANY (['3', '5']) ORDER BY v LIMIT 2",
    "SELECT v FROM strict WHERE k = 3 UNION ALL SELECT v FROM strict WHERE k = 6",
    "SELECT a.v, b.v FROM strict a JOIN nullable b ON a.p = b.p WHERE a.k = 1 AND b.k = 2",
    "SELECT a.v, b.v FROM strict a LEFT JOIN strict b ON a.k = b.k AND b.k = 5 WHERE a.k IN (5, 6)",
    "SELECT count(DISTINCT k), count(DISTINCT p), sum(DISTINCT k), count(*), max(v) FILTER (WHERE p = 1) FROM nullable",
    "SELECT p, count(DISTINCT k) FILTER (WHERE v > 9), count(DISTINCT k), sum(v) FROM fewer GROUP BY p",
    "SELECT count(DISTINCT k), count(DISTINCT p), count(*) FROM nullable WHERE v < 0",
    "SELECT sum(v) OVER (), sum(v) OVER (PARTITION BY p), sum(p) OVER (PARTITION BY v % 4), v FROM nullable",
)


@pytest.mark.parametrize("sql", IN_PLACE + EXCHANGED + OTHERS)
def test_rows_do_not_depend_on_where_the_shards_are(sql: str) -> None:
    wanted = multiset(Cluster(ALIGNED, ROWS).answer(analyze(sql).relation))
    for state, sizes in ((ALIGNED, LARGE), (REPLICATED, {}), (SCATTERED, LARGE), (RESIZED, LARGE)):
        plan = plan_of(sql, state, sizes)
        for source in (source for phase in plan.phases for source in phase.shards):
            for number in source.shards:
                copies = state.tables[source.table_uuid].routing[number].copies
                assert source.node_id in [copy.node_id for copy in copies if copy.state == "started"]
        assert multiset(Cluster(state, ROWS).execute(plan)) == wanted


@pytest.mark.parametrize("sql", IN_PLACE)
def test_work_on_the_routing_column_needs_no_exchange(sql: str) -> None:
    assert _is_finished_in_place(plan_of(sql, ALIGNED))
    assert not _is_finished_in_place(plan_of(sql, ALIGNED, closed="colocation"))


@pytest.mark.parametrize("sql", EXCHANGED)
def test_rows_that_may_be_on_several_nodes_are_exchanged(sql: str) -> None:
    assert not _is_finished_in_place(plan_of(sql, ALIGNED))


def test_copies_are_chosen_so_that_equal_shards_meet() -> None:
    sql = "SELECT a.v, b.v FROM keyed a JOIN strict b ON a.k = b.k"
    assert _is_finished_in_place(plan_of(sql, REPLICATED))
    assert not _is_finished_in_place(plan_of(sql, REPLICATED, closed="replica_reads"))


def test_partitions_with_different_layouts_are_grouped_in_place_only_with_their_partition_column() -> None:
    assert _is_finished_in_place(plan_of("SELECT k, p, count(*) FROM parts GROUP BY k, p", RESIZED))
    assert not _is_finished_in_place(plan_of("SELECT k, count(*) FROM parts GROUP BY k", RESIZED))


def test_only_the_null_group_of_a_nullable_routing_column_is_exchanged_and_each_node_cuts() -> None:
    nulls, rest, _ = plan_of("SELECT k, count(*) FROM nullable GROUP BY k ORDER BY 2 LIMIT 3", ALIGNED).phases
    assert isinstance(nulls.output, HashPartition)
    assert "op_isnull" in repr(nulls.relation)
    assert rest.shards == nulls.shards
    assert any(isinstance(operator, Limit) for operator in operators(rest.relation))


@pytest.mark.parametrize("key", range(6))
def test_filter_on_the_routing_column_reaches_one_node(key: int) -> None:
    shard = shard_of(str(key), ALIGNED.tables[UUIDS["strict"]].definition)
    (node,) = in_turn("", shard)
    sql = "SELECT p, count(*) FROM strict WHERE k = {} GROUP BY p ORDER BY p"
    generic = plan_of(sql.format("$1"), ALIGNED).phases
    assert generic[0].nodes == ("n1", "n2", "n3")
    with_parameter = prune_phases(generic, ALIGNED, replace(NO_STATEMENT, parameters=(key,)))
    for phases in (plan_of(sql.format(key), ALIGNED).phases, with_parameter):
        assert [phase.nodes for phase in phases] == [(one,) for one in dict.fromkeys((node, "n1"))]
        assert [source.shards for source in phases[0].shards] == [(shard,)]


@pytest.mark.parametrize("condition", ["NOT k <> 3", "k = 3.0", "(3 = k) IS TRUE", "k IN (1, 2, 3) AND k > 2"])
def test_other_spellings_of_a_routing_value_reach_the_same_shard(condition: str) -> None:
    found, wanted = (plan_of(f"SELECT v FROM strict WHERE {one}", ALIGNED).phases[0] for one in (condition, "k = 3"))
    assert found.shards == wanted.shards


def test_parameter_that_selects_a_partition_leaves_out_the_other_nodes() -> None:
    state = place(lambda uuid, _: [{"part-0": "n2", "part-1": "n3"}.get(uuid, "n1")])
    generic = plan_of("SELECT v FROM parts WHERE p = $1", state).phases
    assert prune_phases(generic, state, replace(NO_STATEMENT, parameters=(1,)))[0].nodes == ("n3",)


@pytest.mark.parametrize("table", ["made", "floats"])
def test_routing_columns_that_do_not_determine_the_shard_prune_nothing(table: str) -> None:
    assert len(plan_of(f"SELECT v FROM {table} WHERE k = 0", ALIGNED).phases[0].shards) == 3


@pytest.mark.parametrize("sql", [OTHERS[-4], OTHERS[-3]])
def test_several_distinct_aggregates_are_spread_by_their_arguments(sql: str) -> None:
    first = plan_of(sql, ALIGNED).phases[0]
    assert isinstance(first.output, HashPartition)
    assert len(first.output.keys) >= 2


def test_each_window_is_spread_by_its_own_keys() -> None:
    outputs = [type(phase.output) for phase in plan_of(OTHERS[-1], ALIGNED).phases]
    assert outputs == [HashPartition, HashPartition, Gather, type(None)]
