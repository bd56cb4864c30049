"""PostgreSQL's meaning becomes part of the plan, where partitions are still pruned and older nodes are respected."""

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.plan.relations import Scan, children
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.plan.cost.estimates import UNKNOWN
from cratepy.sql.plan.optimizer import optimize
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from tests.plan_analysis.partitions import CONTEXT
from tests.sql.analyze.helpers import analysis, error_of, with_tables

AS_POSTGRES = {"compatibility": "postgres"}
BESIDE_OLDER_NODES = SessionView(settings=AS_POSTGRES, target=make_target(Capability.POSTGRES_COMPATIBILITY - 1))
STATE = apply(
    with_tables(
        "CREATE TABLE t (z timestamptz, year int AS (/* compatibility=postgres */ extract(year FROM z))) "
        "PARTITIONED BY (year)",
        "CREATE TABLE plain (d double, s text, year int)",
    ),
    CreatePartitions(
        table_uuid="table-0", partitions=tuple(NewPartition(f"{year}", (f"{year}",)) for year in range(2020, 2025))
    ),
)


def test_partitions_by_an_extracted_year_are_pruned():
    session = SessionView(settings=AS_POSTGRES)
    query = analysis("SELECT 1 FROM t WHERE z > '20230601'", STATE, session=session).statement
    relation = optimize(query.relation, list, None, UNKNOWN).relation
    while not isinstance(relation, Scan):
        (relation,) = children(relation)
    assert set(remaining_partitions(STATE, relation, CONTEXT)) == {"2023", "2024"}


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT s ~ 'a' FROM plain",
        "SELECT d::int FROM plain",
        "SELECT avg(year) FROM plain",
        "SELECT regexp_match(s, 'a') FROM plain",
        "SELECT * FROM regexp_matches('a', 'a')",
        "CREATE VIEW v AS SELECT 1 AS one",
        "CREATE TABLE u (n int DEFAULT 1 / 2)",
        "SET GLOBAL compatibility = 'postgres'",
        "CREATE USER u WITH (compatibility = 'postgres')",
    ],
)
def test_what_older_nodes_would_misread_is_refused(statement):
    assert "until all nodes" in error_of(statement, STATE, session=BESIDE_OLDER_NODES)


def test_only_functions_that_older_nodes_lack_are_refused():
    session = SessionView(target=make_target(Capability.NEWEST_FUNCTIONS - 1))
    assert "until all nodes" in error_of("SELECT regexp_match(s, 'a') FROM plain", STATE, session=session)
    analysis("SELECT make_date(year, 1, 1) FROM plain", STATE, session=session)


def test_new_syntax_of_promql_waits_for_all_nodes():
    session = SessionView(target=make_target(Capability.PROMQL_3_16 - 1))
    for query in ("a smoothed", "a offset (1m * 2)", "a[1m:step()]", "a </ 1", "sum(first_over_time(a[1m]))"):
        assert "until all nodes" in error_of(f"SELECT * FROM promql('{query}')", STATE, session=session)
    analysis("SELECT * FROM promql('rate(smoothed[1m] offset -1m) < step')", STATE, session=session)


@pytest.mark.parametrize("settings", [{}, AS_POSTGRES])
def test_a_new_overload_of_an_old_function_waits_for_all_nodes(settings):
    session = SessionView(settings=settings, target=make_target(Capability.LEVEL_13_FUNCTIONS - 1))
    for call in ("regexp_replace(s, 'a', 'b', 2)", "format(s)", "btrim(s::bytea, 'a')", "array_to_json([s], true)"):
        assert "until all nodes" in error_of(f"SELECT {call} FROM plain", STATE, session=session)
    calls = "regexp_replace(s, 'a', 'b', 'g'), format(s, 1), split_part(s, ',', year), cardinality([[year]])"
    statement = repr(analysis(f"SELECT {calls} FROM plain", STATE, session=session).statement)
    assert "_postgres_split_part" not in statement
    assert "_postgres_cardinality" not in statement


@pytest.mark.parametrize("settings", [{}, AS_POSTGRES])
def test_a_series_of_numerics_waits_until_all_nodes_can_run_it(settings):
    session = SessionView(settings=settings, target=make_target(Capability.NUMERIC_SERIES - 1))
    for arguments in ("0.5, 2.5", "0, 6, 1.5", "-3, -0.5", "3, 0.5, -1", "0.5::numeric, NULL"):
        assert "until all nodes" in error_of(f"SELECT * FROM generate_series({arguments})", STATE, session=session)
    for arguments in ("1, 3", "1, NULL", "1, d"):
        analysis(f"SELECT generate_series({arguments}) FROM plain", STATE, session=session)


def test_varchar_is_not_recorded_while_an_older_master_could_forget_it():
    for session, recorded in ((SessionView(), True), (BESIDE_OLDER_NODES, None)):
        command = analysis("CREATE TABLE u (s varchar)", STATE, session=session).statement.plan.command
        assert command.definition.columns[0].is_varchar is recorded
