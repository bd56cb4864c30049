"""Joins move few rows, and return the same rows for any sizes of their tables and places of their shards."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from cratepy.model.plan.plans import Broadcast, HashPartition, SkewedKeys
from cratepy.model.plan.relations import Join, Scan, SetOperation
from cratepy.model.plan.walk import operators
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.plan.explain import phases_text
from tests import effort
from tests.sql.plan.distribute.clusters import (
    ALIGNED,
    REPLICATED,
    RESIZED,
    ROWS,
    SCATTERED,
    UUIDS,
    analyze,
    at_random,
    place,
    plan_of,
)
from tests.sql.plan.simulation import Cluster, multiset

EVERYWHERE = place(at_random(3))
#: Each table is on other nodes, and some on only two.
UNEVEN = place(lambda uuid, shard: [f"n{(shard % (2 + sum(uuid.encode()) % 2) + sum(uuid.encode())) % 3 + 1}"])
_CLOSED = "key_reads, lookup_joins"
_NUMBER_TABLES = ("keyed", "strict", "nullable", "fewer", "pairs", "parts", "made")


def _plan(sql, state=ALIGNED, **sizes):
    return plan_of(sql, state, {UUIDS[name]: rows for name, rows in sizes.items()}, _CLOSED)


def _list_exchanges(sql, state=ALIGNED, **sizes):
    """Return what EXPLAIN says of each phase that sends rows, without the last one."""
    lines = phases_text(_plan(sql, state, **sizes), state).splitlines()
    return [line.split(": ")[1].split(" to phase")[0] for line in lines if line.startswith("Phase")][:-2]


def _list_filtered_tables(plan):
    filters = (step for phase in plan.phases for step in operators(phase.relation) if isinstance(step, Join))
    scans = (scan for join in filters if join.is_key_filter for scan in operators(join.left) if isinstance(scan, Scan))
    return sorted({scan.table.name for scan in scans})


@pytest.mark.parametrize(
    "rows",
    [
        "SELECT DISTINCT l.v, {} AS m FROM strict l LEFT JOIN nullable r ON r.v = l.v",
        "SELECT DISTINCT v, {} AS m FROM strict l WHERE NOT EXISTS (SELECT FROM nullable r WHERE r.v = l.v)",
    ],
)
def test_keys_take_no_partners_away_below_an_expression_that_may_fail(rows):
    def list_filtered(value):
        sql = f"SELECT m FROM ({rows.format(value)}) z JOIN keyed a ON a.v = z.v WHERE a.k % 1000 = 3"
        return _list_filtered_tables(plan_of(sql, ALIGNED, {}, _CLOSED))

    column = "coalesce(r.k, 0)" if "LEFT JOIN" in rows else "l.k"
    assert list_filtered(column) == ["nullable", "strict"]
    assert list_filtered(f"100 / {column}") == ["strict"]


@pytest.mark.parametrize(("value", "filtered"), [("max(k)", {Scan}), ("100 / max(k)", {SetOperation})])
def test_keys_filter_a_union_as_a_whole_if_a_part_of_a_group_may_fail(value, filtered):
    rows = f"SELECT v, {value} AS m FROM (SELECT v, k FROM strict UNION ALL SELECT v, k FROM nullable) u GROUP BY v"
    plan = plan_of(f"SELECT m FROM ({rows}) z JOIN keyed a ON a.v = z.v WHERE a.k % 1000 = 3", ALIGNED, {}, _CLOSED)
    joins = (step for phase in plan.phases for step in operators(phase.relation) if isinstance(step, Join))
    assert {type(join.left) for join in joins if join.is_key_filter} == filtered


def test_only_the_side_moves_that_is_not_routed_by_the_key():
    sql = "SELECT a.v, b.k FROM keyed a JOIN strict b ON a.k = b.v"
    assert _list_exchanges(sql, keyed=9_000_000, strict=2_000_000) == ["route by v"]


def test_smaller_of_two_routed_tables_moves_if_their_shards_differ():
    sql = "SELECT a.v, b.v FROM keyed a JOIN fewer b ON a.k = b.k"
    (moved,) = (
        phase for phase in _plan(sql, keyed=9_000_000, fewer=8_000_000).phases if phase.output and phase.id == 0
    )
    assert [source.table_uuid for source in moved.shards] == [UUIDS["fewer"]] * 3
    assert len(moved.output.layout.nodes) == 4


def test_rows_follow_a_primary_key_of_several_columns_in_its_order():
    sql = "SELECT a.p, b.k FROM pairs a JOIN strict b ON a.v = b.p AND a.k = b.v"
    assert _list_exchanges(sql, pairs=9_000_000, strict=2_000_000) == ["route by v, p"]


def test_keys_of_a_filtered_side_reach_the_scan_of_another_phase():
    sql = "SELECT a.v, b.k FROM keyed a JOIN strict b ON a.k = b.v WHERE a.p = 1"
    plan = _plan(sql, keyed=9_000_000, strict=9_000_000)
    assert _list_filtered_tables(plan) == ["strict"]
    assert _list_filtered_tables(_plan(sql.replace("a.p = 1", "true"), keyed=9_000_000, strict=9_000_000)) == []


def test_keys_of_a_tiny_table_pass_through_an_exchange_and_a_grouping():
    sql = """SELECT a.v, totals.n FROM keyed a JOIN (SELECT v, count(*) AS n FROM strict GROUP BY v) totals
        ON a.k = totals.v WHERE a.p = 1"""
    assert _list_filtered_tables(_plan(sql, keyed=100, strict=90_000_000)) == ["strict"]


def test_keys_do_not_filter_rows_that_an_outer_join_keeps():
    sql = "SELECT a.v, b.k FROM strict b LEFT JOIN keyed a ON a.k = b.v AND a.p = 1"
    assert _list_filtered_tables(_plan(sql, keyed=9_000_000, strict=9_000_000)) == []


def test_broadcast_by_an_estimate_has_a_limit_and_a_plan_without_it():
    plan = _plan("SELECT a.k, b.k FROM keyed a JOIN strict b ON a.v = b.v WHERE a.p = 1", keyed=10**6, strict=10**8)
    assert plan.phases[0].output.rows_max > 100_000
    assert plan.fallback_phases
    assert not any(isinstance(phase.output, Broadcast) for phase in plan.fallback_phases)


def test_table_with_a_copy_on_every_node_is_joined_where_it_is():
    sql = "SELECT a.v, b.k FROM keyed a JOIN strict b ON a.k = b.v"
    assert _list_exchanges(sql, EVERYWHERE, keyed=500_000, strict=9_000_000) == []
    # Each node would read more of it than of the other table.
    assert _list_exchanges(sql, EVERYWHERE, keyed=8_000_000, strict=9_000_000) != []


def test_tables_that_lie_together_are_joined_before_their_rows_move():
    sql = """SELECT c.v, count(*) FROM fewer c JOIN keyed o ON o.v = c.k JOIN strict l ON l.k = o.k
        WHERE l.p = 1 GROUP BY 1"""
    phases = _plan(sql, fewer=5_000_000, keyed=9_000_000, strict=36_000_000).phases
    assert {source.table_uuid for source in phases[0].shards} == {UUIDS["keyed"], UUIDS["strict"]}


@pytest.mark.parametrize("word", ["UNION", "INTERSECT", "EXCEPT"])
def test_large_set_operation_is_finished_on_all_nodes(word):
    sql = f"SELECT count(*) FROM (SELECT v FROM nullable {word} SELECT k FROM keyed) AS combined"
    last = _plan(sql, keyed=9_000_000, nullable=9_000_000).phases[-1]
    assert not any(isinstance(step, SetOperation) for step in operators(last.relation))


# --- random joins ---


def _draw_condition(chance, alias):
    column = f"{alias}.{chance.choice('kvp')}"
    return chance.choice([f"{column} = {chance.randrange(3)}", f"{column} < 9", f"{column} IN (1, 2, 5)"])


def _draw_input(chance, depth):
    """Return a table or a subquery with the columns k, v and p."""
    kind = chance.randrange(9) if depth else 0
    if kind < 4:
        return chance.choice(_NUMBER_TABLES)
    rows = f"{_draw_input(chance, depth - 1)} t"
    if kind == 4:
        return f"(SELECT k, v, p FROM {rows} WHERE {_draw_condition(chance, 't')})"
    if kind == 5:
        key = chance.choice("kv")
        return f"(SELECT {key} AS k, count(*)::int AS v, min(p) AS p FROM {rows} GROUP BY {key})"
    if kind == 6:
        return f"(SELECT k, v, p FROM {rows} ORDER BY v DESC, k, p LIMIT 20)"
    if kind == 7:
        word, columns = chance.choice(["UNION ALL", "UNION", "EXCEPT", "INTERSECT"]), chance.choice(["k, v", "v, k"])
        return f"(SELECT k, v, p FROM {rows} {word} SELECT {columns}, p FROM {_draw_input(chance, depth - 1)} u)"
    return f"({_draw_join(chance, depth - 1, inputs=2)})"


def _draw_join(chance, depth, *, inputs):
    aliases, text, conditions = ["a"], f"{_draw_input(chance, depth)} a", []
    for alias in "bcd"[: inputs - 1]:
        partner = chance.choice(aliases)
        pairs = zip(chance.sample("kkkv", 2), chance.sample("kvvp", 2), strict=True)
        equalities = [f"{alias}.{own} = {partner}.{other}" for own, other in pairs]
        on = " AND ".join(equalities[: chance.choice([1, 1, 1, 2])])
        if chance.random() < 0.4:
            on += f" AND {_draw_condition(chance, alias)}"
        kind = chance.choice(["INNER"] * 5 + ["LEFT", "LEFT", "RIGHT", "FULL", "EXISTS", "NOT EXISTS"])
        if "EXISTS" in kind:
            conditions.append(f"{kind} (SELECT 1 FROM {_draw_input(chance, depth)} {alias} WHERE {on})")
        else:
            text += f" {kind} JOIN {_draw_input(chance, depth)} {alias} ON {on}"
            aliases.append(alias)
    if chance.random() < 0.6:
        conditions.append(_draw_condition(chance, chance.choice(aliases)))
    columns = ", ".join(f"{chance.choice(aliases)}.{name} AS {name}" for name in "kvp")
    return f"SELECT {columns} FROM {text} WHERE {' AND '.join(conditions) or 'true'}"


def _draw_case(seed):
    chance = random.Random(seed)
    sql = _draw_join(chance, chance.choice([0, 1, 1, 2]), inputs=chance.randint(2, 4))
    if chance.random() < 0.4:
        sql = f"SELECT k, count(*), sum(v) FROM ({sql}) AS joined GROUP BY k"
    state = chance.choice([ALIGNED, REPLICATED, SCATTERED, RESIZED, EVERYWHERE, UNEVEN])
    sizes = {} if chance.random() < 0.15 else {name: int(10 ** chance.uniform(3.5, 8)) for name in _NUMBER_TABLES}
    return sql, state, sizes


def _name_rules(plan):
    """Return the new kinds of steps that a plan has."""
    found = set()
    for phase in plan.phases:
        output, steps = phase.output, list(operators(phase.relation))
        is_hashed = isinstance(output, HashPartition)
        has = {
            "routed": is_hashed and output.layout is not None,
            "in place": is_hashed and output.is_in_place,
            "skew in place": is_hashed and output.is_in_place and isinstance(output.summary, SkewedKeys),
            "estimated broadcast": isinstance(output, Broadcast) and output.rows_max is not None,
            "key filter": bool(phase.key_outputs),
            "whole table": any(isinstance(step, Scan) and step.reads_whole_table for step in steps),
        }
        found |= {name for name, is_there in has.items() if is_there}
    return found


@pytest.mark.parametrize("first_seed", [100 * number for number in effort.seeds(short=1, long=30)])
def test_random_joins_return_the_rows_of_one_node(first_seed):
    used = Counter()
    for seed in range(first_seed, first_seed + 500):
        if seed >= first_seed + 100 and len(used) == 6:  # A hundred cases sometimes lack the rarest rule.
            break
        sql, state, sizes = _draw_case(seed)
        cluster, plan = Cluster(state, ROWS), _plan(sql, state, **sizes)
        wanted = multiset(cluster.answer(analyze(sql).relation))
        for phases in filter(None, (plan.phases, plan.fallback_phases)):
            assert multiset(cluster.execute(replace(plan, phases=phases))) == wanted, f"seed {seed}: {sql}"
        used.update(_name_rules(plan))
    assert len(used) == 6, used


def test_plans_for_older_nodes_have_nothing_that_those_would_ignore():
    for seed in range(30):
        sql, state, sizes = _draw_case(seed)
        older = replace(state.nodes["n2"], protocol_level=Capability.PLACED_JOINS - 1)
        state = replace(state, nodes={**state.nodes, "n2": older})
        cluster, plan = Cluster(state, ROWS), _plan(sql, state, **sizes)
        assert not _name_rules(plan)
        assert multiset(cluster.execute(plan)) == multiset(cluster.answer(analyze(sql).relation)), sql
