"""Tests PromQL over tables that agents did not create as usual, and the memory of its intermediate results."""

from __future__ import annotations

import pytest

from cratepy.errors import (
    BadRequest,
    CircuitBreaking,
    ParsingError,
    PromqlEvaluationError,
    SQLParseError,
    StatementTooComplex,
)
from cratepy.execution.promql.evaluation import Evaluator
from cratepy.execution.promql.parts import QueryTimes
from cratepy.functions.promql.labels import from_dicts, to_dicts
from cratepy.functions.promql.series import Context, Steps
from cratepy.sql.promql.parser import parse_query
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World

_COLUMNS = '"time" TIMESTAMPTZ, metric TEXT, labels OBJECT, series_id BIGINT, value DOUBLE'


async def _query_copies(world: World) -> None:
    node = find_master(world)
    for shift, schema in enumerate(("one", "two")):
        await node.sql(
            f'CREATE TABLE {schema}.samples ({_COLUMNS}, PRIMARY KEY (series_id, "time")) '
            "CLUSTERED BY (series_id) INTO 2 SHARDS WITH (number_of_replicas = 0)"
        )
        rows = ", ".join(f"({1000 * shift}, 'a', {{host = '{n}'}}, {n + 100 * shift}, {1 + shift})" for n in range(12))
        await node.sql(f"INSERT INTO {schema}.samples VALUES {rows}")
    await node.sql("REFRESH TABLE one.samples, two.samples")
    await wait_all_started(world)
    for query, values in (("sum(a)", [24]), ("idelta(a[1m])", [1] * 12)):
        found = await node.sql(f"SELECT value FROM promql('{query}', 2000, schema => ['one', 'two'])")
        assert [value for (value,) in found] == values


def test_a_series_in_two_schemas_is_one_series_on_a_cluster() -> None:
    run_scenario(_query_copies, nodes=2)


async def _query_own_tables(world: World) -> None:
    node = find_master(world)
    await node.sql(f"CREATE TABLE own.samples ({_COLUMNS}) CLUSTERED INTO 1 SHARDS")
    await node.sql("INSERT INTO own.samples VALUES (0, 'a', {host = 'x'}, NULL, 1), (0, 'a', {host = 'y'}, NULL, 2)")
    await node.sql("REFRESH TABLE own.samples")
    await node.sql("CREATE VIEW own.histograms AS SELECT time, metric, labels, 1 AS scale FROM own.samples")
    query = "SELECT labels['host'], value FROM promql('a', 0, schema => '{}')"
    assert await node.sql(query.format("own")) == [("x", 1), ("y", 2)]
    for schema, labels in (("list", "[1]"), ("broken", "'{'")):
        await node.sql(f"CREATE VIEW {schema}.samples AS SELECT time, metric, {labels} labels, value FROM own.samples")
    assert await node.sql(query.format("list")) == []
    with pytest.raises(PromqlEvaluationError, match="JSON"):
        await node.sql(query.format("broken"))


def test_only_columns_that_have_the_usual_meaning_are_relied_on() -> None:
    run_scenario(_query_own_tables, nodes=1)


@pytest.mark.parametrize("operand", ["1", "time()", "vector(1)", "-vector(1)", "hour()"])
def test_the_operands_that_wait_for_an_operator_are_reserved(operand: str) -> None:
    steps, sizes = Steps(0, 1, 1000), []

    def reserve(size: int) -> None:
        sizes.append(size)
        if sum(sizes) > 10 * 8 * steps.count:
            raise CircuitBreaking("full")

    times = QueryTimes(steps=steps, end_ms=999, lookback_ms=1)
    evaluator = Evaluator(times, None, Context(reserve=reserve))  # type: ignore[arg-type]
    with pytest.raises(CircuitBreaking):
        evaluator.evaluate(parse_query(" + (".join([operand] * 20) + ")" * 19), steps)
    assert max(sizes) <= 9 * steps.count


async def _exceed_a_limit(world: World) -> None:
    node = find_master(world)
    await node.sql(f"CREATE TABLE wide.samples ({_COLUMNS.replace('OBJECT', 'OBJECT(IGNORED)')})")
    for first in range(0, 400, 50):  # Small statements need no engine, which the simulation cannot run.
        rows = ", ".join(f"(0, 'a', {{l{n} = 'x'}}, {n}, 1)" for n in range(first, first + 50))
        await node.sql(f"INSERT INTO wide.samples VALUES {rows}")
    await node.sql("REFRESH TABLE wide.samples")
    await node.sql("CREATE USER small WITH (max_statement_memory = '1mb')")
    await node.sql("GRANT DQL TO small")
    query = "SELECT labels FROM promql('{}', 0, schema => 'wide')"
    large = ("a", f"max_over_time(({'^'.join(['vector(1)'] * 10)})[5h:1s])")
    for text in large:
        assert await node.sql(query.format(text))
    await node.sql('SET "memory.operation_limit" = 1')
    with pytest.raises(CircuitBreaking, match="PromQL query needs more memory"):
        await node.sql(query.format(f"max_over_time(vector(1)[{limits.OPERATION_MEMORY_BYTES_MIN}ms:17ms])"))
    await node.sql('SET "memory.operation_limit" = 0')
    await node.sql("SET SESSION AUTHORIZATION small")
    assert await node.sql(query.format("max_over_time((vector(1) ^ 1)[5h:1s])"))
    for text in large:
        with pytest.raises(CircuitBreaking, match="PromQL query needs more memory"):
            await node.sql(query.format(text))


def test_the_limits_of_a_statement_cover_waiting_operands_and_the_columns_of_labels() -> None:
    run_scenario(_exceed_a_limit, nodes=1)


def test_many_names_of_labels_survive_their_columns() -> None:
    sets = [{"all": str(row), f"l{row % 70}": "é" * (1 + row % 3)} for row in range(200)]
    assert to_dicts(from_dicts([*sets, {"all": ""}])) == [*sets, {}]


async def _list_many_measurements(world: World) -> None:
    node = find_master(world)
    for name in "abc":
        await node.sql(
            f"CREATE TABLE telegraf.{name} (time TIMESTAMPTZ, tags OBJECT, v BIGINT) CLUSTERED INTO 1 SHARDS"
        )
        await node.sql(f"INSERT INTO telegraf.{name} VALUES (0, {{}}, 1)")
        await node.sql(f"REFRESH TABLE telegraf.{name}")
    assert await node.sql("SELECT count(*) FROM promql_series('{}', 0, 1)") == [(3,)]
    with pytest.raises(StatementTooComplex):
        await node.sql("SELECT * FROM promql('{__name__=~\".+\"}', 0)")


def test_series_are_listed_from_more_tables_than_a_query_may_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROMQL_SCANS_MAX", 2)
    run_scenario(_list_many_measurements, nodes=1)


async def _pass_label_values(world: World) -> None:
    node = find_master(world)
    await node.sql(f"CREATE TABLE prometheus.samples ({_COLUMNS}) WITH (number_of_replicas = 0)")
    for number, host in enumerate(("'x'", """'"}$2'""", "NULL"), 1):
        await node.sql(f"INSERT INTO prometheus.samples VALUES (0, 'a', {{host = {host}}}, {number}, {number})")
    await node.sql("REFRESH TABLE prometheus.samples")
    form = "SELECT labels, value FROM promql('{}', 0, label_values => [{}])"
    for query, wanted in {
        "a{host=$1}": [({"host": "x"}, 1)],
        "sum(a{host=$2}) * 10 + -max(last_over_time(a{host=$1}[1m:1s]))": [({}, 19)],
        "topk(scalar(a{host=$1}), a{host=$2})": [({"host": '"}$2'}, 2)],
        'a{host="$1"} or a{host=$1, host=$2} or a{zone=$1}': [],
        'absent(a{zone=$1, rack="$1"})': [({"zone": "x", "rack": "$1"}, 1)],
    }.items():
        assert await node.sql(form.format(query, """'x', '"}$2'""")) == wanted, query
    for query in ("a{host=$2}", "a{host=$0}", "a[$1]", "{__name__=$1}", "{$1}", "sum by ($1) (a)"):
        with pytest.raises(ParsingError):
            await node.sql(form.format(query, "'x'"))
    named = "SELECT value FROM promql('$1{{host=~$2, host!=$3}}', 0, label_values => ['a', '{}', 'x']{})"
    assert await node.sql(named.format(".+", ", schema => 'prometheus'")) == [(2,)]
    with pytest.raises(SQLParseError, match="needs the option schema"):
        await node.sql(named.format(".+", ""))
    for pattern, error in ((".*", BadRequest), ("a)|(b", ParsingError)):
        with pytest.raises(error):
            await node.sql(named.format(pattern, ", schema => 'prometheus'"))
    for value in ("''", "NULL"):
        with pytest.raises(BadRequest, match="NULL or empty"):
            await node.sql(form.format("a{host=$1}", value))


@pytest.mark.parametrize("nodes", [1, 2])
def test_label_values_are_data(nodes: int) -> None:
    run_scenario(_pass_label_values, nodes=nodes)
