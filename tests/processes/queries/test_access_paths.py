"""EXPLAIN ANALYZE, sys.jobs_log and the metrics show which access paths a statement took, and why others declined.

The paths of a query depend on its table's segments and size, and on the caches that earlier executions have filled.
These tests control all three: their nodes do nothing at a time of their own (:mod:`tests.processes.steady_node`), the
tables are merged and their sizes known before the first query, and a query is compared after a fixed number of
executions. No comparison is repeated.
"""

from __future__ import annotations

import contextlib
import random
import re
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pyarrow as pa
import pyarrow.parquet
import pytest

from benchmarks import time_series  # noqa: TID251 - its queries are the subject
from benchmarks.machine_data import workload  # noqa: TID251
from cratepy.model.settings.access_paths import AccessPath
from harness import prometheus
from harness.processes import Cluster, Node, polls
from tests import effort
from tests.named_limits import limits
from tests.processes import steady_node
from tests.processes.promql_api import write_samples

pytestmark = pytest.mark.processes

HOURS = range(13)
#: Only the start of each hour has rows.
_ROWS_PER_HOUR = effort.choose(short=workload.ROWS_PER_HOUR // 36, long=workload.ROWS_PER_HOUR // 4)
#: The first execution makes the plan, the second asks for indexes, and the third fills the caches that they lead to.
#: An attempt on the event loop that finds a cache empty keeps the next executions on threads.
_WARMING_EXECUTIONS = 6


class Client:
    """A session in the schema of these tests."""

    def __init__(self, node: Node, user: str = "crate") -> None:
        self.node = node
        self.connection = psycopg.connect(node.dsn, user=user, password="pw", autocommit=True, prepare_threshold=None)
        self.run("SET search_path TO paths")

    def run(self, sql: str, *parameters: Any) -> list[Any]:
        cursor = self.connection.execute(sql.encode(), parameters or None)
        return cursor.fetchall() if cursor.description else []

    def logged(self, sql: str) -> tuple[set[str], set[str]]:
        """Return the paths that the latest statement with this text took, and the notes of those that declined."""
        query = "SELECT access_paths, declined_paths FROM sys.jobs_log WHERE stmt = %s ORDER BY ended DESC LIMIT 1"
        ((taken, declined),) = self.run(query, sql)
        return set(taken), set(declined)

    def paths(self, sql: str) -> tuple[set[str], set[str]]:
        self.run(sql)
        return self.logged(sql)

    def analyze(self, sql: str, *parameters: Any) -> str:
        return str(self.run(f"EXPLAIN ANALYZE {sql}", *parameters)[-1][0])

    def explained(self, sql: str, *parameters: Any) -> tuple[set[str], set[str]]:
        """Return the same as :meth:`logged`, from EXPLAIN ANALYZE."""
        text = self.analyze(sql, *parameters)
        declined = re.findall(r"^Path (\w+): declined because (.*?)(?: \([a-z]+=.*\))?$", text, re.MULTILINE)
        return set(re.findall(r"^Path (\w+): taken", text, re.MULTILINE)), {": ".join(pair) for pair in declined}


def _load(client: Client, name: str, rows: pa.Table, directory: Path) -> None:
    pa.parquet.write_table(rows, file := directory / f"{name}.parquet")
    client.run(f"COPY {name} FROM '{file.as_uri()}' WITH (format = 'parquet')")
    _settle(client, name, rows.num_rows)


def _settle(client: Client, name: str, rows: int) -> None:
    """Leave nothing of a table to flush or merge, and wait until the client's node plans with its true size."""
    client.run(f"OPTIMIZE TABLE {name} WITH (max_num_segments = 1)")
    client.run(f"REFRESH TABLE {name}")
    for attempt, _ in enumerate(polls(30)):
        plan = str(client.run(f"EXPLAIN (COSTS) SELECT 1 AS attempt_{attempt} FROM {name}"))
        if f"(rows={rows})" in plan:
            return
    raise AssertionError(f"{name} has {rows} rows, but the plan is {plan}")


def _create_tables(client: Client, directory: Path) -> None:
    """Create the tables of the benchmarks with few rows."""
    client.run(workload.METRICS.create.format("cpu") + " WITH (number_of_replicas = 0)")
    flat = pa.concat_tables(workload.flat_metrics(hour * workload.ROWS_PER_HOUR, _ROWS_PER_HOUR) for hour in HOURS)
    tags = pa.StructArray.from_arrays([flat[name].combine_chunks() for name in workload.TAGS], list(workload.TAGS))
    _load(client, "cpu", flat.drop_columns(list(workload.TAGS)).append_column("tags", tags), directory)
    for name, step in (("readings", 1), ("setpoints", time_series.READINGS_PER_SETPOINT)):
        client.run(f"CREATE TABLE {name} (device text, ts timestamptz, value double) WITH (number_of_replicas = 0)")
        _load(
            client, name, time_series.generate_series(10_000 // step, time_series.READING_INTERVAL_MS * step), directory
        )
    client.run("CREATE TABLE hosts (id int PRIMARY KEY, name text) WITH (number_of_replicas = '0-all')")
    client.run("INSERT INTO hosts VALUES (1, 'a'), (2, 'b')")
    _settle(client, "hosts", 2)


@contextlib.contextmanager
def _start_cluster(directory: Path, size: int) -> Iterator[Cluster]:
    cluster = Cluster(directory, size=size)
    for node in cluster.nodes:
        node.patcher = (steady_node.__name__,)
    with cluster:
        cluster.nodes[0].sql("SET GLOBAL cluster.routing.rebalance.enable = 'none'")
        yield cluster


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with _start_cluster(tmp_path_factory.mktemp("paths"), size=1) as running:
        client = Client(running.nodes[0])
        with client.connection:
            _create_tables(client, tmp_path_factory.mktemp("rows"))
            yield client


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with _start_cluster(tmp_path_factory.mktemp("paths"), size=3) as running:
        yield running


@pytest.fixture(scope="module")
def spread(three_nodes: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    client = Client(three_nodes.nodes[0])
    with client.connection:
        _create_tables(client, tmp_path_factory.mktemp("rows"))
        yield client


@pytest.fixture(params=["single", "spread"])
def client(request: pytest.FixtureRequest) -> Client:
    found: Client = request.getfixturevalue(request.param)
    return found


@contextlib.contextmanager
def _setting(client: Client, name: str, value: str) -> Iterator[None]:
    client.run(f"SET {name} = '{value}'")
    try:
        yield
    finally:
        client.run(f"RESET {name}")


def _warm_up(client: Client, sql: str) -> None:
    for _ in range(_WARMING_EXECUTIONS):
        client.run(sql)


def _assert_same_paths(client: Client, sql: str) -> set[str]:
    """Compare EXPLAIN ANALYZE with the plain query before and after it, and return the paths that they take."""
    _warm_up(client, sql)
    before, explained, after = client.paths(sql), client.explained(sql), client.paths(sql)
    assert explained == before, sql
    assert after == before, sql
    return before[0]


@pytest.mark.parametrize("query", workload.QUERIES, ids=lambda query: query.name)
def test_explain_analyze_names_the_paths_of_a_dashboard_query(client: Client, query: workload.Query) -> None:
    chance = random.Random(query.name)
    texts = [query.texts(chance, HOURS)[0] for _ in range(4)]
    for sql in texts[:-1]:
        client.run(sql)
    taken = _assert_same_paths(client, texts[-1])
    assert (AccessPath.PLAN_TEMPLATES in taken) == (len(set(texts)) > 1), client.logged(texts[-1])
    assert taken - {AccessPath.PLAN_TEMPLATES, AccessPath.OBJECT_PARTS, AccessPath.TABLE_SIZES}, "none at execution"


@pytest.mark.parametrize("name", time_series.QUERIES)
def test_explain_analyze_names_the_paths_of_a_time_series_query(client: Client, name: str) -> None:
    assert _assert_same_paths(client, time_series.QUERIES[name])


def test_explain_analyze_reads_by_key_on_the_event_loop(single: Client) -> None:
    wanted = {AccessPath.KEY_READS, AccessPath.EVENT_LOOP}
    assert wanted <= _assert_same_paths(single, "SELECT name FROM hosts WHERE id = 2")
    assert wanted <= single.explained("SELECT name FROM hosts WHERE id = %s", 1)[0]
    assert "Execution: rows=1," in single.analyze("SELECT name FROM hosts WHERE id = %s", 1)
    logged = single.run("SELECT DISTINCT classification['type'] FROM sys.jobs_log WHERE stmt LIKE 'EXPLAIN ANALYZE%'")
    assert logged == [("MANAGEMENT",)]


def test_explain_analyze_gives_the_figures_of_phases_and_paths(client: Client) -> None:
    sql = f"SELECT ts FROM cpu WHERE ts < {workload.START_MS + 1}"
    _warm_up(client, sql)
    text = client.analyze(sql)
    assert f"Execution: rows={workload.HOSTS}," in text
    assert re.search(r"^Phase 0 on .*: rows=\d+, time=[\d.]+ ms, read=[1-9]\d* rows, sent=\d+ bytes", text, re.M)
    assert re.search(r"^Path \w+: taken \(rows=\d+, blocks=\d+", text, re.M), text
    (((document,),),) = client.run(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}")
    assert document.keys() == {"Plan", "Execution Time", "Profile", "Access Paths"}
    assert document["Plan"]["Actual Rows"] == workload.HOSTS
    assert {path["Name"] for path in document["Access Paths"] if path["Taken"]} == client.explained(sql)[0]


def test_explain_analyze_sees_the_writes_of_its_session(single: Client) -> None:
    single.run("CREATE TABLE fresh (n int) WITH (refresh_interval = 0)")
    single.run("INSERT INTO fresh VALUES (1), (2)")
    assert "Execution: rows=2," in single.analyze("SELECT n FROM fresh")


@pytest.mark.parametrize("closed", ["", "short_fragments"])
def test_the_notes_of_other_nodes_reach_the_handler_node(spread: Client, three_nodes: Cluster, closed: str) -> None:
    spread.run("CREATE TABLE remote (n int) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    spread.run("INSERT INTO remote VALUES (1), (2)")
    ((holder,),) = spread.run(
        "SELECT node['name'] FROM sys.shards WHERE schema_name = 'paths' AND table_name = 'remote'"
    )
    other = Client(next(node for node in three_nodes.nodes if node.name != holder))
    with other.connection:
        _settle(other, "remote", 2)
        other.run(f"SET closed_access_paths = '{closed}'")
        taken = _assert_same_paths(other, "SELECT n FROM remote WHERE n > 5")
    spread.run("DROP TABLE remote")
    assert AccessPath.BLOCK_STATISTICS in taken
    assert (AccessPath.SHORT_FRAGMENTS in taken) == (not closed)


def test_a_closed_path_is_never_taken_and_says_so(client: Client) -> None:
    with _setting(client, "closed_access_paths", "all"):
        for query in workload.QUERIES[:2]:
            taken, declined = client.paths(query.texts(random.Random(0), HOURS)[0])
            assert not taken
            assert {"block_statistics: it is closed", "plan_templates: it is closed"} <= declined


def _count(node: Node, path: AccessPath, outcome: str) -> float:
    with urllib.request.urlopen(f"{node.url}/metrics") as reply:
        text = reply.read().decode()
    (value,) = re.findall(rf'^cratepy_access_paths_total{{outcome="{outcome}",path="{path}"}} (.*)', text, re.M)
    return float(value)


def test_the_metrics_count_each_execution_of_a_cached_plan(single: Client) -> None:
    before = [_count(single.node, AccessPath.ROW_COUNTS, outcome) for outcome in ("taken", "declined")]
    for _ in range(3):
        single.run("SELECT count(*) FROM hosts")
    with _setting(single, "closed_access_paths", "row_counts"):
        single.run("SELECT count(*) FROM hosts")
    after = [_count(single.node, AccessPath.ROW_COUNTS, outcome) for outcome in ("taken", "declined")]
    assert after == [before[0] + 3, before[1] + 1]


def test_a_template_says_why_it_was_not_used(single: Client) -> None:
    def reasons(sql: str) -> str:
        return "".join(one for one in single.explained(sql)[1] if one.startswith("plan_templates"))

    assert "first query of its shape" in reasons("SELECT name AS shape FROM hosts WHERE name > 'a'")
    assert "template was made from" in reasons("SELECT name AS shape FROM hosts WHERE name > 'b'")
    assert AccessPath.PLAN_TEMPLATES in single.explained("SELECT name AS shape FROM hosts WHERE name > 'c'")[0]
    named = "SELECT name > '{}' FROM hosts"
    assert ["a result column" in reasons(named.format(value)) for value in "abcdef"] == [False, *[True] * 5]


@pytest.fixture(scope="module")
def hourly(single: Client) -> Client:
    single.run("CREATE TABLE meter (ts timestamp, site text, kind text, v double)")
    single.run("INSERT INTO meter VALUES (0, 'a', 'x', 1), (4000000, 'b', 'x', 2)")
    _settle(single, "meter", 2)
    single.run(
        "CREATE MATERIALIZED VIEW hourly AS SELECT date_trunc('hour', ts) AS hour, site, sum(v) AS total "
        "FROM meter WHERE kind = 'x' GROUP BY 1, 2"
    )
    return single


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELECT site, sum(v) FROM meter WHERE kind = 'x' GROUP BY 1", None),
        ("SELECT site, sum(v) FROM meter GROUP BY 1", "has a WHERE condition that the query lacks"),
        ("SELECT sum(v) FROM meter WHERE kind = 'x' AND v > 1", "cannot test a condition"),
        ("SELECT v, sum(v) FROM meter WHERE kind = 'x' GROUP BY 1", "lacks a key of the GROUP BY"),
        ("SELECT date_trunc('minute', ts), sum(v) FROM meter WHERE kind = 'x' GROUP BY 1", "has buckets that do not"),
        ("SELECT max(v) FROM meter WHERE kind = 'x'", "stores nothing from which the query's max can be computed"),
    ],
)
def test_a_rollup_says_why_it_cannot_answer(hourly: Client, sql: str, reason: str | None) -> None:
    assert (AccessPath.ROLLUPS in _assert_same_paths(hourly, sql)) == (reason is None)
    if reason is not None:
        assert f"Path rollups: declined because paths.hourly {reason}" in hourly.analyze(sql)


def test_a_rollup_is_named_only_to_users_who_may_see_it(hourly: Client) -> None:
    sql = "SELECT min(v) FROM meter WHERE kind = 'x'"
    assert "hourly" in str(hourly.paths(sql))
    hourly.run("CREATE USER viewer WITH (password = 'pw')")
    for grant in ("DQL ON TABLE paths.meter", "DQL ON SCHEMA sys", "AL"):
        hourly.run(f"GRANT {grant} TO viewer")
    hourly.run("DENY AL ON TABLE paths.hourly TO viewer")
    viewer = Client(hourly.node, "viewer")
    with viewer.connection:
        assert "rollups" not in viewer.analyze(sql)
        assert "rollups" not in str(viewer.paths(sql))
        logged = viewer.run("SELECT username, declined_paths FROM sys.jobs_log WHERE stmt = %s", sql)
        assert {user for user, _ in logged} == {"crate", "viewer"}
        assert "hourly" not in str(logged)
        hourly.run("GRANT DQL ON TABLE paths.hourly TO viewer")
        assert "paths.hourly" in viewer.analyze(sql)


# --- the paths that no record of the corpus can reach -----------------------------------------------------------------


def _read_a_file(client: Client, directory: Path) -> str:
    pa.parquet.write_table(pa.table({"n": [1, 2, 2]}), file := directory / "numbers.parquet")
    sql = f"SELECT n, count(*) FROM read_parquet('{file}') GROUP BY 1 ORDER BY 1"
    assert client.run(sql) == [(1, 1), (2, 2)]
    return sql


def _insert_together(client: Client, _directory: Path) -> str:
    client.run("CREATE TABLE IF NOT EXISTS together (n int)")
    client.run("DELETE FROM together")
    sql = "INSERT INTO paths.together (n) VALUES (?)"
    rows = limits.FEW_ROWS_MAX + 1
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda n: client.node.sql(sql, bulk_args=[[n]] * rows), range(40)))
    client.run("REFRESH TABLE together")
    assert client.run("SELECT count(*), sum(n) FROM together") == [(40 * rows, 780 * rows)]
    return sql


def _search_vectors(client: Client, _directory: Path) -> str:
    client.run("CREATE TABLE IF NOT EXISTS points (n int PRIMARY KEY, v float_vector(2)) CLUSTERED INTO 1 SHARDS")
    rows = f"SELECT g, [g / 128, mod(g, 128)] FROM generate_series(1, {limits.VECTOR_INDEX_ROWS_MIN}) AS t (g)"
    client.run(f"INSERT INTO points {rows} ON CONFLICT DO NOTHING")
    client.run("OPTIMIZE TABLE points WITH (max_num_segments = 1)")
    sql = "SELECT n FROM points WHERE knn_match(v, [3, 5], 5) ORDER BY _score DESC LIMIT 1"
    assert client.run(sql) == [(3 * 128 + 5,)]
    return sql


def _create_sorted_readings(client: Client) -> None:
    """Create a sorted segment with several blocks, in which 1,000 devices have a reading for each second."""
    if client.run("SELECT 1 FROM information_schema.tables WHERE table_name = 'sorted_readings'"):
        return
    client.run(
        """CREATE TABLE sorted_readings (device text, at timestamp, event_id bigint)
        CLUSTERED INTO 1 SHARDS WITH (sort_key = 'device, at')"""
    )
    client.run(
        f"""INSERT INTO sorted_readings
        SELECT 'device ' || mod(g, 1000), g / 1000 * 1000, mod(g * 7919::bigint, 1000003)
        FROM generate_series(0, {limits.SEGMENT_BLOCK_ROWS + 999}) AS t (g)"""
    )
    client.run("OPTIMIZE TABLE sorted_readings WITH (max_num_segments = 1)")


def _select_a_series(client: Client, _directory: Path) -> str:
    _create_sorted_readings(client)
    sql = "SELECT event_id FROM sorted_readings WHERE device LIKE '_evice 3' AND at = 0"
    assert client.run(sql) == [(3 * 7919,)]
    return sql


def _find_an_id(client: Client, _directory: Path) -> str:
    _create_sorted_readings(client)
    sql = f"SELECT device FROM sorted_readings WHERE event_id = {24 * 7919}"
    assert client.run(sql) == [("device 24",)]
    return sql


def _find_a_word(client: Client, _directory: Path) -> str:
    client.run("DROP TABLE IF EXISTS worded")
    line = "line TEXT INDEX USING FULLTEXT WITH (analyzer = 'logs')"
    client.run(f"CREATE TABLE worded ({line}, note TEXT) CLUSTERED INTO 1 SHARDS")
    client.run("INSERT INTO worded SELECT 'sent', 'order o' || n FROM generate_series(1, 10000) AS numbers (n)")
    client.run("OPTIMIZE TABLE worded WITH (max_num_segments = 1)")
    sql = "SELECT note FROM worded WHERE _has_term(note, 'O24', false)"
    assert client.run(sql) == [("order o24",)]
    return sql


def _aggregate_a_short_period(client: Client, _directory: Path) -> str:
    _create_sorted_readings(client)
    sql = "SELECT count(event_id) FROM sorted_readings WHERE at < 5000"
    assert client.run(sql) == [(5_000,)]
    return sql


def _write_a_scrape(client: Client, _directory: Path) -> str:
    pods = range(limits.FEW_ROWS_MAX + 1)
    series = [prometheus.encode_series({"__name__": "up", "pod": f"p{pod}"}, [(1_000, 1)]) for pod in pods]
    write_samples(client.node, "scraped", *series)
    assert client.run("SELECT count(*) FROM scraped.samples") == [(len(pods),)]
    return client.run("SELECT stmt FROM sys.jobs_log WHERE stmt LIKE 'INSERT%scraped%' ORDER BY ended DESC")[0][0]


def _increment_in_a_batch(client: Client, _directory: Path) -> str:
    client.run("CREATE TABLE counters (id INT PRIMARY KEY, n INT)")
    client.run("INSERT INTO counters VALUES (1, 0)")
    with psycopg.connect(client.node.dsn, autocommit=True) as preparing:
        preparing.cursor().executemany("UPDATE paths.counters SET n = n + 1 WHERE id = %s", [(1,)] * 3)
    assert client.run("SELECT n FROM counters WHERE id = 1") == [(3,)]
    return "UPDATE paths.counters SET n = n + 1 WHERE id = $1"


#: Each function runs a statement that should take the path, checks its effect, and returns its text.
SCENARIOS: dict[AccessPath, Callable[[Client, Path], str]] = {
    AccessPath.VECTOR_INDEX: _search_vectors,
    AccessPath.FILES_IN_ENGINE: _read_a_file,
    AccessPath.SERIES_DIRECTORIES: _select_a_series,
    AccessPath.BLOCK_FILTERS: _find_an_id,
    AccessPath.WORD_FILTERS: _find_a_word,
    AccessPath.TERM_TESTS: _find_a_word,
    AccessPath.TIME_SLICES: _aggregate_a_short_period,
    AccessPath.COMBINED_INSERTS: _insert_together,
    AccessPath.SERIES_ROWS: _write_a_scrape,
    AccessPath.KEY_CHANGES: _increment_in_a_batch,
}


@pytest.mark.parametrize("path", SCENARIOS)
def test_a_path_beyond_the_corpus_is_taken(single: Client, path: AccessPath, tmp_path: Path) -> None:
    for _ in polls(30):
        sql = SCENARIOS[path](single, tmp_path)
        if single.run("SELECT 1 FROM sys.jobs_log WHERE stmt = %s AND %s = ANY(access_paths)", sql, str(path)):
            return
    pytest.fail(f"{path} was never taken")
