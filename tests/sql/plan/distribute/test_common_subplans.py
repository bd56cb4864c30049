"""An aggregation that a statement reads twice gets one mark, whatever its table is like, and others never share it."""

from __future__ import annotations

import itertools

import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.cluster.state import ShardCopy, ShardRouting, TableState
from cratepy.model.plan.relations import Aggregation
from cratepy.model.plan.walk import operators
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.planner import PlannerContext, plan_analyzed_query
from tests.sql.analyze.helpers import analysis, with_tables
from tests.sql.plan import building
from tests.sql.plan.planning import unfolded

COLUMNS = "ts timestamptz, k int, x double, o object AS (n int), m text INDEX USING FULLTEXT"
DAY = "day timestamptz GENERATED ALWAYS AS date_trunc('day', ts)"
TABLES = {
    "plain": f"({COLUMNS})",
    "routed": f"({COLUMNS}) CLUSTERED BY (k)",
    "generated": f"({COLUMNS}, {DAY})",
    "partitioned": f"({COLUMNS}, p int) PARTITIONED BY (p)",
    "daily": f"({COLUMNS}, {DAY}) PARTITIONED BY (day)",
    "daily_last": f"({DAY}, {COLUMNS}) PARTITIONED BY (day)",
    "by_remainder": f"({COLUMNS}, p int GENERATED ALWAYS AS k % 4) PARTITIONED BY (p)",
}
GROUPS = (
    "SELECT k, max(x) AS n FROM t GROUP BY 1",
    "SELECT k, min(x) AS n FROM t GROUP BY 1",
    "SELECT k, max(x) AS n FROM t WHERE ts > '1970-01-01' GROUP BY 1",
    "SELECT k, max(x) AS n FROM t WHERE ts > '1970-01-01 01:00' GROUP BY 1",
    "SELECT o['n'] AS k, max(x) AS n FROM t GROUP BY 1",
    "SELECT k, max(x) AS n FROM t WHERE MATCH(m, 'a') GROUP BY 1",
    "SELECT k, max(x) AS n FROM t WHERE MATCH(m, 'b') GROUP BY 1",
    "SELECT k, max(x) FILTER (WHERE k > 1) AS n FROM t GROUP BY 1",
)
USES = (
    "SELECT k FROM a WHERE n = (SELECT max(n) FROM b)",
    "SELECT a.k, b.k FROM a JOIN b ON a.n <= b.n",
    "SELECT * FROM a UNION ALL SELECT * FROM b",
)


def make_state(definition):
    """Return a cluster of one node with the table ``t``, which has one partition if it is partitioned."""
    catalog = with_tables(f"CREATE TABLE t {definition}")
    if "PARTITIONED" in definition:
        catalog = apply(catalog, CreatePartitions(table_uuid="table-0", partitions=(NewPartition("part", ("0",)),)))
    copies = (ShardCopy(allocation_id="a", node_id="n1", is_primary=True, state="started"),)
    tables = {
        uuid: TableState(
            table.definition,
            tuple(ShardRouting(shard=one.shard, primary_term=1, in_sync=(), copies=copies) for one in table.routing),
        )
        for uuid, table in catalog.tables.items()
    }
    return replace(building.state(1), tables=tables)


def list_marks(sql, state):
    context = PlannerContext(state=state, handler_id="n1", fold=unfolded, estimates=Estimates({}))
    plan = plan_analyzed_query(analysis(sql, state).statement, context).plan
    phases = [phase for one in (plan, *(sub.plan for sub in plan.subplans)) for phase in one.phases]
    found = (operator for phase in phases for operator in operators(phase.relation))
    return [operator.shared for operator in found if isinstance(operator, Aggregation) and operator.shared]


@pytest.mark.parametrize("table", TABLES)
def test_both_uses_of_a_grouped_query_get_the_same_mark(table):
    state = make_state(TABLES[table])
    for groups, use in itertools.product(GROUPS, USES):
        marks = list_marks(sql := f"WITH a AS ({groups}), b AS ({groups}) {use}", state)
        assert (len(marks), len(set(marks))) == (2, 1), sql


@pytest.mark.parametrize("table", ["plain", "daily"])
def test_different_grouped_queries_get_no_mark(table):
    state = make_state(TABLES[table])
    for first, second in itertools.combinations(GROUPS, 2):
        assert list_marks(sql := f"WITH a AS ({first}), b AS ({second}) {USES[1]}", state) == [], sql
